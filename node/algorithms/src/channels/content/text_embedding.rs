//! Adds the embedding of the text encoder to that of an item's vector attributes.

use crate::part::ItemAttributeTypes;
use docent_model::embedding::{MAX_COMPONENTS, QuantizedEmbedding, join_embeddings, quantize_embedding};
use docent_types::schema::attribute::AttributeType;
use docent_types::text_encoder::{EncoderId, TextEmbedding};

/// Returns the number of components that a model with this encoder keeps of a text's embedding.
pub(crate) fn text_width(encoder: Option<EncoderId>) -> usize {
    encoder.map_or(0, |encoder| usize::from(encoder.dim).min(MAX_COMPONENTS))
}

/// Returns `attributes` followed by the one of `embeddings` that is from the model's `encoder`. Any other is ignored,
/// because the directions of two encoders have nothing to do with each other.
pub(crate) fn with_text_embedding(
    attributes: QuantizedEmbedding,
    types: &ItemAttributeTypes,
    encoder: Option<EncoderId>,
    embeddings: &[TextEmbedding],
) -> QuantizedEmbedding {
    let Some(id) = encoder else { return attributes };
    let mut attribute_width = 0;
    for kind in types.values() {
        if let AttributeType::Vector(length) = kind {
            attribute_width += usize::from(*length);
        }
    }
    let embedding = embeddings.iter().find(|embedding| embedding.encoder == id);
    let text = quantize_embedding(&[(usize::from(id.dim), embedding.map(TextEmbedding::values).unwrap_or_default())]);
    join_embeddings(attributes, attribute_width.min(MAX_COMPONENTS), &text, text_width(encoder))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_model_reads_only_the_embedding_of_its_own_encoder() {
        let [own, other] = [1, 2].map(|byte| EncoderId { hash_prefix: [byte; 8], dim: 2 });
        let embeddings = [TextEmbedding::quantize(other, &[1.0, 0.0]), TextEmbedding::quantize(own, &[0.0, 1.0])];
        let types = ItemAttributeTypes::from([("look".to_owned(), AttributeType::Vector(3))]);
        let read = |encoder, embeddings| with_text_embedding(vec![1, 2, 3], &types, encoder, embeddings);
        let magnitudes: Vec<i8> = read(Some(own), &embeddings).into_iter().map(i8::abs).collect();
        assert_eq!(magnitudes, [1, 2, 3, 0, 127]);
        assert_eq!(read(Some(own), &embeddings[..1]), [1, 2, 3, 0, 0]);
        assert_eq!(read(None, &embeddings), [1, 2, 3]);
    }
}
