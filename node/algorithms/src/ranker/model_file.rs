//! Reads the file of an imported ranker, binds it to a model's features, and checks it against the trainer's scores.

use docent_model::tree_ensemble::TreeEnsemble;
use docent_types::model_import::RankerSamples;
use docent_types::{Error, Result};

/// The largest accepted difference from a sample's score. Above a score of 1 it is relative, as XGBoost's rounding is.
const TOLERANCE: f64 = 1e-5;

pub(crate) fn parse(file: &[u8]) -> Result<TreeEnsemble> {
    TreeEnsemble::parse(file).map_err(|error| Error::invalid("upload", error.to_string()))
}

/// Binds trees to the features that a model computes.
pub(crate) fn bind(trees: &TreeEnsemble, feature_names: &[String]) -> Result<TreeEnsemble> {
    trees.bind(feature_names).map_err(|name| {
        let message = format!(
            "the ranker reads `{name:.80}`, which is neither a built-in feature nor a window feature of the schema; \
             train it on the feature columns of the exported examples only"
        );
        Error::invalid("upload", message)
    })
}

/// Fails unless the trees give every sample row the score that their trainer gave it.
pub(crate) fn check_samples(trees: &TreeEnsemble, samples: &RankerSamples) -> Result<()> {
    let trees = trees.bind(&samples.features).map_err(|name| {
        Error::invalid("samples.features", format!("the samples lack the feature `{name:.80}`, which the ranker reads"))
    })?;
    let rows: Vec<f32> = samples.values.iter().map(|value| *value as f32).collect();
    let scores = trees.predict(&rows);
    let differing: Vec<usize> = (0..scores.len()).filter(|row| !is_close(scores[*row], samples.scores[*row])).collect();
    let Some(&first) = differing.first() else { return Ok(()) };
    let message = format!(
        "Docent's score differs for {} of {} sample rows: row {first} gets {}, not {}. Predict raw scores (raw_score \
         or output_margin) from dense float32 rows, and only up to the best round after early stopping",
        differing.len(),
        scores.len(),
        scores[first],
        samples.scores[first]
    );
    Err(Error::invalid("samples.scores", message))
}

fn is_close(score: f32, expected: f64) -> bool {
    let score = f64::from(score);
    (score - expected).abs() <= TOLERANCE * score.abs().max(1.0)
}
