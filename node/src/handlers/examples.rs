//! Serves the ranker's examples that this node's worker has kept, to the gateway that exports them.

use crate::internal_error;
use bytes::Bytes;
use docent_rpc::RpcHandler;
use docent_runtime::{BlockingExecutor, Deadline};
use docent_train::TrainingWorker;
use docent_types::{Result, codec};
use futures::future::BoxFuture;
use std::sync::Arc;

/// The handler of `ServiceId::Examples`.
pub(crate) struct ExampleService {
    pub(crate) worker: Arc<TrainingWorker>,
    pub(crate) threads: BlockingExecutor,
}

impl RpcHandler for ExampleService {
    fn call(&self, body: Bytes, _deadline: Deadline) -> BoxFuture<'static, Result<Bytes>> {
        let worker = self.worker.clone();
        let read = self.threads.run_blocking(move || {
            let request = codec::decode("a request for examples", &body)?;
            Ok(codec::encode(&worker.read_examples(request).map_err(internal_error)?))
        });
        Box::pin(async move { read.await.map_err(internal_error)? })
    }
}
