//! Encodes the lines of the standard input on one thread with the model in a folder, for `bench/text_encoder.py`. It
//! writes their vectors to the standard output as little-endian 32-bit floats.

use docent_encoder::BertRuntime;
use docent_types::text_encoder::runtime::{
    CONFIG_FILES, EncoderLimits, EncoderRuntime, EncodingPriority, TOKENIZER_FILE, WEIGHTS_FILE,
};
use std::io::{self, Write};
use std::path::PathBuf;

/// The number of texts that a node encodes at a time.
const BATCH_TEXTS: usize = 128;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let folder = PathBuf::from(std::env::args().nth(1).ok_or("usage: encode MODEL_FOLDER <TEXTS")?);
    let mut package = Vec::new();
    for name in CONFIG_FILES.into_iter().chain([TOKENIZER_FILE, WEIGHTS_FILE]) {
        let file = std::fs::read(folder.join(name))?;
        package.extend((file.len() as u64).to_le_bytes());
        package.extend(file);
    }
    let model =
        BertRuntime.load(&mut &package[..], EncoderLimits { memory_bytes: u64::MAX, threads: 1, niceness: 0 })?;

    let texts: Vec<String> = io::stdin().lines().collect::<io::Result<_>>()?;
    for batch in texts.chunks(BATCH_TEXTS) {
        let values = model.encode(batch, EncodingPriority::Background).into_iter().flatten();
        io::stdout().write_all(&Vec::from_iter(values.flat_map(f32::to_le_bytes)))?;
    }
    Ok(())
}
