//! Tests on a tiny model with random weights. `tests/reference.rs` compares a real model with ONNX Runtime.

use crate::BertRuntime;
use crate::config::ModelConfig;
use docent_types::text_encoder::runtime::{EncoderLimits, EncoderRuntime, EncodingPriority, SentenceEncoder};
use docent_types::{ErrorKind, Result};
use serde_json::{Map, Value, json};
use std::sync::Arc;

const LIMITS: EncoderLimits = EncoderLimits { memory_bytes: u64::MAX, threads: 2, niceness: 0 };

/// The JSON files of a package, in its order, and its weights.
#[derive(Clone)]
struct TinyModel {
    files: [Value; 5],
    weights: Vec<u8>,
}

impl TinyModel {
    fn new() -> TinyModel {
        let files = [
            json!({
                "model_type": "bert", "vocab_size": 6, "hidden_size": 8, "intermediate_size": 12,
                "num_hidden_layers": 2, "num_attention_heads": 2, "max_position_embeddings": 16,
                "type_vocab_size": 2, "layer_norm_eps": 1e-12,
            }),
            json!([{"type": "sentence_transformers.models.Transformer"}, {"type": "sentence_transformers.models.Pooling"}]),
            json!({"max_seq_length": 6, "do_lower_case": true}),
            json!({"pooling_mode_mean_tokens": true, "pooling_mode_cls_token": false}),
            json!({
                "version": "1.0", "added_tokens": [], "normalizer": null, "decoder": null,
                "pre_tokenizer": {"type": "BertPreTokenizer"},
                "post_processor": {"type": "BertProcessing", "cls": ["[CLS]", 1], "sep": ["[SEP]", 2]},
                "model": {
                    "type": "WordPiece", "unk_token": "[UNK]", "continuing_subword_prefix": "##",
                    "max_input_chars_per_word": 100,
                    "vocab": {"[UNK]": 0, "[CLS]": 1, "[SEP]": 2, "red": 3, "green": 4, "tea": 5},
                },
            }),
        ];
        let config = ModelConfig::parse(&std::array::from_fn(|index| files[index].to_string().into_bytes())).unwrap();
        let mut header = Map::new();
        let mut data = Vec::new();
        for (name, shape) in config.bert.tensor_shapes() {
            let start = data.len();
            for _ in 0..shape.iter().product::<usize>() {
                let value = (data.len() as f64 * 12.9898).sin() * 43_758.545_3 % 1.0;
                data.extend((value as f32).to_le_bytes());
            }
            header.insert(name, json!({"dtype": "F32", "shape": shape, "data_offsets": [start, data.len()]}));
        }
        let weights = [with_length(Value::from(header).to_string().as_bytes()), data].concat();
        TinyModel { files, weights }
    }

    fn package(&self) -> Vec<u8> {
        let files = self.files.iter().flat_map(|file| with_length(file.to_string().as_bytes()));
        files.chain(with_length(&self.weights)).collect()
    }

    fn load(&self) -> Result<Arc<dyn SentenceEncoder>> {
        BertRuntime.load(&mut &self.package()[..], LIMITS)
    }

    fn encode(&self, texts: &[&str]) -> Vec<Vec<f32>> {
        let texts: Vec<String> = texts.iter().map(|text| (*text).to_owned()).collect();
        self.load().unwrap().encode(&texts, EncodingPriority::Background)
    }

    fn error(&self) -> String {
        self.load().err().expect("the model should be refused").message
    }
}

fn with_length(file: &[u8]) -> Vec<u8> {
    [&(file.len() as u64).to_le_bytes(), file].concat()
}

#[test]
fn a_vector_depends_on_its_text_and_not_on_the_others_in_the_batch() {
    let model = TinyModel::new();
    let texts = ["green tea", " ", "tea green", "red"];
    let alone: Vec<Vec<f32>> = texts.iter().flat_map(|text| model.encode(&[text])).collect();
    assert!(alone[0] != alone[2] && alone[0].len() == 8 && alone[1].is_empty());
    for together in model.encode(&texts.repeat(100)).chunks(texts.len()) {
        assert_eq!(together, alone);
    }
}

#[test]
fn a_text_loses_its_markup_and_its_tokens_beyond_the_limit() {
    let vectors = TinyModel::new().encode(&["red tea red tea", "<p>Red <b>tea</b></p> red tea green", "red tea red"]);
    assert!(vectors[0] == vectors[1] && vectors[0] != vectors[2]);
}

#[test]
fn the_pooling_is_that_of_the_configuration() {
    let mut model = TinyModel::new();
    let mean = model.encode(&["green tea"]);
    model.files[3] = json!({"pooling_mode": "mean"});
    assert_eq!(model.encode(&["green tea"]), mean);
    model.files[3] = json!({"pooling_mode_cls_token": true});
    assert_ne!(model.encode(&["green tea"]), mean);
}

#[test]
fn a_model_that_would_give_wrong_vectors_is_refused_with_the_reason() {
    let original = TinyModel::new();
    for (file, pointer, value, expected) in [
        (0, "/model_type", json!("mpnet"), "config.json: model_type is \"mpnet\""),
        (0, "/num_attention_heads", json!(3), "a multiple of num_attention_heads"),
        (0, "/hidden_size", json!(1u64 << 40), "hidden_size must be 1 to"),
        (0, "/intermediate_size", json!(13), "but config.json asks for"),
        (0, "/num_hidden_layers", json!(3), "lacks the tensor encoder.layer.2"),
        (0, "/vocab_size", json!(5), "tokens beyond the vocab_size"),
        (1, "/1/type", json!("sentence_transformers.models.Dense"), "modules.json"),
        (2, "/max_seq_length", json!(1), "no room for a word"),
        (3, "/pooling_mode_cls_token", json!(true), "1_Pooling/config.json"),
        (4, "/model", json!(7), "tokenizer.json"),
    ] {
        let mut model = original.clone();
        *model.files[file].pointer_mut(pointer).unwrap() = value;
        assert!(model.error().contains(expected), "{pointer}: {}", model.error());
    }
}

#[test]
fn damaged_weights_are_refused() {
    let mut model = TinyModel::new();
    let package = model.package();
    for end in (0..package.len()).step_by(97) {
        let error = BertRuntime.load(&mut &package[..end], LIMITS).err().unwrap();
        assert!(error.message.contains("ends too early"), "{end}: {error}");
    }
    *model.weights.last_chunk_mut().unwrap() = f32::NAN.to_le_bytes();
    assert!(model.error().contains("not finite"));
    model.weights = b"version https://git-lfs.github.com/spec/v1".to_vec();
    assert!(model.error().contains("Git LFS"));
}

#[test]
fn a_model_is_loaded_only_within_its_memory_limit() {
    let model = TinyModel::new();
    let needed_bytes = model.load().unwrap().memory_bytes();
    let load = |memory_bytes| BertRuntime.load(&mut &model.package()[..], EncoderLimits { memory_bytes, ..LIMITS });
    assert!(load(needed_bytes).is_ok());
    assert_eq!(load(needed_bytes - 1).err().unwrap().kind, ErrorKind::Conflict);
}
