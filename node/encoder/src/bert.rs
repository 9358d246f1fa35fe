//! The BERT network (Devlin et al., *BERT: pre-training of deep bidirectional transformers*, 2019), on RTen's kernels.
//!
//! The tokens of several texts are the rows of one matrix, without padding. Only attention looks at more than one row,
//! and it runs for each text alone, so a text's vector does not depend on the others in its batch.

use crate::config::{BertConfig, MAX_TOKENS};
use crate::safetensors::TensorReader;
use half::f16;
use rten_gemm::{BiasVector, GemmExecutor, GemmInputA, GemmInputB, GemmOptions, PackedBMatrix};
use rten_simd::{SimdOp, SimdUnaryOp};
use rten_tensor::Matrix;
use rten_vecmath::{Gelu, Normalize, NormalizeOptions, Softmax, Sum, SumSquareSub};
use std::collections::BTreeMap;
use std::io::{self, Read};

const WORD_EMBEDDINGS: &str = "embeddings.word_embeddings.weight";
const POSITION_EMBEDDINGS: &str = "embeddings.position_embeddings.weight";
const TYPE_EMBEDDINGS: &str = "embeddings.token_type_embeddings.weight";
const EMBEDDING_NORM: &str = "embeddings.LayerNorm";
/// The names of a layer's parts, in the order of the fields of [`TransformerLayer`].
const LINEAR_NAMES: [&str; 6] = [
    "attention.self.query",
    "attention.self.key",
    "attention.self.value",
    "attention.output.dense",
    "intermediate.dense",
    "output.dense",
];
const NORM_NAMES: [&str; 2] = ["attention.output.LayerNorm", "output.LayerNorm"];

impl BertConfig {
    /// Returns the name and the shape of every tensor that the network needs.
    pub(crate) fn tensor_shapes(&self) -> BTreeMap<String, Vec<usize>> {
        let hidden = self.hidden_size;
        let inner = self.intermediate_size;
        let mut shapes = BTreeMap::from([
            (WORD_EMBEDDINGS.to_owned(), vec![self.vocab_size, hidden]),
            (POSITION_EMBEDDINGS.to_owned(), vec![self.max_position_embeddings, hidden]),
            (TYPE_EMBEDDINGS.to_owned(), vec![self.type_vocab_size, hidden]),
        ]);
        let mut add_with_bias = |name: &str, shape: &[usize]| {
            shapes.insert(format!("{name}.weight"), shape.to_vec());
            shapes.insert(format!("{name}.bias"), vec![shape[0]]);
        };
        add_with_bias(EMBEDDING_NORM, &[hidden]);
        let square = [hidden, hidden];
        let linear_shapes = [square, square, square, square, [inner, hidden], [hidden, inner]];
        for layer in 0..self.num_hidden_layers {
            for (name, shape) in LINEAR_NAMES.into_iter().zip(linear_shapes) {
                add_with_bias(&layer_part(layer, name), &shape);
            }
            for name in NORM_NAMES {
                add_with_bias(&layer_part(layer, name), &[hidden]);
            }
        }
        shapes
    }

    /// Returns the memory of the loaded weights.
    pub(crate) fn weight_bytes(&self) -> u64 {
        let value_count: usize = self.tensor_shapes().values().map(|shape| shape.iter().product::<usize>()).sum();
        let word_value_count = self.vocab_size * self.hidden_size;
        (word_value_count * size_of::<f16>() + (value_count - word_value_count) * size_of::<f32>()) as u64
    }

    /// Returns the memory that one thread needs for a batch of [`MAX_TOKENS`].
    pub(crate) fn batch_bytes(&self) -> u64 {
        (MAX_TOKENS * (6 * self.hidden_size + self.intermediate_size + MAX_TOKENS) * size_of::<f32>()) as u64
    }
}

fn layer_part(layer: usize, name: &str) -> String {
    format!("encoder.layer.{layer}.{name}")
}

/// A fully connected layer, with its weights in the order in which the kernel reads them.
struct Linear {
    weights: PackedBMatrix<f32>,
    bias: Vec<f32>,
}

impl Linear {
    fn apply(&self, gemm: &GemmExecutor, input: &[f32]) -> Vec<f32> {
        let input_size = self.weights.rows();
        let row_count = input.len() / input_size;
        let mut output = vec![0.0; row_count * self.bias.len()];
        let input = GemmInputA::Unpacked(Matrix::from_data([row_count, input_size], input));
        let options = GemmOptions { bias: Some(BiasVector::Row(&self.bias)), ..GemmOptions::default() };
        gemm.gemm(&mut output, input, GemmInputB::Packed(&self.weights), options).expect("the shapes were checked");
        output
    }
}

struct LayerNorm {
    scale: Vec<f32>,
    bias: Vec<f32>,
    epsilon: f32,
}

impl LayerNorm {
    fn apply(&self, rows: &mut [f32]) {
        let size = self.scale.len();
        for row in rows.chunks_exact_mut(size) {
            let mean = Sum::new(row).dispatch() / size as f32;
            let variance = SumSquareSub::new(row, mean).dispatch() / size as f32;
            let options = NormalizeOptions {
                pre_scale_bias: mean,
                scale: (variance + self.epsilon).sqrt().recip(),
                element_scale: Some(&self.scale),
                bias: 0.0,
                element_bias: Some(&self.bias),
            };
            Normalize::new_mut(row, options).dispatch();
        }
    }
}

struct TransformerLayer {
    query: Linear,
    key: Linear,
    value: Linear,
    attention_output: Linear,
    intermediate: Linear,
    output: Linear,
    attention_norm: LayerNorm,
    output_norm: LayerNorm,
}

/// The tensors that have been read so far, by name.
#[derive(Default)]
struct LoadedTensors {
    plain: BTreeMap<String, Vec<f32>>,
    packed: BTreeMap<String, PackedBMatrix<f32>>,
}

impl LoadedTensors {
    fn take(&mut self, name: &str) -> Vec<f32> {
        self.plain.remove(name).expect("every tensor was read")
    }

    fn take_linear(&mut self, name: &str) -> Linear {
        let weights = self.packed.remove(&format!("{name}.weight")).expect("every tensor was read");
        Linear { weights, bias: self.take(&format!("{name}.bias")) }
    }

    fn take_norm(&mut self, name: &str, epsilon: f32) -> LayerNorm {
        LayerNorm { scale: self.take(&format!("{name}.weight")), bias: self.take(&format!("{name}.bias")), epsilon }
    }

    fn take_layer(&mut self, layer: usize, epsilon: f32) -> TransformerLayer {
        let [query, key, value, attention_output, intermediate, output] =
            LINEAR_NAMES.map(|name| self.take_linear(&layer_part(layer, name)));
        let [attention_norm, output_norm] = NORM_NAMES.map(|name| self.take_norm(&layer_part(layer, name), epsilon));
        TransformerLayer { query, key, value, attention_output, intermediate, output, attention_norm, output_norm }
    }
}

pub(crate) struct Bert {
    hidden_size: usize,
    head_size: usize,
    /// These are most of a multilingual model, and half the precision does not change a vector's direction measurably.
    word_embeddings: Vec<f16>,
    position_embeddings: Vec<f32>,
    type_embeddings: Vec<f32>,
    embedding_norm: LayerNorm,
    layers: Vec<TransformerLayer>,
}

impl Bert {
    /// Reads the weights from a safetensors file. It fails unless the file has every tensor in the shape of `config`.
    pub(crate) fn load(config: &BertConfig, file: impl Read) -> io::Result<Bert> {
        let gemm: GemmExecutor = GemmExecutor::new();
        let (mut reader, entries) = TensorReader::open(file)?;
        let mut missing = config.tensor_shapes();
        let mut word_embeddings = Vec::new();
        let mut tensors = LoadedTensors::default();
        for entry in &entries {
            let name = entry.name.strip_prefix("bert.").unwrap_or(&entry.name);
            let Some(shape) = missing.remove(name) else { continue };
            if shape != entry.shape {
                let message = format!("{name} has the shape {:?}, but config.json asks for {shape:?}", entry.shape);
                return Err(io::Error::other(message));
            }
            if name == WORD_EMBEDDINGS {
                word_embeddings = reader.read(entry, f16::from_f32)?;
                continue;
            }
            let values = reader.read(entry, |value| value)?;
            if let [output_size, input_size] = shape[..]
                && name.starts_with("encoder.")
            {
                let weights = Matrix::from_data([output_size, input_size], &values[..]);
                tensors.packed.insert(name.to_owned(), gemm.prepack_b(weights.transposed()));
            } else {
                tensors.plain.insert(name.to_owned(), values);
            }
        }
        if let Some(name) = missing.keys().next() {
            return Err(io::Error::other(format!("it lacks the tensor {name}")));
        }

        let epsilon = config.layer_norm_eps;
        Ok(Bert {
            hidden_size: config.hidden_size,
            head_size: config.hidden_size / config.num_attention_heads,
            word_embeddings,
            position_embeddings: tensors.take(POSITION_EMBEDDINGS),
            type_embeddings: tensors.take(TYPE_EMBEDDINGS),
            embedding_norm: tensors.take_norm(EMBEDDING_NORM, epsilon),
            layers: (0..config.num_hidden_layers).map(|layer| tensors.take_layer(layer, epsilon)).collect(),
        })
    }

    /// Returns a row of `hidden_size` values for each token, one text after the other.
    ///
    /// # Panics
    /// If a text has no tokens, more than the model has positions, or one that is not in its vocabulary.
    pub(crate) fn token_vectors(&self, texts: &[&[u32]]) -> Vec<f32> {
        let gemm = GemmExecutor::new();
        let mut state = self.embed(texts);
        for layer in &self.layers {
            let attended = self.attend(&gemm, layer, &state, texts);
            add(&mut state, &layer.attention_output.apply(&gemm, &attended));
            layer.attention_norm.apply(&mut state);

            let mut inner = layer.intermediate.apply(&gemm, &state);
            Gelu {}.map_mut(&mut inner);
            add(&mut state, &layer.output.apply(&gemm, &inner));
            layer.output_norm.apply(&mut state);
        }
        state
    }

    fn embed(&self, texts: &[&[u32]]) -> Vec<f32> {
        let size = self.hidden_size;
        let mut state = Vec::new();
        for tokens in texts {
            for (position, token) in tokens.iter().enumerate() {
                let start = state.len();
                state.extend(self.word_embeddings[*token as usize * size..][..size].iter().map(|value| value.to_f32()));
                add(&mut state[start..], &self.type_embeddings[..size]);
                add(&mut state[start..], &self.position_embeddings[position * size..][..size]);
            }
        }
        self.embedding_norm.apply(&mut state);
        state
    }

    /// Computes scaled dot-product attention within each text, and returns the heads' results side by side.
    fn attend(&self, gemm: &GemmExecutor, layer: &TransformerLayer, state: &[f32], texts: &[&[u32]]) -> Vec<f32> {
        let queries = layer.query.apply(gemm, state);
        let keys = layer.key.apply(gemm, state);
        let values = layer.value.apply(gemm, state);
        let scale = (self.head_size as f32).sqrt().recip();

        let mut attended = vec![0.0; state.len()];
        let mut text_start = 0;
        for token_count in texts.iter().map(|tokens| tokens.len()) {
            let mut weights = vec![0.0; token_count * token_count];
            let mut head_output = vec![0.0; token_count * self.head_size];
            for start in (text_start..text_start + self.hidden_size).step_by(self.head_size) {
                let head_keys = self.head(&keys[start..], token_count);
                multiply(gemm, self.head(&queries[start..], token_count), head_keys.transposed(), scale, &mut weights);
                for row in weights.chunks_exact_mut(token_count) {
                    Softmax::new_mut(row).dispatch();
                }
                let weights = Matrix::from_data([token_count, token_count], &weights[..]);
                multiply(gemm, weights, self.head(&values[start..], token_count), 1.0, &mut head_output);
                for (token, row) in head_output.chunks_exact(self.head_size).enumerate() {
                    attended[start + token * self.hidden_size..][..self.head_size].copy_from_slice(row);
                }
            }
            text_start += token_count * self.hidden_size;
        }
        attended
    }

    /// Returns one head's columns of `token_count` rows. `rows` begins with the first of those values.
    fn head<'a>(&self, rows: &'a [f32], token_count: usize) -> Matrix<'a, f32> {
        Matrix::from_slice_with_strides([token_count, self.head_size], rows, [self.hidden_size, 1])
            .expect("every token has a row")
    }
}

fn multiply(gemm: &GemmExecutor, left: Matrix<'_, f32>, right: Matrix<'_, f32>, factor: f32, product: &mut [f32]) {
    let options = GemmOptions { alpha: factor, ..GemmOptions::default() };
    gemm.gemm(product, GemmInputA::Unpacked(left), GemmInputB::Unpacked(right), options).expect("the shapes agree");
}

pub(crate) fn add(sums: &mut [f32], values: &[f32]) {
    for (sum, value) in sums.iter_mut().zip(values) {
        *sum += value;
    }
}
