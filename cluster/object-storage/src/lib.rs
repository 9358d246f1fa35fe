//! Files that lie in a local directory or in an S3 bucket, behind one interface.
//!
//! A [`Location`] names a file or a folder. Its methods block and return [`std::io::Result`], like those of `std::fs`.
//! They may be called from any thread, except one that runs a single-threaded Tokio runtime. The message of an error
//! says why the operation failed and what to do, but leaves naming the location to the caller. It holds no secret.
//!
//! | kind of error | meaning |
//! |---|---|
//! | `NotFound` | The file does not exist. A missing bucket is `InvalidInput`. |
//! | `AlreadyExists` | A file or folder that was to be new exists. |
//! | `PermissionDenied` | The credentials do not allow the operation. |
//! | `InvalidInput` | The credentials, the region, the endpoint or the bucket's name are wrong. |
//! | `NotConnected` | The server is unreachable or failing, also after retries. |
//!
//! | module | responsibility |
//! |---|---|
//! | `location` | paths and URLs, and the operations on folders and small files |
//! | `reader` | reading a file in order or at any offset |
//! | `writer` | writing a file that appears only when it is complete |
//! | `bucket` | the requests for the objects of one bucket |
//! | `client` | checksums on uploads, and servers that refuse them |
//! | `connection` | settings from the AWS environment variables, and their check on first use |
//! | `errors` | translating the errors of S3 |
//! | [`collection_folders`] | where the backups and erasure lists of each collection lie |
//! | [`erasure_list`] | writing an erasure list beside the backups |

mod bucket;
mod client;
pub mod collection_folders;
mod connection;
pub mod erasure_list;
mod errors;
mod location;
mod reader;
mod writer;

pub use bucket::Bucket;
pub use location::{FolderEntry, Location, MAX_FOLDER_ENTRIES, StoredFile, has_url_form};
pub use reader::RandomAccessReader;
pub use writer::{FilePurpose, FileWriter};
