//! Compares the vectors of all-MiniLM-L6-v2 with those of ONNX Runtime. The download is kept in `target/tmp`.
//!
//! Each line of `reference.tsv` has a text and its vector in thousandths. `bench/run text-encoder reference` writes it.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use docent_encoder::BertRuntime;
use docent_types::text_encoder::runtime::{
    CONFIG_FILES, EncoderLimits, EncoderRuntime, EncodingPriority, TOKENIZER_FILE, WEIGHTS_FILE,
};
use docent_types::text_encoder::{EncoderId, TextEmbedding};
use std::path::Path;
use std::process::Command;

fn download(file: &str) -> Vec<u8> {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("all-MiniLM-L6-v2").join(file);
    if !path.exists() {
        let endpoint = std::env::var("HF_ENDPOINT").unwrap_or_else(|_| "https://huggingface.co".to_owned());
        let url = format!("{endpoint}/sentence-transformers/all-MiniLM-L6-v2/resolve/main/{file}");
        let partial = path.with_extension("partial");
        let mut curl = Command::new("curl");
        curl.args(["--fail", "--silent", "--show-error", "--location", "--retry", "3", "--create-dirs", "--output"]);
        assert!(curl.arg(&partial).arg(&url).status().unwrap().success(), "cannot download {url}");
        std::fs::rename(partial, &path).unwrap();
    }
    std::fs::read(path).unwrap()
}

fn dot(a: &[f64], b: &[f64]) -> f64 {
    a.iter().zip(b).map(|(a, b)| a * b).sum()
}

#[test]
fn stored_embeddings_have_a_cosine_of_0_999_with_those_of_onnx_runtime() {
    let mut package = Vec::new();
    for file in CONFIG_FILES.into_iter().chain([TOKENIZER_FILE, WEIGHTS_FILE]).map(download) {
        package.extend((file.len() as u64).to_le_bytes());
        package.extend(file);
    }
    let limits = EncoderLimits { memory_bytes: 128 << 20, threads: 1, niceness: 0 };
    let model = BertRuntime.load(&mut &package[..], limits).unwrap();

    let rows = Vec::from_iter(include_str!("reference.tsv").lines().map(|line| line.split_once('\t').unwrap()));
    let texts = Vec::from_iter(rows.iter().map(|(text, _)| (*text).to_owned()));
    let vectors = model.encode(&texts, EncodingPriority::Background);
    assert_eq!(vectors.len(), 4);
    for ((text, expected), vector) in rows.into_iter().zip(vectors) {
        let expected: Vec<f64> = expected.split(' ').map(|value| value.parse().unwrap()).collect();
        let stored = TextEmbedding::quantize(EncoderId { hash_prefix: [0; 8], dim: model.dim() }, &vector).values();
        let cosine = dot(&stored, &expected) / (dot(&stored, &stored) * dot(&expected, &expected)).sqrt();
        assert!(cosine >= 0.999, "{cosine} for {text:?}");
    }
}
