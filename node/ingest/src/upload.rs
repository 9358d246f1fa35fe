//! Reads a file that a client uploads in chunks, with the same sources that read files from a disk.
//!
//! [`inspect_upload`] looks at the start of the file and returns a preview and an [`UploadReader`]. The reader is plain
//! data, so that it can travel with the client and any node can read the next chunk. However the file is divided into
//! chunks, the rows and their line numbers are those that reading it whole gives. Nothing is written to a disk.
//!
//! | module | responsibility |
//! |---|---|
//! | `layout` | validating the options, and detecting the format and the columns |
//! | `chunk` | reading the whole rows of a chunk, and finding the byte at which the next row starts |
//! | `reader` | the state between two chunks |
//! | `preview` | sampling the first rows |
//! | `whole_file` | decompression, and the limits on files that cannot be divided |

mod chunk;
mod layout;
mod preview;
mod reader;
#[cfg(test)]
pub(crate) mod tests;
mod whole_file;

pub use layout::MovieLensFile;
pub use preview::{InspectedUpload, inspect_upload};
pub use reader::{OrderChunk, UploadReader, UploadRows};
pub use whole_file::{MAX_DECOMPRESSED_BYTES, MAX_UPLOAD_INDEX_BYTES, is_compressed};

use crate::error::IngestError;
use crate::row::RejectReason;
use docent_api::uploads::RejectedLine;
use docent_types::Error;

/// Converts the reason why a file cannot be read into the API's error.
fn to_api_error(error: IngestError) -> Error {
    match error {
        IngestError::InvalidOptions { message, hint: Some(hint) }
        | IngestError::Unreadable { message, hint: Some(hint) } => Error::invalid("file", format!("{message}; {hint}")),
        other => Error::invalid("file", other.to_string()),
    }
}

impl RejectReason {
    /// Returns the API's form of the rejection of the row that starts on `line`.
    pub fn at_line(self, line: u64) -> RejectedLine {
        RejectedLine { line, field: self.field, message: self.message }
    }
}
