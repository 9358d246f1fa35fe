//! The wire formats: the code generated from the `.proto` files, and the messages between cluster members.
//!
//! | module | contents |
//! |---|---|
//! | [`v1`] | the public API, generated from `docent/v1/docent.proto` |
//! | [`transport`] | the envelope for messages between members, generated from `docent/internal/internal.proto` |
//! | [`internal`] | the bodies inside those envelopes |
//! | [`client`], [`server`] | the client of [`v1`], and the dispatcher of its server |
//! | [`convert`] | conversions between [`v1`] and the domain types |
//! | [`event_columns`] | a batch of events as columns |
//! | [`codec`] | a gRPC codec that limits the number of fields in a message |
//! | [`decoded_size`] | the memory that a request will take, estimated before it is decoded |

use bytes::Bytes;
use docent_types::{Error, ErrorKind, Result};

pub mod client;
pub mod codec;
pub mod convert;
pub mod decoded_size;
pub mod event_columns;
pub mod event_page;
pub mod internal;
pub mod server;

/// The public gRPC API.
#[allow(missing_docs, clippy::all, clippy::allow_attributes_without_reason, unreachable_pub, reason = "generated code")]
pub mod v1 {
    include!("../generated/docent.v1.rs");

    /// The client, under the path that tonic would give it.
    pub mod docent_client {
        pub use crate::client::DocentClient;
    }
}

/// [`v1`] as an encoded `FileDescriptorSet`.
pub const V1_DESCRIPTORS: &[u8] = include_bytes!("../generated/docent.v1.bin");

/// The envelope for messages between cluster members.
#[allow(missing_docs, clippy::all, clippy::allow_attributes_without_reason, unreachable_pub, reason = "generated code")]
pub mod transport {
    include!("../generated/docent.internal.rs");
}

/// Encodes a message that is sent outside gRPC.
pub fn to_bytes(message: &impl prost::Message) -> Bytes {
    message.encode_to_vec().into()
}

/// Decodes a message that was sent outside gRPC. `description` names it in the error.
///
/// # Errors
/// `Corrupt` if the bytes are not a valid message of this type.
pub fn from_bytes<M: prost::Message + Default>(description: &str, bytes: Bytes) -> Result<M> {
    M::decode(bytes).map_err(|error| Error::new(ErrorKind::Corrupt, format!("{description} cannot be read: {error}")))
}
