//! Shows, sets and removes a collection's text encoder.

use super::TrainingHandlers;
use docent_api::encoder::{Encoder, EncoderStatus, SetEncoderRequest};
use docent_api::operations::Operation;
use docent_gateway::data::text_encoders::fetch_progress;
use docent_proto::internal::ServiceId;
use docent_proto::internal::coordinator::CoordinatorRequest;
use docent_proto::internal::text_encoders::{EncoderRequest, EncodingProgress};
use docent_runtime::Deadline;
use docent_types::model_import::{MAX_MODEL_CHUNKS, ModelImportKind, ModelUpload};
use docent_types::text_encoder::{EncoderPackage, TextEncoder};
use docent_types::upgrade::Feature;
use docent_types::{Error, ErrorKind, Result, codec};
use futures::future::BoxFuture;
use std::time::Duration;

/// The time in which this node must collect a package's chunks from the others and load the model.
const CHECK_TIMEOUT: Duration = Duration::from_secs(300);

impl<'a> TrainingHandlers<'a> {
    /// Returns the text encoder, and how far it has got.
    pub fn get_encoder(self) -> BoxFuture<'a, Result<EncoderStatus>> {
        self.gateway.admit(Operation::GetEncoder, async move { Ok(self.encoder_status().await) })
    }

    /// Makes an upload the text encoder, once this node has loaded it. Nothing changes if that fails.
    ///
    /// # Errors
    /// `Invalid` for a model that is damaged or unsupported; `NotFound` for an unknown upload; `Conflict` if it lacks a
    /// chunk or has another kind, or if this node lacks the memory or the code to run it.
    pub fn set_encoder(self, request: SetEncoderRequest) -> BoxFuture<'a, Result<EncoderStatus>> {
        let work = async move {
            if !(1..=MAX_MODEL_CHUNKS).contains(&request.chunks) {
                return Err(Error::invalid("chunks", format!("an upload must have 1 to {MAX_MODEL_CHUNKS} chunks")));
            }
            let collection = self.wait_for_upload(request.upload, request.chunks).await?;
            if collection.current_encoder().is_none_or(|encoder| encoder.upload != request.upload) {
                let upload = collection.model_upload(request.upload)?;
                let encoder = self.check_upload(upload, request.chunks).await?;
                self.gateway.change_cluster_metadata(CoordinatorRequest::SetTextEncoder(Some(encoder))).await?;
            }
            Ok(self.encoder_status().await)
        };
        self.gateway.admit(Operation::SetEncoder, work)
    }

    /// Makes later jobs train without a text encoder.
    ///
    /// # Errors
    /// `Unavailable` if the coordinators have no leader.
    pub fn remove_encoder(self) -> BoxFuture<'a, Result<EncoderStatus>> {
        let work = async move {
            // Before that, there can be no encoder, and older coordinators do not know the request.
            if self.gateway.newest_metadata().supports(Feature::TextEncoders) {
                self.gateway.change_cluster_metadata(CoordinatorRequest::SetTextEncoder(None)).await?;
            }
            Ok(self.encoder_status().await)
        };
        self.gateway.admit(Operation::RemoveEncoder, work)
    }

    async fn check_upload(self, upload: &ModelUpload, chunk_count: u32) -> Result<TextEncoder> {
        let id = upload.import.id;
        if upload.kind != ModelImportKind::Encoder {
            let message = format!("upload {id} has the kind {}, and not encoder", upload.kind);
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        upload.check_is_complete(chunk_count)?;
        let chunks = Vec::from_iter(upload.chunks.values().copied());
        let chunk_hashes: Vec<u8> = chunks.iter().flat_map(|chunk| chunk.hash).collect();
        let package = EncoderPackage { hash: blake3::hash(&chunk_hashes).into(), chunks };

        let body = codec::encode(&EncoderRequest::Check(package.clone()));
        let deadline = Deadline::after(CHECK_TIMEOUT);
        let router = self.gateway.router();
        let call = router.peer_client.call(router.local_node_id, ServiceId::TextEncoders, body, deadline);
        let response = deadline.run_with_timeout("loading the text encoder", call).await?;
        let dim = codec::decode("the size of an encoder's vectors", &response)?;
        Ok(TextEncoder { package, dim, source: upload.import.source.clone(), upload: id })
    }

    async fn encoder_status(self) -> EncoderStatus {
        let collection = self.gateway.collection();
        let encoder = collection.current_encoder();
        let shards = match encoder {
            Some(encoder) => fetch_progress(self.gateway, encoder.id()).await,
            None => Vec::new(),
        };
        let live_encoder = collection.live_model().and_then(|model| collection.text_encoder(model.text_encoder?));
        EncoderStatus {
            encoder: encoder.map(Encoder::from),
            live_encoder: live_encoder.map(Encoder::from),
            is_complete: !shards.is_empty() && shards.iter().all(EncodingProgress::is_complete),
            waiting_items: shards.iter().map(|shard| shard.waiting_items).sum(),
            error: shards.into_iter().find_map(|shard| shard.error),
        }
    }
}
