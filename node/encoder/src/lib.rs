//! Runs BERT sentence models, which turn texts into vectors (Reimers and Gurevych, *Sentence-BERT*, 2019).
//!
//! The rest of Docent knows only the traits in [`docent_types::text_encoder::runtime`], so a build can leave this crate
//! out. The README says how encoders are stored and used.
//!
//! | module | contents |
//! |---|---|
//! | `config` | the model's configuration files, and what they may ask for |
//! | `safetensors` | reads the weights as a stream |
//! | `bert` | the network |
//! | `sentence_model` | loads a package, and tokenizes, batches and pools |

mod bert;
mod config;
mod safetensors;
mod sentence_model;
#[cfg(test)]
mod tests;

use config::ModelConfig;
use docent_types::text_encoder::runtime::{ConfigFiles, EncoderLimits, EncoderRuntime, SentenceEncoder};
use docent_types::{Error, Result};
use sentence_model::SentenceModel;
use std::io::Read;
use std::sync::Arc;

/// Loads models that run on the processor.
#[derive(Clone, Copy, Debug)]
pub struct BertRuntime;

impl EncoderRuntime for BertRuntime {
    fn check_config(&self, files: &ConfigFiles) -> Result<()> {
        ModelConfig::parse(files).map(drop)
    }

    fn load(&self, package: &mut dyn Read, limits: EncoderLimits) -> Result<Arc<dyn SentenceEncoder>> {
        Ok(Arc::new(SentenceModel::load(package, limits)?))
    }
}

/// Returns the error for a file of the model that is damaged or asks for something unsupported.
fn unusable(file: &str, problem: impl std::fmt::Display) -> Error {
    Error::invalid("upload", format!("cannot use the model's {file}: {problem}"))
}
