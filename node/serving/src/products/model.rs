//! Lets the rest of a node use a model that was trained on products as if it had been trained on their variants.

use super::ProductDirectories;
use crate::algorithm::{
    Contributions, ItemPayloadKind, PartBytes, Retriever, RowsByItem, ServingModel, ShardItems, UserFeedback,
};
use docent_feedback::Interaction;
use docent_proto::internal::query::EncodedQuery;
use docent_types::anonymity::SimilarityEvidence;
use docent_types::context::RequestContext;
use docent_types::{ItemId, Result};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A model of products that takes histories of variants. Its retrievers still hold products; see
/// [`super::ProductRetriever`].
#[derive(Debug)]
pub(crate) struct ProductModel {
    pub(crate) model: Box<dyn ServingModel>,
    /// The attribute with which the model was trained.
    pub(crate) attribute: String,
    pub(crate) directories: Arc<ProductDirectories>,
}

/// A history in terms of products.
struct ProductHistory {
    feedback: UserFeedback,
    /// The variant of each product with the newest event. Its shard supplies the product's row, and reasons name it.
    newest_variants: BTreeMap<ItemId, ItemId>,
}

impl ProductHistory {
    /// Merges the interactions with the variants of each product. A dislike counts only if the user likes no other
    /// variant, because someone who returns one size and keeps another likes the product.
    fn new(feedback: &UserFeedback, product_id: impl Fn(&ItemId) -> ItemId) -> ProductHistory {
        let liked = group_by_product(&feedback.liked, &product_id);
        let mut disliked = group_by_product(&feedback.disliked, &product_id);
        disliked.retain(|product_id, _| !liked.contains_key(product_id));

        let mut newest_variants = BTreeMap::new();
        for (product_id, interactions) in liked.iter().chain(&disliked) {
            newest_variants.insert(product_id.clone(), interactions[0].item_id.clone());
        }
        let feedback = UserFeedback {
            liked: liked.into_iter().map(merge_interactions).collect(),
            disliked: disliked.into_iter().map(merge_interactions).collect(),
            attribute_features: feedback.attribute_features.clone(),
            user_vector: feedback.user_vector.clone(),
        };
        ProductHistory { feedback, newest_variants }
    }

    /// Returns the rows that were read for variants under the ids of their products.
    fn rows(&self, variant_rows: &RowsByItem) -> RowsByItem {
        let products = self.newest_variants.iter();
        products
            .filter_map(|(product_id, variant)| Some((product_id.clone(), variant_rows.get(variant)?.clone())))
            .collect()
    }
}

/// Merges a user's feedback on variants into the feedback on their products.
pub fn product_feedback(feedback: &UserFeedback, product_id: impl Fn(&ItemId) -> ItemId) -> UserFeedback {
    ProductHistory::new(feedback, product_id).feedback
}

/// Returns the interactions with each product, newest first.
fn group_by_product(
    interactions: &[Interaction],
    product_id: impl Fn(&ItemId) -> ItemId,
) -> BTreeMap<ItemId, Vec<&Interaction>> {
    let mut groups: BTreeMap<ItemId, Vec<&Interaction>> = BTreeMap::new();
    for interaction in interactions {
        groups.entry(product_id(&interaction.item_id)).or_default().push(interaction);
    }
    for group in groups.values_mut() {
        group.sort_by_key(|interaction| std::cmp::Reverse(interaction.last_ms));
    }
    groups
}

/// Merges the interactions with a product's variants, which are ordered newest first and are at least one.
fn merge_interactions((product_id, interactions): (ItemId, Vec<&Interaction>)) -> Interaction {
    let mut merged = Interaction { item_id: product_id, ..interactions[0].clone() };
    for older in &interactions[1..] {
        merged.confidence = merged.confidence.max(older.confidence);
        merged.is_purchased |= older.is_purchased;
        merged.earlier_likes.extend(&older.earlier_likes);
        merged.earlier_likes.push(older.newest_moment());
    }
    merged.earlier_likes.sort_by_key(|like| (like.time_ms, like.session));
    let excess = merged.earlier_likes.len().saturating_sub(Interaction::MAX_EARLIER_LIKES);
    merged.earlier_likes.drain(..excess);
    merged
}

impl ProductModel {
    fn history(&self, feedback: &UserFeedback) -> Result<ProductHistory> {
        let directory = self.directories.get(&self.attribute)?;
        Ok(ProductHistory::new(feedback, |item_id| directory.product_id(item_id)))
    }
}

#[deny(clippy::missing_trait_methods, reason = "a method that is not forwarded would disable a feature of the model")]
impl ServingModel for ProductModel {
    fn required_rows(&self, feedback: &UserFeedback) -> Vec<ItemId> {
        // The method that uses the rows reports the error.
        let Ok(history) = self.history(feedback) else { return Vec::new() };
        let products = self.model.required_rows(&history.feedback);
        products.iter().filter_map(|product_id| history.newest_variants.get(product_id).cloned()).collect()
    }

    fn row_payload_kind(&self) -> ItemPayloadKind {
        self.model.row_payload_kind()
    }

    fn build_query(&self, feedback: &UserFeedback, rows: &RowsByItem) -> Result<Option<EncodedQuery>> {
        let history = self.history(feedback)?;
        self.model.build_query(&history.feedback, &history.rows(rows))
    }

    fn bought_together_query(&self, feedback: &UserFeedback, rows: &RowsByItem) -> Result<Option<EncodedQuery>> {
        let history = self.history(feedback)?;
        self.model.bought_together_query(&history.feedback, &history.rows(rows))
    }

    fn ranks_repeats(&self) -> bool {
        self.model.ranks_repeats()
    }

    fn apply_context(
        &self,
        query: &mut Option<EncodedQuery>,
        context: &RequestContext,
        now_ms: i64,
    ) -> Result<Vec<String>> {
        self.model.apply_context(query, context, now_ms)
    }

    fn build_offline_query(
        &self,
        feedback: &UserFeedback,
        rows: &RowsByItem,
        now_ms: i64,
    ) -> Result<Option<EncodedQuery>> {
        let history = self.history(feedback)?;
        self.model.build_offline_query(&history.feedback, &history.rows(rows), now_ms)
    }

    fn required_payloads(&self, feedback: &UserFeedback) -> Vec<ItemPayloadKind> {
        match self.history(feedback) {
            Ok(history) => self.model.required_payloads(&history.feedback),
            // `contributions` reports the error. It needs one payload of each kind if the directory appears meanwhile.
            Err(_) => self.model.required_payloads(feedback),
        }
    }

    fn contributions(
        &self,
        feedback: &UserFeedback,
        rows: &RowsByItem,
        candidates: &[ItemId],
        payloads: &[RowsByItem],
        evidence: SimilarityEvidence,
    ) -> Result<Vec<Contributions>> {
        let directory = self.directories.get(&self.attribute)?;
        let history = ProductHistory::new(feedback, |item_id| directory.product_id(item_id));
        let by_product =
            self.model.contributions(&history.feedback, &history.rows(rows), candidates, payloads, evidence)?;

        let mut by_variant = Vec::with_capacity(candidates.len());
        for (candidate, mut contributions) in candidates.iter().zip(by_product) {
            // One size of a product is no useful reason for another.
            contributions.remove(&directory.product_id(candidate));
            let named = contributions
                .into_iter()
                .filter_map(|(product_id, amount)| Some((history.newest_variants.get(&product_id)?.clone(), amount)));
            by_variant.push(named.collect());
        }
        Ok(by_variant)
    }

    fn has_learned_ranker(&self) -> bool {
        self.model.has_learned_ranker()
    }

    fn model_item_id(&self, item_id: &ItemId) -> ItemId {
        match self.directories.get(&self.attribute) {
            Ok(directory) => directory.product_id(item_id),
            // The methods that build queries report the error.
            Err(_) => item_id.clone(),
        }
    }

    fn user_vector(&self, feedback: &UserFeedback, rows: &RowsByItem) -> Result<Option<Vec<f32>>> {
        let history = self.history(feedback)?;
        self.model.user_vector(&history.feedback, &history.rows(rows))
    }

    fn default_score(&self) -> Option<f32> {
        self.model.default_score()
    }

    fn build_retriever(&self, parts: Vec<PartBytes>, items: &ShardItems<'_>) -> Result<Box<dyn Retriever>> {
        self.model.build_retriever(parts, items)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_feedback::history::LikeEvent;
    use docent_types::visit::EventMoment;

    fn id(text: &str) -> ItemId {
        ItemId::new(text).unwrap()
    }

    /// Returns the likes of an item at these times. The like at time 3 is a purchase, and the others are views.
    fn likes(item: &str, times_ms: &[i64]) -> Interaction {
        let events = times_ms.iter().map(|&time_ms| {
            let is_purchase = time_ms == 3;
            LikeEvent {
                moment: EventMoment { time_ms, session: 0 },
                weight: if is_purchase { 4.0 } else { 1.0 },
                is_purchase,
            }
        });
        Interaction::from_likes(id(item), events).unwrap()
    }

    #[test]
    fn a_history_of_variants_equals_the_same_events_on_their_products() {
        let feedback = UserFeedback {
            liked: vec![likes("hat", &[9]), likes("shirt-m", &[1, 3]), likes("shirt-s", &[2, 4])],
            disliked: vec![Interaction::new(id("coat-l"), 1.0, 7), Interaction::new(id("shirt-l"), 1.0, 8)],
            ..UserFeedback::default()
        };
        let history = ProductHistory::new(&feedback, |item_id| id(item_id.as_str().split('-').next().unwrap()));
        assert_eq!(history.feedback.liked, [likes("hat", &[9]), likes("shirt", &[1, 2, 3, 4])]);
        assert_eq!(history.feedback.disliked, [Interaction::new(id("coat"), 1.0, 7)]);

        let variant_rows = RowsByItem::from([(id("shirt-s"), vec![0.5])]);
        assert_eq!(history.rows(&variant_rows), RowsByItem::from([(id("shirt"), vec![0.5])]));
    }
}
