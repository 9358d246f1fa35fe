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
//! global   "DOCM" version=1 kind=1 code 0 | the family's [`Global`]
//! ```
mod blended;
mod global;
mod items;
mod neighbours;
mod pieces;
mod table;

pub use blended::Blended;
pub use global::Global;
pub(crate) use global::{code_of, whole};
pub use items::Items;
pub use neighbours::{Neighbour, Neighbours};
pub use pieces::{Activity, Description, Pieces};
pub use table::Row;

use docent_serving::family::Part;
use docent_types::Kind;

const MAGIC: &[u8; 4] = b"DOCM";
const VERSION: u8 = 1;
const KIND_ITEMS: u8 = 0;
const KIND_GLOBAL: u8 = 1;
const LAYOUT_ROWS: u8 = 1;
const LAYOUT_NEIGHBOURS: u8 = 2;
const LAYOUT_BLENDED: u8 = 5;
const LAYOUT_PIECES: u8 = 7;
/// Length of what every part begins with.
const HEADER: usize = 8;

/// An error in decoding a part.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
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
        /// The layout of items, or [`Global::CODE`].
        algorithm: u8,
    },
    /// Cut off, or a field contradicts another.
    #[error("model part is damaged: {0}")]
    Damaged(&'static str),
}

fn header(kind: u8, algorithm: u8) -> [u8; HEADER] {
    [MAGIC[0], MAGIC[1], MAGIC[2], MAGIC[3], VERSION, kind, algorithm, 0]
}

/// Checks the first eight bytes and gives the algorithm and the rest.
fn open(bytes: &[u8], kind: u8) -> Result<(u8, &[u8]), Error> {
    let (head, rest) = bytes.split_first_chunk::<HEADER>().ok_or(Error::Magic)?;
    if !head.starts_with(MAGIC) {
        return Err(Error::Magic);
    }
    if head[4] != VERSION {
        return Err(Error::Version { found: head[4] });
    }
    if head[5] != kind || head[7] != 0 {
        return Err(Error::Kind { kind: head[5], algorithm: head[6] });
    }
    Ok((head[6], rest))
}

/// The rest of a part of this algorithm.
fn open_as(bytes: &[u8], kind: u8, algorithm: u8) -> Result<&[u8], Error> {
    match open(bytes, kind)? {
        (found, rest) if found == algorithm => Ok(rest),
        (found, _) => Err(Error::Kind { kind, algorithm: found }),
    }
}

/// Reads parts one after the other.
pub(crate) fn decoded<T>(parts: Vec<Part>, decode: fn(&[u8]) -> Result<T, Error>) -> docent_types::Result<Vec<T>> {
    let one = |Part { name, bytes }: Part| {
        decode(&bytes).map_err(|error| {
            docent_types::Error::new(Kind::Corrupt, format!("part {name} of a model is damaged: {error}"))
        })
    };
    parts.into_iter().map(one).collect()
}

impl Error {
    /// For a model that was just trained and cannot be encoded.
    pub(crate) fn diverged(self) -> docent_train::Error {
        docent_train::Error::Diverged(self.to_string())
    }
}

impl From<Error> for docent_train::Error {
    fn from(error: Error) -> Self {
        Self::Input(format!("a stored version cannot be read: {error}"))
    }
}

impl From<Error> for docent_types::Error {
    fn from(error: Error) -> Self {
        Self::new(Kind::Corrupt, error.to_string())
    }
}

impl From<docent_model::Error> for Error {
    fn from(_: docent_model::Error) -> Self {
        Self::Damaged("a setting or a constant is out of range")
    }
}
