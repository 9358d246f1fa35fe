//! Gives the text of a request its embedding.

use crate::models::text_encoders::LocalEncoders;
use crate::replicas::local_collection::LocalCollections;
use docent_runtime::Deadline;
use docent_types::text_encoder::{EncoderId, TextEmbedding};
use docent_types::{CollectionId, Error, ErrorKind, Result};
use std::sync::Arc;

/// Encodes requests' texts with the encoders of their collections.
#[derive(Clone)]
pub struct TextEmbedder {
    pub(crate) collections: Arc<LocalCollections>,
    pub(crate) encoders: Arc<LocalEncoders>,
}

impl TextEmbedder {
    /// # Errors
    /// `Unavailable` if this node has not loaded the encoder; `DeadlineExceeded` if other requests keep it busy.
    pub(crate) async fn embed(
        &self,
        collection: CollectionId,
        id: EncoderId,
        text: String,
        deadline: Deadline,
    ) -> Result<TextEmbedding> {
        let collection = self.collections.get(collection)?.state();
        let unknown = || Error::new(ErrorKind::Unavailable, format!("this node does not know text encoder {id}"));
        self.encoders.encode(collection.text_encoder(id).ok_or_else(unknown)?, text, deadline).await
    }
}
