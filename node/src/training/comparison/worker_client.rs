//! The driver's calls to the nodes that have pinned a comparison's training snapshot.

use docent_proto::internal::ServiceId;
use docent_proto::internal::comparison::{ComparisonAction, ComparisonRequest};
use docent_rpc::PeerClient;
use docent_runtime::Deadline;
use docent_train::WorkerAssignment;
use docent_types::metadata::TrainingJob;
use docent_types::{NodeId, Result, codec};
use futures::future::try_join_all;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::time::Duration;

/// Timeout for one call, which may read all events of a virtual worker.
const CALL_TIMEOUT: Duration = Duration::from_secs(600);

/// Sends the requests of one attempt.
#[derive(Clone, Copy)]
pub(super) struct WorkerClient<'a> {
    pub(super) peer_client: &'a dyn PeerClient,
    pub(super) job: &'a TrainingJob,
    pub(super) assignment: &'a WorkerAssignment,
}

impl WorkerClient<'_> {
    pub(super) async fn call<T: DeserializeOwned>(self, node: u64, action: ComparisonAction) -> Result<T> {
        let body = codec::encode(&ComparisonRequest { job: self.job.id, epoch: self.job.epoch, action });
        let deadline = Deadline::after(CALL_TIMEOUT);
        let response = self.peer_client.call(NodeId(node), ServiceId::Comparisons, body, deadline).await?;
        codec::decode("a response for a comparison", &response)
    }

    /// Returns the response of every user virtual worker, in their order. A node reads for one of them at a time.
    pub(super) async fn call_virtual_workers<T: DeserializeOwned>(
        self,
        action: &(dyn Fn(u16) -> ComparisonAction + Sync),
    ) -> Result<Vec<T>> {
        let calls = self.assignment.user_nodes().into_iter().map(|node| self.call_virtual_workers_on(node, action));
        let responses: BTreeMap<u16, T> = try_join_all(calls).await?.into_iter().flatten().collect();
        Ok(responses.into_values().collect())
    }

    async fn call_virtual_workers_on<T: DeserializeOwned>(
        self,
        node: u64,
        action: &(dyn Fn(u16) -> ComparisonAction + Sync),
    ) -> Result<Vec<(u16, T)>> {
        let mut responses = Vec::new();
        for virtual_worker in WorkerAssignment::virtual_workers_on(&self.assignment.users, node) {
            responses.push((virtual_worker, self.call(node, action(virtual_worker)).await?));
        }
        Ok(responses)
    }
}
