//! Uploads item vectors or a ranker's file in chunks, and queues the job that imports them.

use crate::cluster_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use docent_types::Error;

/// An upload in progress. It holds one chunk in memory, and continues on another node if one fails.
///
/// Its methods return the errors of `StartModelUpload`, `PutModelChunk` and `ImportModel`, if those persist.
///
/// ```no_run
/// # use docent_client::{ClusterClient, Error, ModelUploader, v1};
/// # async fn example(cluster: &ClusterClient) -> Result<(), Error> {
/// let request = v1::StartModelUploadRequest { kind: "vectors".to_owned(), dim: Some(2), ..Default::default() };
/// let mut uploader = ModelUploader::start(cluster, &request).await?;
/// uploader.add_vector("oolong".to_owned(), &[0.3, -1.2]).await?;
/// let job = uploader.import(v1::TrainSettings::default(), None).await?;
/// println!("job {} is {}", job.id, job.state);
/// # Ok(())
/// # }
/// ```
pub struct ModelUploader<'a> {
    cluster: &'a ClusterClient,
    upload: v1::ModelUpload,
    dim: usize,
    sent_chunks: u32,
    ids: Vec<String>,
    id_bytes: usize,
    data: Vec<u8>,
}

impl<'a> ModelUploader<'a> {
    /// Opens an upload.
    pub async fn start(cluster: &'a ClusterClient, request: &v1::StartModelUploadRequest) -> Result<Self, Error> {
        let upload = cluster.call_idempotent(GrpcClient::start_model_upload, request.clone()).await?;
        let dim = request.dim.unwrap_or(0) as usize;
        Ok(ModelUploader { cluster, upload, dim, sent_chunks: 0, ids: Vec::new(), id_bytes: 0, data: Vec::new() })
    }

    /// Returns the id of the upload, which is the `vector_set` of `PutUserVectors`.
    pub fn id(&self) -> u64 {
        self.upload.id
    }

    /// Adds an item's vector, which must have as many values as the upload declares.
    pub async fn add_vector(&mut self, item_id: String, values: &[f32]) -> Result<(), Error> {
        if values.len() != self.dim {
            let message = format!("the vector of item {item_id:?} has a length of {}, not {}", values.len(), self.dim);
            return Err(Error::invalid("vector", message));
        }
        let chunk_bytes = self.id_bytes + self.data.len() + item_id.len() + size_of_val(values);
        if chunk_bytes > self.upload.max_chunk_bytes as usize || self.ids.len() >= self.upload.max_chunk_rows as usize {
            self.send_chunk().await?;
        }
        self.id_bytes += item_id.len();
        self.ids.push(item_id);
        self.data.extend(values.iter().flat_map(|value| value.to_le_bytes()));
        Ok(())
    }

    /// Sends a ranker's file, or the next piece of a text encoder's package.
    pub async fn add_file(&mut self, file: &[u8]) -> Result<(), Error> {
        for piece in file.chunks(self.upload.max_chunk_bytes.max(1) as usize) {
            self.data.extend_from_slice(piece);
            self.send_chunk().await?;
        }
        Ok(())
    }

    /// Returns the most bytes that [`Self::add_file`] sends in one chunk.
    pub fn max_chunk_bytes(&self) -> usize {
        self.upload.max_chunk_bytes as usize
    }

    /// Makes the upload the collection's text encoder. A node loads the model first, which `timeout` must allow for.
    pub async fn set_encoder(self, timeout: std::time::Duration) -> Result<v1::EncoderStatus, Error> {
        let request = v1::SetEncoderRequest { upload: self.id(), chunks: self.sent_chunks };
        self.cluster.with_timeout(timeout).call_with_retries(GrpcClient::set_encoder, &request).await
    }

    /// Sends the last chunk, and returns the queued job. A ranker requires `samples`.
    pub async fn import(
        mut self,
        settings: v1::TrainSettings,
        samples: Option<v1::RankerSamples>,
    ) -> Result<v1::Job, Error> {
        self.send_chunk().await?;
        let request =
            v1::ImportModelRequest { upload: self.id(), chunks: self.sent_chunks, settings: Some(settings), samples };
        self.cluster.call_with_retries(GrpcClient::import_model, &request).await
    }

    /// The chunk stays in memory until it is stored, so a caller who continues after an error loses no rows.
    async fn send_chunk(&mut self) -> Result<(), Error> {
        if self.data.is_empty() {
            return Ok(());
        }
        let request = v1::PutModelChunkRequest {
            upload: self.id(),
            index: self.sent_chunks,
            ids: self.ids.clone(),
            data: self.data.clone().into(),
        };
        self.cluster.call_with_retries(GrpcClient::put_model_chunk, &request).await?;
        self.sent_chunks += 1;
        self.ids.clear();
        self.id_bytes = 0;
        self.data.clear();
        Ok(())
    }
}
