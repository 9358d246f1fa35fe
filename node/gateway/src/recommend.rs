//! Root side of a query: pin the catalog, learn what to look for, scan the item shards, fill the page.
//!
//! | module | owns |
//! |---|---|
//! | [`draft`] | pure: a query's state, from its request to its answer |
//! | [`subject`] | the search for a user, a basket or an item, and its reasons |
//! | `basket` | pure: what the events of a basket mean |
//! | `quorum_blocks` | a user's blocks while the shard has no leader |
//! | [`fill`] | pins and rounds of candidates, until the page is full |
//! | [`vary`] | a round under the dials, or of onboarding |
//! | [`profile`] | the time of each stage |
//! | [`why`] | the fate of one item |
//! | [`plan`] | pure: which node is asked about which shards |
//! | [`merge`] | pure: the exact top-n of ranked lists |
//! | [`coverage`] | pure: what an answer saw and missed |
//! | [`session`] | the session token |
//! | [`scan`] | the scatter of scans |
//! | `shown` | the record of an answer, and fatigue |
//! | [`hydrate`] | metadata |

mod basket;
pub(crate) mod coverage;
mod explain;
mod fill;
pub(crate) mod hydrate;
mod impressions;
pub(crate) mod merge;
pub(crate) mod plan;
mod query_context;
mod quorum_blocks;
mod rerank;
pub(crate) mod scan;
pub(crate) mod session;
mod stage_timer;
mod subject;

use crate::gateway::Gateway;
use crate::routing::metadata_view::MetadataView;
use docent_api::operations::Operation;
use docent_runtime::Deadline;
use docent_runtime::threads::block_in_place_if;
use docent_types::metadata::ClusterMetadata;
use docent_types::query::{Coverage, QuerySubject, RecommendRequest, RecommendResponse};
use docent_types::{Error, ErrorKind, Result, limits};
use futures::StreamExt;
use query_context::QueryContext;
use session::SessionToken;
use std::collections::BTreeMap;
use std::time::Duration;

/// An answer's level of detail: exports need neither titles nor reasons.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ResponseDetail {
    IdsOnly,
    Full,
}

/// A node that hears from the coordinators hears of an activation much sooner; one that does not should answer, not wait.
const MAX_SESSION_WAIT: Duration = Duration::from_millis(500);
/// Time for a scenario that was just created through another node to reach this one.
const MAX_SCENARIO_WAIT: Duration = Duration::from_millis(200);
/// Queries of a batch that are at work at a time.
const BATCH_CONCURRENCY: usize = 8;

/// Maximum time a query waits for the activation that its session has seen.
fn session_wait(deadline: Deadline) -> Duration {
    (deadline.remaining() / 4).min(MAX_SESSION_WAIT)
}

/// The share of what is left of a deadline that one step may use.
fn partial_deadline(deadline: Deadline, percent: u32) -> Deadline {
    deadline.at_most(deadline.remaining() * percent / 100)
}

impl Gateway {
    /// The best items for a user or a basket, those most similar to an item, or the most popular.
    ///
    /// # Errors
    /// `Invalid` naming the field; `NotFound` for an unknown scenario or item; `Unavailable` when no item shard answered at
    /// all. Anything less is told in the coverage.
    pub async fn recommend(&self, request: RecommendRequest) -> Result<RecommendResponse> {
        let operation = match request.subject {
            QuerySubject::User(_) | QuerySubject::Basket(..) => Operation::Recommend,
            QuerySubject::Similar(_) => Operation::Similar,
            QuerySubject::Popular(_) => Operation::Popular,
            QuerySubject::Onboarding(_) => Operation::Onboarding,
        };
        let work = async {
            let draft = self.new_query_context(&request, ResponseDetail::Full).await?;
            let _turn = self.acquire_long_list_permit(draft.page_size, draft.deadline).await?;
            self.execute_query(draft).await
        };
        self.admit(operation, work).await.inspect(|answer| record_coverage_metrics(&answer.coverage))
    }

    /// Answers several queries from one catalog. One that could not be read keeps its place and its error.
    ///
    /// # Errors
    /// `Invalid` for more than 100 queries or 10,000 items.
    pub async fn recommend_batch(
        &self,
        requests: Vec<Result<RecommendRequest>>,
    ) -> Result<Vec<Result<RecommendResponse>>> {
        let at_most = |count: usize, what: &str, max: usize| {
            let refusal = || Error::invalid("queries", format!("the batch has {count} {what}; at most {max}"));
            (count <= max).then_some(()).ok_or_else(refusal)
        };
        let work = async {
            at_most(requests.len(), "queries", limits::MAX_BATCH_QUERIES)?;
            let readable: Vec<&RecommendRequest> = requests.iter().flatten().collect();
            let deadline = self.query_deadline(readable.iter().map(|request| request.deadline_ms).max().unwrap_or(0));
            let view = self.metadata_view_for_requests(&readable, deadline).await?;
            let drafts = requests.iter().map(|request| {
                let request = request.as_ref().map_err(Error::clone)?;
                if deadline.has_passed() {
                    let message = "the deadline passed before this query was started; send smaller batches";
                    return Err(Error::new(ErrorKind::DeadlineExceeded, message));
                }
                QueryContext::new(
                    request,
                    ResponseDetail::Full,
                    view.clone(),
                    self.query_deadline(request.deadline_ms),
                    &*self.inner.clock,
                )
            });
            // A query of a few bytes may name a scenario whose filters take a millisecond to compile.
            let drafts: Vec<Result<QueryContext<'_>>> =
                block_in_place_if(requests.len() > BATCH_CONCURRENCY, || drafts.collect());
            let items: u32 = drafts.iter().flatten().map(|draft| draft.page_size).sum();
            at_most(items as usize, "items", limits::MAX_BATCH_SIZE)?;
            let _turn = self.acquire_long_list_permit(items, deadline).await?;
            // Out of order, so that a query that waits for a leader does not hold up those behind it.
            let numbered =
                |(at, draft): (usize, Result<_>)| async move { (at, async { self.execute_query(draft?).await }.await) };
            let work: Vec<_> = drafts.into_iter().enumerate().map(numbered).collect();
            let answers: BTreeMap<_, _> =
                futures::stream::iter(work).buffer_unordered(BATCH_CONCURRENCY).collect().await;
            Ok(answers.into_values().collect())
        };
        let answers: Vec<Result<RecommendResponse>> = self.admit(Operation::RecommendBatch, work).await?;
        answers.iter().flatten().for_each(|answer| record_coverage_metrics(&answer.coverage));
        Ok(answers)
    }

    /// An answer without metadata, for a caller that was admitted already.
    pub(crate) async fn recommend_ids(&self, request: &RecommendRequest) -> Result<RecommendResponse> {
        self.execute_query(self.new_query_context(request, ResponseDetail::IdsOnly).await?).await
    }

    async fn execute_query(&self, mut draft: QueryContext<'_>) -> Result<RecommendResponse> {
        self.record_stage_time(&mut draft, "admission");
        self.build_query(&mut draft).await?;
        self.record_stage_time(&mut draft, "history");
        let (mut items, cursor) = self.fill_page(&mut draft).await?.finish();
        if items.is_empty() && !draft.is_exhausted && draft.request.cursor.is_some() {
            // The same cursor again would send a client round in circles.
            return Err(Error::new(
                ErrorKind::Unavailable,
                "the rest of the list could not be read in time; try again",
            ));
        }
        if draft.request.explain {
            self.add_reasons(&draft, &mut items).await;
            self.record_stage_time(&mut draft, "reasons");
        }
        let id = self.inner.id_generator.next_id();
        self.enqueue_recommendation(&mut draft, &id, &items);
        Ok(draft.into_response(items, cursor, id, &*self.inner.clock))
    }

    async fn new_query_context<'r>(
        &self,
        request: &'r RecommendRequest,
        detail: ResponseDetail,
    ) -> Result<QueryContext<'r>> {
        let deadline = self.query_deadline(request.deadline_ms);
        QueryContext::new(
            request,
            detail,
            self.metadata_view_for_requests(&[request], deadline).await?,
            deadline,
            &*self.inner.clock,
        )
    }

    /// Pins the catalog, and with it the version, the scenarios and the map. A node that has not heard of a session's
    /// activation waits for a while. It does not refuse to answer, because without a coordinator quorum it may never hear.
    async fn metadata_view_for_requests(
        &self,
        requests: &[&RecommendRequest],
        deadline: Deadline,
    ) -> Result<MetadataView> {
        let view = self.metadata_view()?;
        let sessions = requests.iter().filter_map(|request| SessionToken::parse(request.session.as_deref()).ok());
        let epoch = sessions.map(|session| session.reset_if_foreign(&view).activation_epoch).max().unwrap_or(0);
        let has_scenarios = |catalog: &ClusterMetadata| {
            requests.iter().flat_map(|request| &request.scenario).all(|name| catalog.scenarios.contains_key(name))
        };
        if epoch > view.activation_epoch() {
            self.wait_for_metadata(session_wait(deadline), |catalog| {
                catalog.live.is_some_and(|live| live.epoch >= epoch)
            })
            .await;
        }
        if !has_scenarios(&view.cluster_metadata) {
            self.wait_for_metadata(session_wait(deadline).min(MAX_SCENARIO_WAIT), has_scenarios).await;
        }
        self.metadata_view()
    }
}

fn record_coverage_metrics(coverage: &Coverage) {
    metrics::counter!("docent_coverage_shards_asked_total").increment(u64::from(coverage.asked));
    metrics::counter!("docent_coverage_shards_missing_total").increment(u64::from(coverage.asked - coverage.answered));
    if !coverage.degraded.is_empty() {
        metrics::counter!("docent_responses_degraded_total").increment(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_from_a_newer_activation_holds_an_answer_up_for_a_moment_only() {
        assert_eq!(session_wait(Deadline::after(Duration::from_secs(60))), MAX_SESSION_WAIT);
        assert!(session_wait(Deadline::after(Duration::from_millis(400))) <= Duration::from_millis(100));
    }
}
