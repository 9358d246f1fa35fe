//! A fake coordinator that knows one model version.

use crate::fake_cluster::{FakeCluster, VERSION};
use docent_gateway::CoordinatorClient;
use docent_proto::internal::coordinator;
use docent_runtime::Deadline;
use docent_types::metadata::ModelActivation;
use docent_types::{Error, ErrorKind, Result};
use futures::FutureExt;
use futures::future::BoxFuture;

impl CoordinatorClient for FakeCluster {
    fn call(
        &self,
        request: coordinator::CoordinatorRequest,
        _deadline: Deadline,
    ) -> BoxFuture<'static, Result<coordinator::CoordinatorResponse>> {
        let outcome = match request {
            coordinator::CoordinatorRequest::Activate(VERSION) => {
                Ok(coordinator::CoordinatorResponse::Activated(ModelActivation {
                    version: VERSION,
                    epoch: 2,
                    previous: None,
                    auto_activate_above: 0,
                }))
            }
            coordinator::CoordinatorRequest::Activate(_) => {
                Err(Error::new(ErrorKind::NotFound, "there is no such version"))
            }
            _ => Err(Error::new(ErrorKind::Conflict, "there is no previous version")),
        };
        futures::future::ready(outcome).boxed()
    }
}
