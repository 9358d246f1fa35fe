//! Carries the trainer's requests and blob streams over the cluster's internal RPC.

use bytes::Bytes;
use docent_proto::internal::ServiceId;
use docent_rpc::peer_client::BulkResponse;
use docent_rpc::{PeerClient, RpcHandler};
use docent_runtime::{BackgroundRuntime, Deadline};
use docent_train::{
    BlobStream, ReadBlobRequest, TrainError, TrainRequest, TrainResponse, TrainingWorker, WorkerTransport, packed,
};
use docent_types::{NodeId, codec};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use std::sync::Arc;
use std::time::Duration;

/// The client side: sends requests to the workers of other nodes.
pub struct RpcWorkerTransport(pub Arc<dyn PeerClient>);

impl WorkerTransport for RpcWorkerTransport {
    fn call(
        &self,
        node: u64,
        request: TrainRequest,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<TrainResponse, TrainError>> {
        async move {
            let call = self.0.call(NodeId(node), ServiceId::Train, codec::encode(&request), Deadline::after(timeout));
            let bytes = call.await.map_err(|error| peer_error(node, error))?;
            // The response is itself a `Result`, which carries the worker's own errors.
            codec::decode("a worker's response", &bytes).map_err(|error| peer_error(node, error))?
        }
        .boxed()
    }

    fn read(
        &self,
        node: u64,
        request: ReadBlobRequest,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<BlobStream, TrainError>> {
        async move {
            let call =
                self.0.read_bulk(NodeId(node), ServiceId::Train, codec::encode(&request), Deadline::after(timeout));
            let BulkResponse { header, chunks } = call.await.map_err(|error| peer_error(node, error))?;
            // The header holds the blob's size, or the worker's error.
            let size_bytes: Result<u64, TrainError> =
                codec::decode("a worker's response", &header).map_err(|error| peer_error(node, error))?;
            // The timeout applies to each page separately.
            let pages = stream::unfold(chunks, move |mut chunks| async move {
                let chunk = Deadline::after(timeout)
                    .run_with_timeout("reading training data from a worker", chunks.try_next())
                    .await;
                let page = chunk.transpose()?.map_err(|error| peer_error(node, error));
                Some((page, chunks))
            });
            Ok(BlobStream { size_bytes: size_bytes?, pages: pages.boxed() })
        }
        .boxed()
    }
}

fn peer_error(node: u64, error: docent_types::Error) -> TrainError {
    TrainError::Peer { node, reason: error.message }
}

/// The server side: exposes this node's worker to drivers and to other workers.
pub struct TrainService {
    worker: Arc<TrainingWorker>,
    background: BackgroundRuntime,
}

impl TrainService {
    /// Creates the service. Requests run on the low-priority `background` runtime, so that they do not delay queries.
    pub fn new(worker: Arc<TrainingWorker>, background: BackgroundRuntime) -> TrainService {
        TrainService { worker, background }
    }
}

impl RpcHandler for TrainService {
    fn call(&self, body: Bytes, _deadline: Deadline) -> BoxFuture<'static, docent_types::Result<Bytes>> {
        let worker = self.worker.clone();
        let background = self.background.clone();
        let handle = async move {
            let request: TrainRequest =
                packed::with_shared_buffer(&body, |body| codec::decode("a request to a worker", body))?;
            Ok(codec::encode(&worker.handle(request).await))
        };
        async move { background.run(handle).await.map_err(unavailable_error)? }.boxed()
    }

    fn read_bulk(&self, body: Bytes, _deadline: Deadline) -> BoxFuture<'static, docent_types::Result<BulkResponse>> {
        let worker = self.worker.clone();
        async move {
            let request: ReadBlobRequest = codec::decode("a request for a blob", &body)?;
            let (header, chunks) = match worker.read(request).await {
                // An error only aborts the stream. The reader learns its cause when it requests the rest.
                Ok(BlobStream { size_bytes, pages }) => (Ok(size_bytes), pages.map_err(unavailable_error).boxed()),
                Err(error) => (Err(error), stream::empty().boxed()),
            };
            Ok(BulkResponse { header: codec::encode(&header), chunks })
        }
        .boxed()
    }
}

fn unavailable_error(error: impl std::fmt::Display) -> docent_types::Error {
    docent_types::Error::new(docent_types::ErrorKind::Unavailable, error.to_string())
}
