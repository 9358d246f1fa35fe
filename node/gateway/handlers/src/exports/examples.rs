//! Exports the examples on which a job fitted its ranker, one page for each call.

use super::ExportHandlers;
use docent_api::operations::Operation;
use docent_gateway::data::list_cursor::ListCursorCodec;
use docent_gateway::data::users::UserAccess;
use docent_gateway::routing::concurrent::try_join_all;
use docent_proto::internal::ServiceId;
use docent_runtime::Deadline;
use docent_types::metadata::JobState;
use docent_types::ranker_examples::{EXAMPLE_PAGE_BYTES, ExamplePage, ExamplePageRequest, KEPT_EXAMPLES_HOURS};
use docent_types::user::User;
use docent_types::{Error, ErrorKind, NodeId, Result, UserId, codec};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use std::collections::BTreeSet;

/// The memory that is reserved for a page, which is held as it arrived, decoded, and encoded for the client.
const PAGE_MEMORY_BYTES: usize = 4 * EXAMPLE_PAGE_BYTES;

/// A page of examples as the caller may see it.
#[derive(Clone, Debug, PartialEq)]
pub struct ExportedExamples {
    pub page: ExamplePage,
    /// The number of groups that were removed from the page because of their users.
    pub omitted_groups: u32,
    pub next_cursor: Option<String>,
}

impl<'a> ExportHandlers<'a> {
    /// Returns a page of the examples that a job has kept.
    ///
    /// # Errors
    /// `NotFound` for an unknown job; `Conflict` if it has no examples, or no longer has them; `Unavailable` if they
    /// or the consent of their users cannot be read now.
    pub fn export_examples(self, job: u64, cursor: Option<String>) -> BoxFuture<'a, Result<ExportedExamples>> {
        let work = async move {
            let cursors = ListCursorCodec::new(self.gateway, Operation::ExportExamples).with_scope(&job.to_string());
            let position = cursor.map(|cursor| cursors.decode(&cursor)).transpose()?.unwrap_or_default();
            let request = ExamplePageRequest { job, job_epoch: self.attempt_with_examples(job)?, position };
            let deadline = self.gateway.write_deadline();
            self.gateway.memory_budget().reserve(PAGE_MEMORY_BYTES, deadline).await?.hold_until_response_is_sent();

            let mut page = self.find_example_page(request, deadline).await?;
            let exportable =
                self.exportable_users(page.groups.iter().map(|group| &group.user_id).collect(), deadline).await?;
            let stored_count = page.groups.len();
            page.groups.retain(|group| exportable.contains(&group.user_id));
            let mut ids = self.gateway.id_translator();
            for group in &mut page.groups {
                group.user_id = ids.present_user_id(&group.user_id)?;
            }
            Ok(ExportedExamples {
                omitted_groups: (stored_count - page.groups.len()) as u32,
                next_cursor: page.next.map(|next| cursors.encode(&next)),
                page,
            })
        };
        self.gateway.admit(Operation::ExportExamples, work)
    }

    /// Returns the epoch with which a job of the caller's collection has succeeded and kept its examples.
    fn attempt_with_examples(self, id: u64) -> Result<u64> {
        let collection = self.gateway.collection();
        let Some(job) = collection.jobs.get(&id) else {
            return Err(Error::new(ErrorKind::NotFound, format!("the cluster does not know job {id}")));
        };
        let reason = match job.state {
            _ if !job.settings.algorithm.keeps_examples() => "does not keep its examples; train with keep_examples",
            JobState::Succeeded => return Ok(job.epoch),
            JobState::Queued | JobState::Running => "has not finished; wait for it",
            _ => "has not succeeded, so it has no examples; train again",
        };
        Err(Error::new(ErrorKind::Conflict, format!("job {id} {reason}")))
    }

    /// Asks all nodes for a page, because the cluster metadata does not record which of them were a job's workers.
    async fn find_example_page(self, request: ExamplePageRequest, deadline: Deadline) -> Result<ExamplePage> {
        let mut calls = FuturesUnordered::new();
        for node in self.gateway.newest_metadata().nodes.values().filter(|node| node.is_alive) {
            calls.push(self.fetch_example_page(node.id, request, deadline));
        }
        let job = request.job;
        let message = format!(
            "the examples of job {job} are gone; they last {KEPT_EXAMPLES_HOURS} hours, unless a node stops, a purge \
             runs or a newer job keeps its own. Train with keep_examples again"
        );
        let mut failure = Error::new(ErrorKind::Conflict, message);
        while let Some(response) = calls.next().await {
            match response {
                Ok(Some(page)) => return Ok(page),
                Ok(None) => {}
                Err(error) => {
                    let message = format!("cannot read the examples of job {job}: {}", error.message);
                    failure = Error::new(ErrorKind::Unavailable, message);
                }
            }
        }
        Err(failure)
    }

    async fn fetch_example_page(
        self,
        node: NodeId,
        request: ExamplePageRequest,
        deadline: Deadline,
    ) -> Result<Option<ExamplePage>> {
        let call = self.gateway.router().peer_client.call(node, ServiceId::Examples, codec::encode(&request), deadline);
        codec::decode("a page of examples", &deadline.run_with_timeout("a node", call).await?)
    }

    /// Reads users from their shards' leaders, so that every acknowledged opt-out and erasure applies.
    pub(super) async fn exportable_users(
        self,
        user_ids: BTreeSet<&UserId>,
        deadline: Deadline,
    ) -> Result<BTreeSet<UserId>> {
        let access = UserAccess::new(self.gateway);
        let reads = try_join_all(user_ids.into_iter().map(|user_id| access.read_user(user_id, deadline)));
        Ok(reads.await?.into_iter().flatten().filter(is_exportable).map(|user| user.user_id).collect())
    }
}

/// Examples include shown lists, so they need the same full consent as the export of those. An alias no longer has the
/// person's consent, and the examples of an id that is in use again may stem from before its erasure.
fn is_exportable(user: &User) -> bool {
    let has_full_consent = user.consent.collect && user.consent.recommend && user.consent.train;
    has_full_consent && user.merged_into.is_none() && user.last_erased_ms.is_none()
}
