//! Writes served recommendations to their users' shards, and reads them back.
//!
//! A response never waits for the write. Recommendations are queued and written in batches, and are dropped and counted
//! if the shards cannot keep up.

use crate::gateway::Gateway;
use crate::routing::router::RetryPolicy;
use crate::routing::splits::WrittenProposal;
use crate::state::held_lists;
use crate::state::list_references::ReferenceBatchKey;
use crate::state::write_queue::ListBatch;
use docent_placement::hash::fingerprint;
use docent_proto::internal::ServiceId;
use docent_proto::internal::held_lists::{ListReference, StoreHeldListsRequest};
use docent_proto::internal::shard::{ShardRequest, ShardResponse, unexpected_shard_response};
use docent_runtime::Deadline;
use docent_types::command::UserCommand;
use docent_types::event::Event;
use docent_types::limits::MAX_STORED_RECOMMENDATIONS;
use docent_types::merge::MergeLink;
use docent_types::recommendation_store::{RecommendationWithEvents, StoredRecommendation};
use docent_types::{Keyspace, Result, ShardId, UserId, codec};
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use std::collections::BTreeSet;
use std::time::Duration;

/// The time within which a node must accept references to its lists. It bounds the calls that wait for a dead node.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(2);

pub fn count_dropped(reason: &'static str, count: u64) {
    metrics::counter!("docent_recommendations_dropped_total", "reason" => reason).increment(count);
}

/// Writes and reads stored recommendations.
#[derive(Clone, Copy)]
pub struct RecommendationStore<'a> {
    gateway: &'a Gateway,
}

impl<'a> RecommendationStore<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    /// Tells other nodes which of their held lists to store, for the life of the node. Also drops the held lists that no
    /// event has referred to, and the state of deleted collections.
    pub fn maintain_held_lists(self) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            futures::join!(self.send_list_references(), self.expire_held_lists());
            Ok(())
        })
    }

    async fn expire_held_lists(self) {
        loop {
            tokio::time::sleep(held_lists::EXPIRY_INTERVAL).await; // An idle gateway must forget its lists too.
            self.gateway.forget_deleted_collections();
            for pool in self.gateway.pools() {
                count_dropped("expired", pool.held_lists.expire(self.gateway.clock().monotonic()));
            }
        }
    }

    /// Has the held list that an event refers to stored, if there is one, without waiting for the node that holds it.
    /// `shard` must have stored the event, so that it knows the user. It checks consent and erasure again when the list
    /// arrives.
    pub(super) fn store_referenced_list(self, shard: ShardId, event: &Event) {
        let Some(recommendation_id) = &event.recommendation_id else { return };
        let Ok(view) = self.gateway.metadata_view() else { return };
        let Some(holder) = view.list_holder(recommendation_id) else { return };
        let reference =
            ListReference { user_id: event.user_id.clone(), list_fingerprint: fingerprint(recommendation_id) };
        let is_from_browser = self.gateway.principal().is_browser();
        if holder == self.gateway.router().local_node_id {
            self.store_held_list(shard, reference, is_from_browser);
            return;
        }
        let key = ReferenceBatchKey { holder, collection: shard.collection, is_from_browser };
        if !self.gateway.list_references().push(key, reference) {
            count_dropped("queue_full", 1);
        }
    }

    /// Sends queued references for the life of the node. The calls are concurrent, so a dead node delays no other.
    fn send_list_references(self) -> BoxFuture<'a, ()> {
        let batches =
            stream::repeat(()).then(move |()| self.gateway.list_references().take_batches()).flat_map(stream::iter);
        Box::pin(batches.for_each_concurrent(None, move |(key, references)| self.send_reference_batch(key, references)))
    }

    /// A failed call is not repeated, but the next event on one of its lists refers to that list again.
    async fn send_reference_batch(self, key: ReferenceBatchKey, references: BTreeSet<ListReference>) {
        let ReferenceBatchKey { holder, collection, is_from_browser } = key;
        let count = references.len() as u64;
        let references = Vec::from_iter(references);
        let body = codec::encode(&StoreHeldListsRequest { collection, is_from_browser, references });
        let deadline = Deadline::after(HOLDER_TIMEOUT);
        let call = self.gateway.router().peer_client.call(holder, ServiceId::HeldLists, body, deadline);
        if let Err(error) = deadline.run_with_timeout("the node", call).await {
            tracing::debug!(%error, %holder, "could not ask a node to store its held lists");
            count_dropped("write_failed", count);
        }
    }

    /// Queues the held lists that another gateway's events refer to.
    ///
    /// # Errors
    /// `NotFound` if the collection has been deleted.
    pub fn store_held_lists(self, request: StoreHeldListsRequest) -> Result<()> {
        let view = self.gateway.in_collection(request.collection)?.metadata_view()?;
        for reference in request.references {
            let shard = view.user_shard(&reference.user_id)?;
            self.store_held_list(shard, reference, request.is_from_browser);
        }
        Ok(())
    }

    fn store_held_list(self, shard: ShardId, reference: ListReference, is_from_browser: bool) {
        // A page may report the click on a list that the backend requested, and the other way round.
        let pools = self.gateway.pools();
        let held_list = pools.iter().find_map(|pool| pool.held_lists.take(shard.collection, &reference));
        let Some(list) = held_list else { return };
        if !self.gateway.enqueue_recommendation(shard, reference.user_id, list, is_from_browser) {
            count_dropped("queue_full", 1);
        }
    }

    pub(super) async fn write_recommendation_batch(self, destination: ShardId, batch: ListBatch) {
        let ListBatch { lists, reservations } = batch;
        let count = lists.len() as u64;
        let write = async {
            let gateway = self.gateway.in_collection(destination.collection)?;
            RecommendationStore::new(&gateway).store_recommendations(lists, gateway.write_deadline()).await
        };
        match write.await {
            Ok(()) => metrics::counter!("docent_recommendations_written_total").increment(count),
            Err(error) => {
                tracing::debug!(%error, "could not store recommendations");
                count_dropped("write_failed", count);
            }
        }
        drop(reservations);
    }

    async fn store_recommendations(
        self,
        recommendations: Vec<(UserId, StoredRecommendation)>,
        deadline: Deadline,
    ) -> Result<()> {
        let schema = self.gateway.current_schema();
        let schema_revision = schema.revision;
        let needs_train_consent = schema.recommendations.is_none();
        let write = |shard, recommendations| async move {
            let command = UserCommand::StoreRecommendations { recommendations, schema_revision, needs_train_consent };
            let request = ShardRequest::WriteUsers { shard, command };
            self.gateway.router().call_leader(shard, &request, RetryPolicy::Deduplicated, deadline).await?;
            Ok(WrittenProposal::whole(()))
        };
        self.gateway
            .write_in_proposals(Keyspace::Users, recommendations, |(user_id, _)| user_id.as_str(), write)
            .await
            .map(drop)
    }

    /// Returns the time before which stored recommendations have expired.
    pub fn retention_horizon_ms(self) -> i64 {
        let now_ms = self.gateway.clock().now_ms();
        self.gateway.current_schema().recommendation_retention_start_ms(now_ms)
    }

    pub fn read_stored_recommendations(
        self,
        user_id: &'a UserId,
        since_ms: i64,
        n: u32,
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<Vec<RecommendationWithEvents>>> {
        Box::pin(async move {
            let shard = self.gateway.metadata_view()?.user_shard(user_id)?;
            let request = ShardRequest::ListStoredRecommendations { shard, user_id: user_id.clone(), since_ms, n };
            match self.gateway.router().call_leader(shard, &request, RetryPolicy::Read, deadline).await? {
                ShardResponse::StoredRecommendations(recommendations) => Ok(recommendations),
                _ => Err(unexpected_shard_response(shard)),
            }
        })
    }

    /// Copies a visitor's stored recommendations to the account, which now has the events that refer to them. It is
    /// idempotent.
    pub(super) async fn copy_stored_recommendations(self, link: &MergeLink, deadline: Deadline) -> Result<()> {
        let since_ms = self.retention_horizon_ms();
        let history =
            self.read_stored_recommendations(&link.visitor, since_ms, MAX_STORED_RECOMMENDATIONS, deadline).await?;
        let recommendations =
            history.into_iter().rev().map(|entry| (link.account.clone(), entry.recommendation)).collect();
        self.store_recommendations(recommendations, deadline).await
    }
}
