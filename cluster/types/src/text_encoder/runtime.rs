//! The interface of the library that runs text encoders, which a build may lack.
//!
//! A model is uploaded as one *package*: [`CONFIG_FILES`], [`TOKENIZER_FILE`] and [`WEIGHTS_FILE`] of a Sentence
//! Transformers folder in that order, each after its length as a little-endian 64-bit number.

use crate::error::Result;
use std::io::Read;
use std::sync::Arc;

pub const CONFIG_FILES: [&str; 4] =
    ["config.json", "modules.json", "sentence_bert_config.json", "1_Pooling/config.json"];
pub const TOKENIZER_FILE: &str = "tokenizer.json";
pub const WEIGHTS_FILE: &str = "model.safetensors";

/// The contents of the [`CONFIG_FILES`].
pub type ConfigFiles = [Vec<u8>; 4];

/// What one loaded encoder may use.
#[derive(Clone, Copy, Debug)]
pub struct EncoderLimits {
    pub memory_bytes: u64,
    /// The number of threads for each [`EncodingPriority`].
    pub threads: usize,
    /// The niceness of the threads for [`EncodingPriority::Background`].
    pub niceness: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EncodingPriority {
    /// A client waits for the result.
    Request,
    Background,
}

/// Loads text encoders.
pub trait EncoderRuntime: Send + Sync {
    /// Checks that the model is of a supported kind, which needs none of its large files.
    ///
    /// # Errors
    /// `Invalid`, with the name of the file.
    fn check_config(&self, files: &ConfigFiles) -> Result<()>;

    /// Reads a package, and checks that the model encodes a text. It blocks.
    ///
    /// # Errors
    /// `Invalid`, with the name of the file; `Conflict` if the model needs more memory than `limits` allow.
    fn load(&self, package: &mut dyn Read, limits: EncoderLimits) -> Result<Arc<dyn SentenceEncoder>>;
}

/// A loaded model.
pub trait SentenceEncoder: Send + Sync {
    /// Returns the number of values in a vector.
    fn dim(&self) -> u16;

    /// Estimates the most memory that the model takes, including that for loading and running it.
    fn memory_bytes(&self) -> u64;

    /// Returns a vector of length 1 for each text, or an empty one if there is nothing to read. Markup is ignored, and
    /// so is the end of a text that is too long for the model. It blocks.
    fn encode(&self, texts: &[String], priority: EncodingPriority) -> Vec<Vec<f32>>;
}
