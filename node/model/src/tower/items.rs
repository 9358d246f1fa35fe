//! The item tower, from an owner's rows and their features to the vectors that are scored, and back.
use super::mlp::{ForwardPass, Mlp, backprop_normalization, pad_rows, unpad_rows};
use crate::{
    AdjacencyMatrix, ModelError, TrainingKernel, check_shape, parallel,
    softmax::{
        gradients::{GradientAccumulator, SparseGradients},
        normalize,
    },
};

/// Items taken at a time. Part of the result where gradients are summed: within it in f32, beyond in f64.
const ITEMS_PER_CHUNK: usize = 1024;

/// The item tower with the rows of features.
#[derive(Debug, Clone, PartialEq)]
pub struct ItemTower {
    dim: usize,
    mlp: Option<Mlp>,
    features: Vec<f32>,
}

/// The tower's input: item rows (`dim` values each) and each item's features.
#[derive(Debug, Clone, Copy)]
pub struct ItemTowerInput<'a> {
    /// Unit vectors.
    pub rows: &'a [f32],
    /// Columns are features, each once; confidences are not read.
    pub feature_bags: &'a AdjacencyMatrix,
}

/// Gradients of what an item tower was made of.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct InputGradients {
    /// Gradients of the item rows.
    pub rows: SparseGradients,
    /// By the tower's weights, then by the features' rows.
    pub dense: Vec<f64>,
}

impl ItemTower {
    /// A tower over rows of `dim` values; none leaves them as they are. `features`: a row of `dim` values each.
    ///
    /// # Errors
    /// [`ModelError::ShapeMismatch`].
    pub fn new(dim: usize, mlp: Option<Mlp>, features: Vec<f32>) -> Result<Self, ModelError> {
        check_shape("rows of features", features.len() / dim.max(1) * dim, features.len())?;
        check_shape("inputs of the items' tower", dim, mlp.as_ref().map_or(dim, Mlp::dim))?;
        Ok(Self { dim, mlp, features })
    }

    /// Number of dense weights of the item side.
    #[must_use]
    #[allow(clippy::len_without_is_empty, reason = "it counts weights")]
    pub fn len(&self) -> usize {
        self.mlp.as_ref().map_or(0, Mlp::len) + self.features.len()
    }

    /// Unit vectors of these items, `dim` values each. None depends on what is asked for beside it.
    ///
    /// # Errors
    /// [`ModelError::InvalidValue`] for items and features that are not there.
    pub fn outputs(
        &self,
        kernel: TrainingKernel,
        threads: usize,
        of: ItemTowerInput<'_>,
        items: &[u32],
    ) -> Result<Vec<f32>, ModelError> {
        self.check(of, items)?;
        let mut outputs = vec![0.0; items.len() * self.dim];
        let chunks = outputs.chunks_mut(ITEMS_PER_CHUNK * self.dim).zip(items.chunks(ITEMS_PER_CHUNK));
        parallel::for_each(
            threads,
            chunks.collect(),
            || (),
            |(), (outputs, items): (&mut [f32], &[u32])| {
                let (inputs, _) = self.inputs(kernel, of, items);
                outputs.copy_from_slice(&self.forward(kernel, inputs));
            },
        );
        Ok(outputs)
    }

    /// Takes the gradients by the outputs of one virtual worker's items back to what they were made of.
    ///
    /// # Errors
    /// [`ModelError::ShapeMismatch`], [`ModelError::InvalidValue`] for items and features that are not there.
    pub fn gradients(
        &self,
        kernel: TrainingKernel,
        of: ItemTowerInput<'_>,
        gradients: &SparseGradients,
    ) -> Result<InputGradients, ModelError> {
        let (dim, items) = (self.dim, gradients.items());
        check_shape("gradients", items.len() * dim, gradients.rows().len())?;
        self.check(of, items)?;
        let mut back = InputGradients { dense: vec![0.0; self.len()], ..InputGradients::default() };
        let (of_mlp, of_features) = back.dense.split_at_mut(self.mlp.as_ref().map_or(0, Mlp::len));
        let mut rows = Vec::with_capacity(gradients.rows().len());
        let mut sums = GradientAccumulator::new(dim, self.features.len() / dim);
        for (items, gradients) in items.chunks(ITEMS_PER_CHUNK).zip(gradients.rows().chunks(ITEMS_PER_CHUNK * dim)) {
            let (inputs, inverses) = self.inputs(kernel, of, items);
            let mut by_inputs = match &self.mlp {
                Some(mlp) => {
                    let pass: ForwardPass = mlp.forward(kernel, pad_rows(dim, &inputs));
                    let mut back = pad_rows(dim, gradients);
                    mlp.backward(kernel, &pass, 0, &mut back, of_mlp);
                    unpad_rows(dim, items.len(), &back)
                }
                None => gradients.to_vec(),
            };
            let each = by_inputs.chunks_exact_mut(dim).zip(inputs.chunks_exact(dim)).zip(items.iter().zip(inverses));
            for ((gradient, input), (item, inverse)) in each {
                let features = of.feature_bags.row(*item as usize).0;
                if let Some(inverse) = inverse {
                    backprop_normalization(kernel, gradient, input, inverse);
                }
                let share = feature_weight(features);
                features.iter().for_each(|feature| kernel.add_scaled(sums.row(*feature), share, gradient));
            }
            rows.extend(by_inputs);
            let sums = sums.take();
            for (feature, row) in sums.items().iter().zip(sums.rows().chunks_exact(dim)) {
                let to = &mut of_features[*feature as usize * dim..][..dim];
                to.iter_mut().zip(row).for_each(|(sum, value)| *sum += f64::from(*value));
            }
        }
        back.rows = SparseGradients::from_parts(dim, items.to_vec(), rows)?;
        Ok(back)
    }

    /// Applies the layers, if any, to `inputs`.
    fn forward(&self, kernel: TrainingKernel, inputs: Vec<f32>) -> Vec<f32> {
        match &self.mlp {
            Some(mlp) => mlp.apply(kernel, &inputs),
            None => inputs,
        }
    }

    /// The layers' input, `dim` values per item, and the inverse norm of each input that had to be normalised.
    fn inputs(&self, kernel: TrainingKernel, of: ItemTowerInput<'_>, items: &[u32]) -> (Vec<f32>, Vec<Option<f32>>) {
        let (mut inputs, mut inverses) = (Vec::with_capacity(items.len() * self.dim), Vec::with_capacity(items.len()));
        for item in items {
            inputs.extend_from_slice(&of.rows[*item as usize * self.dim..][..self.dim]);
            let features = of.feature_bags.row(*item as usize).0;
            let first = inputs.len() - self.dim;
            let input = &mut inputs[first..];
            for feature in features {
                kernel.add_scaled(
                    input,
                    feature_weight(features),
                    &self.features[*feature as usize * self.dim..][..self.dim],
                );
            }
            inverses.push((!features.is_empty()).then(|| normalize(kernel, input)));
        }
        (inputs, inverses)
    }

    fn check(&self, of: ItemTowerInput<'_>, items: &[u32]) -> Result<(), ModelError> {
        let (rows, features) = (of.rows.len() / self.dim, self.features.len() / self.dim);
        check_shape("bags of features", rows, of.feature_bags.row_count())?;
        if items.iter().any(|item| *item as usize >= rows) {
            return Err(ModelError::InvalidValue { subject: "items of a tower" });
        }
        if of.feature_bags.max_column().is_some_and(|feature| feature as usize >= features) {
            return Err(ModelError::InvalidValue { subject: "features of items" });
        }
        Ok(())
    }
}

/// The weight of each feature in the mean.
fn feature_weight(features: &[u32]) -> f32 {
    1.0 / features.len().max(1) as f32
}
