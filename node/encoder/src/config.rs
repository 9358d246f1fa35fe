//! Reads the configuration files of a Sentence Transformers model. Whatever the network would compute differently is
//! refused, because wrong vectors would go unnoticed.

use crate::unusable;
use docent_types::Result;
use docent_types::text_encoder::runtime::{CONFIG_FILES, ConfigFiles};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

/// Attention takes memory in proportion to the square of the tokens, so a longer text is cut whatever the model allows.
pub(crate) const MAX_TOKENS: usize = 512;

/// The fields of `config.json` that describe the network.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct BertConfig {
    pub(crate) vocab_size: usize,
    pub(crate) hidden_size: usize,
    pub(crate) intermediate_size: usize,
    pub(crate) num_hidden_layers: usize,
    pub(crate) num_attention_heads: usize,
    pub(crate) max_position_embeddings: usize,
    pub(crate) type_vocab_size: usize,
    pub(crate) layer_norm_eps: f32,
}

/// How the vectors of a text's tokens become one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pooling {
    Mean,
    FirstToken,
}

#[derive(Clone, Debug)]
pub(crate) struct ModelConfig {
    pub(crate) bert: BertConfig,
    pub(crate) pooling: Pooling,
    /// The number of tokens that are read of a text, including the special ones.
    pub(crate) max_tokens: usize,
    pub(crate) should_lowercase: bool,
}

/// An entry of `modules.json`.
#[derive(Deserialize)]
struct Module {
    #[serde(rename = "type")]
    class: String,
}

#[derive(Deserialize)]
struct SentenceConfig {
    max_seq_length: Option<usize>,
    #[serde(default)]
    do_lower_case: bool,
}

impl ModelConfig {
    /// # Errors
    /// `Invalid`, naming the file.
    pub(crate) fn parse(files: &ConfigFiles) -> Result<ModelConfig> {
        let [bert_name, modules_name, sentence_name, pooling_name] = CONFIG_FILES;
        let [bert, modules, sentence, pooling] = files;
        let bert = parse_network(bert).map_err(|problem| unusable(bert_name, problem))?;
        check_modules(modules).map_err(|problem| unusable(modules_name, problem))?;
        let sentence: SentenceConfig = parse_json(sentence).map_err(|problem| unusable(sentence_name, problem))?;
        let pooling = parse_pooling(pooling).map_err(|problem| unusable(pooling_name, problem))?;
        let max_tokens =
            sentence.max_seq_length.unwrap_or(MAX_TOKENS).min(bert.max_position_embeddings).min(MAX_TOKENS);
        if max_tokens < 3 {
            return Err(unusable(sentence_name, "max_seq_length leaves no room for a word"));
        }
        Ok(ModelConfig { bert, pooling, max_tokens, should_lowercase: sentence.do_lower_case })
    }
}

fn parse_json<T: DeserializeOwned>(file: &[u8]) -> Result<T, String> {
    serde_json::from_slice(file).map_err(|error| error.to_string())
}

fn parse_network(file: &[u8]) -> Result<BertConfig, String> {
    let fields: Map<String, Value> = parse_json(file)?;
    if !fields.contains_key("model_type") {
        return Err("it has no model_type".to_owned());
    }
    for (key, supported) in [("model_type", "bert"), ("hidden_act", "gelu"), ("position_embedding_type", "absolute")] {
        if let Some(value) = fields.get(key).filter(|value| *value != supported) {
            return Err(format!(
                "{key} is {value}, but only \"{supported}\" is supported; choose a model such as \
                 sentence-transformers/all-MiniLM-L6-v2"
            ));
        }
    }

    let config: BertConfig = parse_json(file)?;
    // These bounds are far above those of real models, and keep all products of sizes from overflowing.
    for (key, value, max) in [
        ("vocab_size", config.vocab_size, 1 << 21),
        ("hidden_size", config.hidden_size, 1 << 11),
        ("intermediate_size", config.intermediate_size, 1 << 14),
        ("num_hidden_layers", config.num_hidden_layers, 1 << 6),
        ("num_attention_heads", config.num_attention_heads, 1 << 7),
        ("max_position_embeddings", config.max_position_embeddings, 1 << 16),
        ("type_vocab_size", config.type_vocab_size, 1 << 6),
    ] {
        if !(1..=max).contains(&value) {
            return Err(format!("{key} must be 1 to {max}"));
        }
    }
    if !config.hidden_size.is_multiple_of(config.num_attention_heads) {
        return Err("hidden_size must be a multiple of num_attention_heads".to_owned());
    }
    Ok(config)
}

/// Vectors are only compared by their direction, so it does not matter whether the model normalizes them.
fn check_modules(file: &[u8]) -> Result<(), String> {
    let modules: Vec<Module> = parse_json(file)?;
    let names: Vec<&str> = modules.iter().filter_map(|module| module.class.rsplit('.').next()).collect();
    match names[..] {
        ["Transformer", "Pooling"] | ["Transformer", "Pooling", "Normalize"] => Ok(()),
        _ => {
            Err(format!("it lists {names:?}, but only Transformer, Pooling and Normalize are supported, in that order"))
        }
    }
}

fn parse_pooling(file: &[u8]) -> Result<Pooling, String> {
    let fields: Map<String, Value> = parse_json(file)?;
    // Sentence Transformers writes either the name of the mode, or a flag for each mode.
    let mut modes = Vec::from_iter(fields.get("pooling_mode").and_then(Value::as_str));
    let enabled = fields.iter().filter(|(_, value)| **value == true);
    modes.extend(enabled.filter_map(|(key, _)| key.strip_prefix("pooling_mode_")));
    match modes[..] {
        ["mean" | "mean_tokens"] => Ok(Pooling::Mean),
        ["cls" | "cls_token"] => Ok(Pooling::FirstToken),
        _ => Err(format!("it pools by {modes:?}, but only the mean or the CLS token is supported")),
    }
}
