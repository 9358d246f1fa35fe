//! The trainer's messages and streams over the members' calls.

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
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Reaches other hosts' workers.
pub struct RpcWorkerTransport(pub Arc<dyn PeerClient>);

impl WorkerTransport for RpcWorkerTransport {
    fn call(
        &self,
        node: u64,
        request: TrainRequest,
        within: Duration,
    ) -> BoxFuture<'_, Result<TrainResponse, TrainError>> {
        async move {
            let peer = |error: docent_types::Error| TrainError::Peer { node, reason: error.message };
            let bytes = self.0.call(NodeId(node), ServiceId::Train, codec::encode(&request), Deadline::after(within));
            codec::decode("a worker's answer", &bytes.await.map_err(peer)?).map_err(peer)?
        }
        .boxed()
    }

    fn read(
        &self,
        node: u64,
        request: ReadBlobRequest,
        within: Duration,
    ) -> BoxFuture<'_, Result<BlobStream, TrainError>> {
        async move {
            let peer = move |error: docent_types::Error| TrainError::Peer { node, reason: error.message };
            let bulk =
                self.0.read_bulk(NodeId(node), ServiceId::Train, codec::encode(&request), Deadline::after(within));
            let BulkResponse { header: head, chunks } = bulk.await.map_err(peer)?;
            let bytes: Result<u64, TrainError> = codec::decode("a worker's answer", &head).map_err(peer)?;
            let pages = stream::unfold(chunks, move |mut chunks| async move {
                let chunk = Deadline::after(within).run_with_timeout("a page of a stream", chunks.try_next()).await;
                Some((chunk.transpose()?.map_err(peer), chunks))
            });
            Ok(BlobStream { size_bytes: bytes?, pages: pages.boxed() })
        }
        .boxed()
    }
}

/// Serves this node's worker to others, and to who runs a job here.
pub struct TrainService {
    worker: Arc<TrainingWorker>,
    background: BackgroundRuntime,
}

impl TrainService {
    /// Of `worker`, whose phases run in the `background`.
    pub fn new(worker: Arc<TrainingWorker>, background: BackgroundRuntime) -> TrainService {
        TrainService { worker, background }
    }
}

impl RpcHandler for TrainService {
    fn call(&self, body: Bytes, _deadline: Deadline) -> BoxFuture<'static, docent_types::Result<Bytes>> {
        let (worker, background) = (self.worker.clone(), self.background.clone());
        let answered = async move {
            let request: TrainRequest =
                packed::with_shared_buffer(&body, |body| codec::decode("a request to a worker", body))?;
            Ok(codec::encode(&worker.handle(request).await))
        };
        let ended =
            |error: io::Error| docent_types::Error::new(docent_types::ErrorKind::Unavailable, error.to_string());
        async move { background.run(answered).await.map_err(ended)? }.boxed()
    }

    fn read_bulk(&self, body: Bytes, _deadline: Deadline) -> BoxFuture<'static, docent_types::Result<BulkResponse>> {
        let worker = self.worker.clone();
        async move {
            let request: ReadBlobRequest = codec::decode("a request for bytes", &body)?;
            let (bytes, chunks) = match worker.read(request).await {
                Ok(BlobStream { size_bytes: bytes, pages }) => (Ok(bytes), pages.map_err(stream_aborted_error).boxed()),
                Err(error) => (Err(error), stream::empty().boxed()),
            };
            Ok(BulkResponse { header: codec::encode(&bytes), chunks })
        }
        .boxed()
    }
}

/// Ends a stream. What it is, the reader is told when it asks for the rest.
fn stream_aborted_error(error: TrainError) -> docent_types::Error {
    docent_types::Error::new(docent_types::ErrorKind::Unavailable, error.to_string())
}
