//! The item tower, which maps an owner's rows and item features to the vectors that are scored, and its backward pass.
use super::mlp::{ForwardPass, Mlp, backprop_normalization, pad_rows, unpad_rows};
use crate::{
    AdjacencyMatrix, ModelError, TrainingKernel, check_shape, parallel,
    softmax::{
        gradients::{GradientAccumulator, SparseGradients},
        normalize,
    },
};

/// The number of items processed at a time. It affects results, because gradients are summed in `f32` within a chunk
/// and in `f64` across chunks.
const ITEMS_PER_CHUNK: usize = 1024;

/// The item tower's layers, and the embedding of each item feature.
#[derive(Debug, Clone, PartialEq)]
pub struct ItemTower {
    dim: usize,
    mlp: Option<Mlp>,
    features: Vec<f32>,
}

/// The tower's input: item rows (`dim` values each) and each item's features.
#[derive(Debug, Clone, Copy)]
pub struct ItemTowerInput<'a> {
    /// The item rows, which are unit vectors.
    pub rows: &'a [f32],
    /// One row for each item, whose columns are its distinct features. The confidences are ignored.
    pub feature_bags: &'a AdjacencyMatrix,
}

/// The gradients of an item tower's inputs and weights.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct InputGradients {
    /// Gradients of the item rows.
    pub rows: SparseGradients,
    /// The gradients of the tower's weights, followed by those of the features' rows.
    pub dense: Vec<f64>,
}

impl ItemTower {
    /// Creates a tower for rows of `dim` values. Without an `mlp` it has no layers. `features` holds `dim` values for
    /// each feature.
    ///
    /// # Errors
    /// Returns [`ModelError::ShapeMismatch`] if the features or the layers have another dimension.
    pub fn new(dim: usize, mlp: Option<Mlp>, features: Vec<f32>) -> Result<Self, ModelError> {
        check_shape("feature embeddings", features.len() / dim.max(1) * dim, features.len())?;
        check_shape("item tower's input", dim, mlp.as_ref().map_or(dim, Mlp::dim))?;
        Ok(Self { dim, mlp, features })
    }

    /// Returns the number of trainable values in the item tower's layers and feature embeddings.
    #[must_use]
    #[allow(clippy::len_without_is_empty, reason = "it counts weights")]
    pub fn len(&self) -> usize {
        self.mlp.as_ref().map_or(0, Mlp::len) + self.features.len()
    }

    /// Returns the tower's output for each of `items`: a unit vector of `dim` values that does not depend on the other
    /// items.
    ///
    /// # Errors
    /// Returns [`ModelError::InvalidValue`] for an unknown item or feature.
    pub fn outputs(
        &self,
        kernel: TrainingKernel,
        threads: usize,
        source: ItemTowerInput<'_>,
        items: &[u32],
    ) -> Result<Vec<f32>, ModelError> {
        self.check(source, items)?;
        let mut outputs = vec![0.0; items.len() * self.dim];
        let chunks = outputs.chunks_mut(ITEMS_PER_CHUNK * self.dim).zip(items.chunks(ITEMS_PER_CHUNK));
        parallel::for_each(
            threads,
            chunks.collect(),
            || (),
            |(), (outputs, items): (&mut [f32], &[u32])| {
                let (inputs, _) = self.inputs(kernel, source, items);
                outputs.copy_from_slice(&self.forward(kernel, inputs));
            },
        );
        Ok(outputs)
    }

    /// Backpropagates the gradients of one virtual worker's item outputs to the item rows and the dense weights.
    ///
    /// # Errors
    /// Returns [`ModelError::ShapeMismatch`] if the gradients have another dimension, and [`ModelError::InvalidValue`]
    /// for an unknown item or feature.
    pub fn gradients(
        &self,
        kernel: TrainingKernel,
        source: ItemTowerInput<'_>,
        gradients: &SparseGradients,
    ) -> Result<InputGradients, ModelError> {
        let dim = self.dim;
        let items = gradients.items();
        check_shape("gradients", items.len() * dim, gradients.rows().len())?;
        self.check(source, items)?;
        let mut result = InputGradients { dense: vec![0.0; self.len()], ..InputGradients::default() };
        let (mlp_gradients, feature_gradients) = result.dense.split_at_mut(self.mlp.as_ref().map_or(0, Mlp::len));
        let mut rows = Vec::with_capacity(gradients.rows().len());
        let mut sums = GradientAccumulator::new(dim, self.features.len() / dim);
        for (items, gradients) in items.chunks(ITEMS_PER_CHUNK).zip(gradients.rows().chunks(ITEMS_PER_CHUNK * dim)) {
            let (inputs, inverse_norms) = self.inputs(kernel, source, items);
            let mut input_gradients = match &self.mlp {
                Some(mlp) => {
                    let pass: ForwardPass = mlp.forward(kernel, pad_rows(dim, &inputs));
                    let mut padded_gradients = pad_rows(dim, gradients);
                    mlp.backward(kernel, &pass, 0, &mut padded_gradients, mlp_gradients);
                    unpad_rows(dim, items.len(), &padded_gradients)
                }
                None => gradients.to_vec(),
            };
            let item_gradients = input_gradients
                .chunks_exact_mut(dim)
                .zip(inputs.chunks_exact(dim))
                .zip(items.iter().zip(inverse_norms));
            for ((gradient, input), (item, inverse_norm)) in item_gradients {
                let features = source.feature_bags.row(*item as usize).0;
                if let Some(inverse_norm) = inverse_norm {
                    backprop_normalization(kernel, gradient, input, inverse_norm);
                }
                let weight = feature_weight(features);
                features.iter().for_each(|feature| kernel.add_scaled(sums.row(*feature), weight, gradient));
            }
            rows.extend(input_gradients);
            let sums = sums.take();
            for (feature, row) in sums.items().iter().zip(sums.rows().chunks_exact(dim)) {
                let to = &mut feature_gradients[*feature as usize * dim..][..dim];
                to.iter_mut().zip(row).for_each(|(sum, value)| *sum += f64::from(*value));
            }
        }
        result.rows = SparseGradients::from_parts(dim, items.to_vec(), rows)?;
        Ok(result)
    }

    /// Applies the layers, if any, to `inputs`.
    fn forward(&self, kernel: TrainingKernel, inputs: Vec<f32>) -> Vec<f32> {
        match &self.mlp {
            Some(mlp) => mlp.apply(kernel, &inputs),
            None => inputs,
        }
    }

    /// Returns the layers' input, `dim` values per item, and the inverse norm of each input that had to be normalized.
    fn inputs(
        &self,
        kernel: TrainingKernel,
        source: ItemTowerInput<'_>,
        items: &[u32],
    ) -> (Vec<f32>, Vec<Option<f32>>) {
        let mut inputs = Vec::with_capacity(items.len() * self.dim);
        let mut inverse_norms = Vec::with_capacity(items.len());
        for item in items {
            inputs.extend_from_slice(&source.rows[*item as usize * self.dim..][..self.dim]);
            let features = source.feature_bags.row(*item as usize).0;
            let start = inputs.len() - self.dim;
            let input = &mut inputs[start..];
            for feature in features {
                kernel.add_scaled(
                    input,
                    feature_weight(features),
                    &self.features[*feature as usize * self.dim..][..self.dim],
                );
            }
            inverse_norms.push((!features.is_empty()).then(|| normalize(kernel, input)));
        }
        (inputs, inverse_norms)
    }

    fn check(&self, source: ItemTowerInput<'_>, items: &[u32]) -> Result<(), ModelError> {
        let rows = source.rows.len() / self.dim;
        let features = self.features.len() / self.dim;
        check_shape("items' feature lists", rows, source.feature_bags.row_count())?;
        if items.iter().any(|item| *item as usize >= rows) {
            return Err(ModelError::InvalidValue { reason: "an item in the item tower's input has no row" });
        }
        if source.feature_bags.max_column().is_some_and(|feature| feature as usize >= features) {
            return Err(ModelError::InvalidValue { reason: "an item has a feature that is not in the vocabulary" });
        }
        Ok(())
    }
}

/// Returns the weight of each feature in the mean over an item's features.
fn feature_weight(features: &[u32]) -> f32 {
    1.0 / features.len().max(1) as f32
}
