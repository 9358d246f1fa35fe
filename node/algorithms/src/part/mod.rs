//! The file formats of a model, which consists of 64 item parts (one per virtual worker) and one global part.
//!
//! All numbers are little-endian. A part contains no cluster, node, job or version id, so the same training always
//! produces the same hash. Decoders validate every length and value, never panic, and reject newer format versions.
//!
//! ```text
//! item part    "DOCM" version=1 kind=0 layout 0, followed by, for each layout:
//!   1 (vectors)     item table | count x dim f32
//!  10 (neighbours)  item table | count x (pairs u64, factor f64)
//!                   | sources u32 | edges u32 | sources x fingerprint u64 | edges x (target, weight f32)
//!  11 (composite)   count u32 | count x (length u64 | name of a trained channel | length u64 | its part)
//!                   | item activity (postcard)
//! global part  "DOCM" version=1 kind=1 code 0 | the algorithm's GlobalPart
//! ```
mod composite;
mod global;
mod item_table;
mod neighbours;
mod sections;
mod vectors;

pub(crate) use composite::ItemAttributeTypes;
pub use composite::{CompositePart, ItemActivity, ItemContent, PartRange};
pub use global::GlobalPart;
pub(crate) use global::{algorithm_code, decode_exact};
pub use item_table::PartItem;
pub(crate) use neighbours::EncodedNeighbours;
pub use neighbours::{CountingRecord, NeighbourPart, NeighbourWeight};
pub use sections::ChannelSections;
pub use vectors::VectorPart;

use docent_serving::algorithm::PartBytes;
use docent_types::ErrorKind;

const MAGIC: &[u8; 4] = b"DOCM";
const VERSION: u8 = 1;
const KIND_ITEMS: u8 = 0;
const KIND_GLOBAL: u8 = 1;
const LAYOUT_ROWS: u8 = 1;
const LAYOUT_NEIGHBOURS: u8 = 10;
const LAYOUT_COMPOSITE: u8 = 11;
/// The length of the header that every part starts with.
const HEADER_BYTES: usize = 8;

/// An error in decoding a part.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PartFormatError {
    /// The bytes do not start with a model part's header.
    #[error("the file is not a Docent model part")]
    Magic,
    /// The part was written by a newer version of Docent.
    #[error("the model part has format {found}, but this node reads only formats up to {VERSION}; upgrade this node")]
    Version { found: u8 },
    /// The part belongs to a hybrid or a blend whose layout is no longer read.
    #[error("{}", crate::legacy::RETIRED_COMPOSITE_ERROR)]
    RetiredLayout,
    /// The part belongs to an unknown algorithm, or is not the kind of part that was expected.
    #[error("the model part has an unexpected type (kind {kind}, algorithm {algorithm})")]
    Kind {
        /// 0 for an item part, 1 for a global part.
        kind: u8,
        /// The layout of an item part, or the [`GlobalPart::CODE`] of a global part.
        algorithm: u8,
    },
    /// The part is truncated or its fields are inconsistent.
    #[error("the model part is corrupt: {0}")]
    Corrupt(&'static str),
    /// The part lacks the section of one of its model's channels.
    #[error("the model part is corrupt: it has no section for the channel {0:?}")]
    MissingSection(String),
    /// The model has a channel that this binary lacks.
    #[error("the model needs the channel {0:?}, which this binary lacks; use a newer docent, or train a new version")]
    UnknownChannel(String),
    /// The model has a ranking feature that this binary lacks.
    #[error("the model needs the feature {0:?}, which this binary lacks; use a newer docent, or train a new version")]
    UnknownFeature(String),
    /// The model's window features and the preset's extra features do not fit into one feature vector.
    #[error("the model has more window features than its algorithm has room for; remove some from the schema")]
    TooManyFeatures,
}

fn header(kind: u8, algorithm: u8) -> [u8; HEADER_BYTES] {
    [MAGIC[0], MAGIC[1], MAGIC[2], MAGIC[3], VERSION, kind, algorithm, 0]
}

/// Validates the header. Returns its algorithm code and the bytes that follow it.
fn parse_header(bytes: &[u8], expected_kind: u8) -> Result<(u8, &[u8]), PartFormatError> {
    let (header, body) = bytes.split_first_chunk::<HEADER_BYTES>().ok_or(PartFormatError::Magic)?;
    if !header.starts_with(MAGIC) {
        return Err(PartFormatError::Magic);
    }
    let [.., version, kind, algorithm, reserved] = *header;
    if version != VERSION {
        return Err(PartFormatError::Version { found: version });
    }
    if kind != expected_kind || reserved != 0 {
        return Err(PartFormatError::Kind { kind, algorithm });
    }
    if algorithm == crate::legacy::RETIRED_COMPOSITE_CODE {
        return Err(PartFormatError::RetiredLayout);
    }
    Ok((algorithm, body))
}

/// Returns the bytes after the header, which must have this kind and algorithm code.
fn expect_header(bytes: &[u8], kind: u8, algorithm: u8) -> Result<&[u8], PartFormatError> {
    match parse_header(bytes, kind)? {
        (found, rest) if found == algorithm => Ok(rest),
        (found, _) => Err(PartFormatError::Kind { kind, algorithm: found }),
    }
}

fn truncated() -> PartFormatError {
    PartFormatError::Corrupt("it is truncated")
}

/// Decodes each part with `decode`. An error names the part that is corrupt.
pub(crate) fn decode_all<T>(
    parts: Vec<PartBytes>,
    decode: fn(&[u8]) -> Result<T, PartFormatError>,
) -> docent_types::Result<Vec<T>> {
    let mut decoded = Vec::with_capacity(parts.len());
    for PartBytes { name, bytes } in parts {
        decoded.push(decode(&bytes).map_err(|error| error.in_part(&name))?);
    }
    Ok(decoded)
}

impl PartFormatError {
    fn error_kind(&self) -> ErrorKind {
        match self {
            Self::RetiredLayout | Self::UnknownChannel(_) | Self::UnknownFeature(_) | Self::TooManyFeatures => {
                ErrorKind::Unsupported
            }
            _ => ErrorKind::Corrupt,
        }
    }

    /// Converts a failure to decode the stored part called `name`.
    pub(crate) fn in_part(self, name: &str) -> docent_types::Error {
        docent_types::Error::new(self.error_kind(), format!("cannot load model part {name}: {self}"))
    }

    /// Converts a failure to encode a newly trained model, which usually means that a value is not finite.
    pub(crate) fn into_diverged(self) -> docent_train::TrainError {
        docent_train::TrainError::Diverged(self.to_string())
    }
}

impl From<PartFormatError> for docent_train::TrainError {
    fn from(error: PartFormatError) -> Self {
        Self::Input(format!("a stored model version cannot be read: {error}"))
    }
}

impl From<PartFormatError> for docent_types::Error {
    fn from(error: PartFormatError) -> Self {
        Self::new(error.error_kind(), error.to_string())
    }
}

impl From<docent_model::ModelError> for PartFormatError {
    fn from(_: docent_model::ModelError) -> Self {
        Self::Corrupt("a setting or a constant is out of range")
    }
}
