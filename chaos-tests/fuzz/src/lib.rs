//! Fuzz targets for the parsers of outside input.
//!
//! A target fails if its parser panics, breaks a round trip, or takes more memory than a fixed amount plus a multiple
//! of the input's length. The libFuzzer binary (`make fuzz`) also checks processor time. The ordinary tests replay the
//! inputs in `seeds/`, where the input of every fixed finding belongs too.

mod collector;
mod filter;
mod formula;
mod import;
mod ranker_file;
mod request;
mod schema;
mod token;

/// One group of parsers, and the memory that they may take.
pub struct FuzzTarget {
    /// The name of the target, and of its folder in `seeds/`.
    pub name: &'static str,
    run: fn(&[u8]),
    base_bytes: usize,
    bytes_per_input_byte: usize,
}

/// All fuzz targets. The factors allow for the most compact input: a one-byte CSV field becomes a 24-byte
/// `String`, and a vector needs three times its size while it doubles.
pub const TARGETS: [FuzzTarget; 8] = [
    // This target also checks the much tighter memory bound that the gateway reserves for each request.
    FuzzTarget { name: "request", run: request::run, base_bytes: 64 << 10, bytes_per_input_byte: 1_024 },
    FuzzTarget { name: "collector", run: collector::run, base_bytes: 256 << 10, bytes_per_input_byte: 1_024 },
    FuzzTarget { name: "filter", run: filter::run, base_bytes: 128 << 10, bytes_per_input_byte: 512 },
    FuzzTarget { name: "formula", run: formula::run, base_bytes: 256 << 10, bytes_per_input_byte: 512 },
    FuzzTarget { name: "token", run: token::run, base_bytes: 2 << 20, bytes_per_input_byte: 16 },
    FuzzTarget { name: "import", run: import::run, base_bytes: 2 << 20, bytes_per_input_byte: 256 },
    FuzzTarget { name: "ranker_file", run: ranker_file::run, base_bytes: 1 << 20, bytes_per_input_byte: 64 },
    FuzzTarget { name: "schema", run: schema::run, base_bytes: 256 << 10, bytes_per_input_byte: 1_024 },
];

impl FuzzTarget {
    /// Runs the target on one [expanded](expand) input.
    ///
    /// # Panics
    /// Panics if the parser panics, breaks a round trip or exceeds its memory limit.
    pub fn check(&self, input: &[u8]) {
        let peak = peak_bytes(|| (self.run)(input));
        let allowed = self.base_bytes + self.bytes_per_input_byte * input.len();
        assert!(
            peak <= allowed,
            "{} bytes of input took {peak} bytes of memory, but the limit is {allowed}",
            input.len()
        );
    }
}

/// Returns the most memory that `work` had allocated on this thread at any moment.
fn peak_bytes(work: impl FnOnce()) -> usize {
    allocation_counter::measure(work).bytes_max as usize
}

/// The length to which [`expand`] repeats a part of an input.
const REPEATED_BYTES: usize = 16 << 10;

/// Repeats the first part of an input that is between `<<` and `>>`, with each `$` in it replaced by the number of the
/// repetition. A fuzzer's inputs are short, while costs that grow faster than the input show only on long ones.
pub fn expand(input: &[u8]) -> Vec<u8> {
    let Some((before, rest)) = split_at_marker(input, b"<<") else { return input.to_vec() };
    let Some((part, after)) = split_at_marker(rest, b">>") else { return input.to_vec() };
    let pieces: Vec<&[u8]> = part.split(|byte| *byte == b'$').collect();
    let mut expanded = before.to_vec();
    let mut repetition = 0_usize;
    while !part.is_empty() && expanded.len() < REPEATED_BYTES {
        expanded.extend_from_slice(&pieces.join(repetition.to_string().as_bytes()));
        repetition += 1;
    }
    expanded.extend_from_slice(after);
    expanded
}

/// Splits an input around the first occurrence of `marker`.
fn split_at_marker<'a>(input: &'a [u8], marker: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let position = input.windows(marker.len()).position(|window| window == marker)?;
    Some((&input[..position], &input[position + marker.len()..]))
}

/// Splits an input into its first line, which chooses among a target's parsers, and the parser's input.
fn choose_parser(input: &[u8]) -> Option<(&str, &[u8])> {
    let (name, rest) = split_at_marker(input, b"\n")?;
    Some((std::str::from_utf8(name).ok()?, rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn every_seed_passes_its_target() {
        for target in &TARGETS {
            let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("seeds").join(target.name);
            for entry in std::fs::read_dir(folder).unwrap() {
                let path = entry.unwrap().path();
                println!("replaying {}", path.display());
                target.check(&expand(&std::fs::read(path).unwrap()));
            }
        }
    }

    #[test]
    fn a_marked_part_is_repeated_with_its_number() {
        let expanded = expand(b"[<<a$,>>]");
        assert!(expanded.starts_with(b"[a0,a1,a2,") && expanded.ends_with(b",]"));
        assert!(expanded.len() >= REPEATED_BYTES);
    }
}
