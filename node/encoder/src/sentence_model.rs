//! Loads a model's package, and turns texts into vectors: it tokenizes them, runs the network on batches, and pools.

use crate::bert::{Bert, add};
use crate::config::{MAX_TOKENS, ModelConfig, Pooling};
use crate::unusable;
use docent_runtime::BlockingExecutor;
use docent_types::text_encoder::runtime::{
    CONFIG_FILES, ConfigFiles, EncoderLimits, EncodingPriority, SentenceEncoder, TOKENIZER_FILE, WEIGHTS_FILE,
};
use docent_types::{Error, ErrorKind, Result};
use rayon::ThreadPool;
use rayon::prelude::*;
use std::io::{self, Read};
use tokenizers::{EncodeOptions, Override, Tokenizer, TruncationParams};

const MAX_CONFIG_BYTES: u64 = 1 << 20;
const MAX_TOKENIZER_BYTES: u64 = 64 << 20;
/// The memory that a tokenizer takes while it is built, for each byte of its file.
const MEMORY_PER_TOKENIZER_BYTE: u64 = 16;
/// A text is cut to this many bytes for each token that the model reads, which bounds the work of the tokenizer.
const MAX_BYTES_PER_TOKEN: usize = 32;
/// A batch ends at this many tokens. Larger ones are no faster, because they outgrow the processor's cache.
const BATCH_TOKENS: usize = MAX_TOKENS / 2;

pub(crate) struct SentenceModel {
    config: ModelConfig,
    tokenizer: Tokenizer,
    network: Bert,
    memory_bytes: u64,
    request_pool: ThreadPool,
    background_pool: ThreadPool,
}

impl SentenceModel {
    pub(crate) fn load(package: &mut dyn Read, limits: EncoderLimits) -> Result<SentenceModel> {
        let mut config_files = ConfigFiles::default();
        for (file, name) in config_files.iter_mut().zip(CONFIG_FILES) {
            *file = read_file(package, name, MAX_CONFIG_BYTES)?;
        }
        let config = ModelConfig::parse(&config_files)?;
        let tokenizer_file = read_file(package, TOKENIZER_FILE, MAX_TOKENIZER_BYTES)?;

        let memory_bytes = config.bert.weight_bytes()
            + MEMORY_PER_TOKENIZER_BYTE * tokenizer_file.len() as u64
            + 2 * limits.threads as u64 * config.bert.batch_bytes();
        if memory_bytes > limits.memory_bytes {
            let message = format!(
                "the model needs {} MiB of memory, but text encoders have {} MiB left of their quarter of \
                 memory_budget_bytes; raise that setting, or choose a smaller model",
                memory_bytes.div_ceil(1 << 20),
                limits.memory_bytes >> 20
            );
            return Err(Error::new(ErrorKind::Conflict, message));
        }

        let tokenizer = tokenizers::from_bytes(tokenizer_file).map_err(|error| unusable(TOKENIZER_FILE, error))?;
        if tokenizer.get_vocab(true).any(|(_, id)| id as usize >= config.bert.vocab_size) {
            return Err(unusable(TOKENIZER_FILE, "it has tokens beyond the vocab_size of config.json"));
        }
        let weight_bytes = read_length(package).map_err(|error| read_error(WEIGHTS_FILE, &error))?;
        let network =
            Bert::load(&config.bert, package.take(weight_bytes)).map_err(|error| read_error(WEIGHTS_FILE, &error))?;

        let model = SentenceModel {
            config,
            tokenizer,
            network,
            memory_bytes,
            request_pool: start_pool("docent-text", limits.threads, 0)?,
            background_pool: start_pool("docent-encoder", limits.threads, limits.niceness)?,
        };
        if model.encode(&["a probe".to_owned()], EncodingPriority::Request).iter().any(Vec::is_empty) {
            return Err(unusable(WEIGHTS_FILE, "it gives no vector for a simple text"));
        }
        Ok(model)
    }

    /// Returns `None` for a text that is blank, or that the tokenizer cannot read.
    fn tokenize(&self, text: &str) -> Option<Vec<u32>> {
        let text = docent_markup::to_text(text);
        let text = text.trim();
        if text.is_empty() {
            return None;
        }
        let max_tokens = self.config.max_tokens;
        let text = &text[..text.floor_char_boundary(MAX_BYTES_PER_TOKEN * max_tokens)];
        let text = if self.config.should_lowercase { text.to_lowercase() } else { text.to_owned() };
        let mut truncation = TruncationParams::default();
        truncation.max_length = max_tokens;
        let mut options = EncodeOptions::default();
        options.padding = Override::Off;
        options.truncation = Override::With(truncation);
        let encoding = self.tokenizer.encode(text, &options).wait().ok()?.pop()?;
        // A tokenizer's template may add tokens that are not in its vocabulary.
        let is_known = encoding.ids().iter().all(|id| (*id as usize) < self.config.bert.vocab_size);
        (is_known && (1..=max_tokens).contains(&encoding.len())).then(|| encoding.ids().to_vec())
    }

    fn encode_batch(&self, texts: &[&[u32]]) -> Vec<Vec<f32>> {
        let size = self.config.bert.hidden_size;
        let token_vectors = self.network.token_vectors(texts);
        let mut rows = token_vectors.chunks_exact(size);
        let mut vectors = Vec::with_capacity(texts.len());
        for tokens in texts {
            let mut sum = vec![0.0; size];
            for (position, row) in rows.by_ref().take(tokens.len()).enumerate() {
                if position == 0 || self.config.pooling == Pooling::Mean {
                    add(&mut sum, row);
                }
            }
            let norm = sum.iter().map(|value| value * value).sum::<f32>().sqrt();
            vectors.push(if norm.is_normal() { sum.iter().map(|value| value / norm).collect() } else { Vec::new() });
        }
        vectors
    }

    fn encode_on_current_pool(&self, texts: &[String]) -> Vec<Vec<f32>> {
        let tokenized: Vec<Option<Vec<u32>>> = texts.iter().map(|text| self.tokenize(text)).collect();
        let batches = into_batches(tokenized.iter().flatten().map(Vec::as_slice));
        let vectors: Vec<Vec<Vec<f32>>> = batches.par_iter().map(|batch| self.encode_batch(batch)).collect();
        let mut vectors = vectors.into_iter().flatten();
        tokenized.iter().map(|tokens| tokens.as_ref().and_then(|_| vectors.next()).unwrap_or_default()).collect()
    }
}

impl SentenceEncoder for SentenceModel {
    fn dim(&self) -> u16 {
        self.config.bert.hidden_size as u16
    }

    fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    fn encode(&self, texts: &[String], priority: EncodingPriority) -> Vec<Vec<f32>> {
        let pool = match priority {
            EncodingPriority::Request => &self.request_pool,
            EncodingPriority::Background => &self.background_pool,
        };
        pool.install(|| self.encode_on_current_pool(texts))
    }
}

/// Groups consecutive texts into batches of at most [`BATCH_TOKENS`]. A longer text is a batch of its own.
fn into_batches<'a>(texts: impl Iterator<Item = &'a [u32]>) -> Vec<Vec<&'a [u32]>> {
    let mut batches: Vec<Vec<&[u32]>> = Vec::new();
    let mut token_count = 0;
    for tokens in texts {
        token_count += tokens.len();
        match batches.last_mut() {
            Some(batch) if token_count <= BATCH_TOKENS => batch.push(tokens),
            _ => {
                batches.push(vec![tokens]);
                token_count = tokens.len();
            }
        }
    }
    batches
}

/// The threads end when the pool is dropped.
fn start_pool(name: &'static str, threads: usize, niceness: u8) -> Result<ThreadPool> {
    let lower_priority = move |_| {
        if let Err(error) = BlockingExecutor::Os.lower_priority(niceness) {
            tracing::warn!(%error, "cannot lower the priority of the text encoder; it may slow down queries");
        }
    };
    let builder = rayon::ThreadPoolBuilder::new().num_threads(threads).thread_name(move |_| name.to_owned());
    builder
        .start_handler(lower_priority)
        .build()
        .map_err(|error| Error::new(ErrorKind::Internal, format!("cannot start the text encoder's threads: {error}")))
}

fn read_length(package: &mut dyn Read) -> io::Result<u64> {
    let mut length = [0; 8];
    package.read_exact(&mut length)?;
    Ok(u64::from_le_bytes(length))
}

fn read_file(package: &mut dyn Read, name: &str, max_bytes: u64) -> Result<Vec<u8>> {
    let length = read_length(package).map_err(|error| read_error(name, &error))?;
    if length > max_bytes {
        return Err(unusable(name, format!("it has {length} bytes, and at most {max_bytes} are allowed")));
    }
    let mut file = vec![0; length as usize];
    package.read_exact(&mut file).map_err(|error| read_error(name, &error))?;
    Ok(file)
}

fn read_error(name: &str, error: &io::Error) -> Error {
    if error.kind() == io::ErrorKind::UnexpectedEof {
        unusable(name, "it ends too early")
    } else {
        unusable(name, error)
    }
}
