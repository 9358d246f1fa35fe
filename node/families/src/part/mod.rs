//! The files of a model: 64 parts with items, one per virtual worker, and a global part.
//!
//! Little-endian throughout. Nothing in them names a cluster, host, job or version number: the same training gives the same hash.
//! Readers check every length and value and never panic; a newer format is refused by its number.
//!
//! ```text
//! items    "DOCM" version=1 kind=0 layout 0 | the items, see `table` | what the model keeps of them:
//!          1 (vectors) count x dim f32
//!          2 (graph)   sources u32 | sources x (fingerprint u64, length u32) | each source's (item u32, weight f32)
//!          5 (blend)   length u32 of the graph's part | that part, whole | the part with vectors, whole; both have the same items
//!          7 (hybrid)  three times (length u64 | a part, whole): graph, transitions, vectors | descriptions, postcard
//! global   "DOCM" version=1 kind=1 code 0 | the family's [`GlobalPart`]
//! ```
mod blend;
mod global;
mod hybrid;
mod item_table;
mod neighbours;
mod vectors;

pub use blend::BlendPart;
pub use global::GlobalPart;
pub(crate) use global::{algorithm_code, decode_exact};
pub use hybrid::{HybridPart, ItemActivity, ItemContent};
pub use item_table::PartItem;
pub use neighbours::{NeighbourPart, NeighbourWeight};
pub use vectors::VectorPart;

use docent_serving::algorithm::PartBytes;
use docent_types::ErrorKind;

const MAGIC: &[u8; 4] = b"DOCM";
const VERSION: u8 = 1;
const KIND_ITEMS: u8 = 0;
const KIND_GLOBAL: u8 = 1;
const LAYOUT_ROWS: u8 = 1;
const LAYOUT_NEIGHBOURS: u8 = 2;
const LAYOUT_BLENDED: u8 = 5;
const LAYOUT_HYBRID: u8 = 7;
/// Length of what every part begins with.
const HEADER_BYTES: usize = 8;

/// An error in decoding a part.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PartFormatError {
    /// Not a model part at all.
    #[error("not a docent model part")]
    Magic,
    /// Written by a newer program.
    #[error("model part has format {found}, this program reads up to {VERSION}; upgrade this node")]
    Version { found: u8 },
    /// An algorithm that this program does not know, or another kind of part than asked for.
    #[error("model part of kind {kind}, algorithm {algorithm} is not what was expected")]
    Kind {
        /// 0 items, 1 global.
        kind: u8,
        /// The layout of items, or [`GlobalPart::CODE`].
        algorithm: u8,
    },
    /// Cut off, or a field contradicts another.
    #[error("model part is damaged: {0}")]
    Corrupt(&'static str),
}

fn header(kind: u8, algorithm: u8) -> [u8; HEADER_BYTES] {
    [MAGIC[0], MAGIC[1], MAGIC[2], MAGIC[3], VERSION, kind, algorithm, 0]
}

/// Checks the first eight bytes and gives the algorithm and the rest.
fn parse_header(bytes: &[u8], kind: u8) -> Result<(u8, &[u8]), PartFormatError> {
    let (head, rest) = bytes.split_first_chunk::<HEADER_BYTES>().ok_or(PartFormatError::Magic)?;
    if !head.starts_with(MAGIC) {
        return Err(PartFormatError::Magic);
    }
    if head[4] != VERSION {
        return Err(PartFormatError::Version { found: head[4] });
    }
    if head[5] != kind || head[7] != 0 {
        return Err(PartFormatError::Kind { kind: head[5], algorithm: head[6] });
    }
    Ok((head[6], rest))
}

/// The rest of a part of this algorithm.
fn expect_header(bytes: &[u8], kind: u8, algorithm: u8) -> Result<&[u8], PartFormatError> {
    match parse_header(bytes, kind)? {
        (found, rest) if found == algorithm => Ok(rest),
        (found, _) => Err(PartFormatError::Kind { kind, algorithm: found }),
    }
}

/// Reads parts one after the other.
pub(crate) fn decode_all<T>(
    parts: Vec<PartBytes>,
    decode: fn(&[u8]) -> Result<T, PartFormatError>,
) -> docent_types::Result<Vec<T>> {
    let one = |PartBytes { name, bytes }: PartBytes| {
        decode(&bytes).map_err(|error| {
            docent_types::Error::new(ErrorKind::Corrupt, format!("part {name} of a model is damaged: {error}"))
        })
    };
    parts.into_iter().map(one).collect()
}

impl PartFormatError {
    /// For a model that was just trained and cannot be encoded.
    pub(crate) fn into_diverged(self) -> docent_train::TrainError {
        docent_train::TrainError::Diverged(self.to_string())
    }
}

impl From<PartFormatError> for docent_train::TrainError {
    fn from(error: PartFormatError) -> Self {
        Self::Input(format!("a stored version cannot be read: {error}"))
    }
}

impl From<PartFormatError> for docent_types::Error {
    fn from(error: PartFormatError) -> Self {
        Self::new(ErrorKind::Corrupt, error.to_string())
    }
}

impl From<docent_model::ModelError> for PartFormatError {
    fn from(_: docent_model::ModelError) -> Self {
        Self::Corrupt("a setting or a constant is out of range")
    }
}
