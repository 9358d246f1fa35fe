//! The entry points for recommendation requests: admission, batching and the choice of a metadata snapshot. The stages
//! of a request are in `docent-pipeline`.
//!
//! | module | contents |
//! |---|---|
//! | `audience` | the users who should hear of an item |
//! | `backend` | the gateway's implementation of the pipeline's interface to the cluster |
//! | `hydrate` | reads of item metadata within the memory budget |
//! | `browser` | the rules for lists that publishable keys and user tokens request |
//! | `export` | the lists of all users |
//! | `freshness` | measures the time until a write affects recommendations |
//! | `preview` | lists from a chosen model version, which are not stored |
//! | `quorum_blocks` | reads of a user's blocks while the shard has no leader |
//! | `rows` | the rows of one page, without an item twice |

mod audience;
mod backend;
mod browser;
pub mod export;
mod freshness;
mod hydrate;
mod preview;
mod quorum_blocks;
mod rows;

use crate::backend::GatewayBackend;
use docent_api::operations::Operation;
use docent_gateway::Gateway;
use docent_gateway::counters::count_list;
use docent_gateway::data::products::replace_with_variants;
use docent_pipeline::session::SessionToken;
use docent_pipeline::{QueryContext, ResponseDetail};
use docent_runtime::Deadline;
use docent_runtime::threads::block_in_place_if;
use docent_runtime::traces::{self, Attribute};
use docent_types::collection::CollectionState;
use docent_types::query::{ItemExplanation, QuerySubject, RecommendRequest, RecommendResponse};
use docent_types::{Error, ErrorKind, ItemId, Result, UserId, limits};
use futures::StreamExt;
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::time::Duration;

/// The longest wait for a model activation that the client's session has seen. A node that is in contact with the
/// coordinators learns of it much sooner, and one that is not should respond without it.
const MAX_SESSION_WAIT: Duration = Duration::from_millis(500);
/// The longest wait for a scenario that may just have been created through another node.
const MAX_SCENARIO_WAIT: Duration = Duration::from_millis(200);
/// The number of requests of a batch that run concurrently.
const BATCH_CONCURRENCY: usize = 8;

/// The operations that return lists, explanations and audiences.
#[derive(Clone, Copy)]
pub struct RecommendHandlers<'a> {
    gateway: &'a Gateway,
}

impl<'a> RecommendHandlers<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    /// Returns the list for a request's [subject](QuerySubject).
    ///
    /// # Errors
    /// `Invalid`, naming the field; `NotFound` for an unknown scenario or item; `Unavailable` if no item shard
    /// responds. Lesser failures degrade the response, and its coverage reports them.
    pub fn recommend(self, request: RecommendRequest) -> BoxFuture<'a, Result<RecommendResponse>> {
        Box::pin(async move {
            let operation = match &request.subject {
                QuerySubject::User(_)
                | QuerySubject::Basket(..)
                | QuerySubject::History(_)
                | QuerySubject::Text(_)
                | QuerySubject::Latest { .. } => Operation::Recommend,
                QuerySubject::BoughtTogether(_) => Operation::BoughtTogether,
                QuerySubject::BuyAgain(..) => Operation::BuyAgain,
                QuerySubject::Similar(_) => Operation::Similar,
                QuerySubject::Popular(scope) if scope.is_trending => Operation::Trending,
                QuerySubject::Popular(_) => Operation::Popular,
                QuerySubject::Onboarding(_) => Operation::Onboarding,
            };
            self.check_browser_request(&request)?;
            self.authorize_reasons(&request)?;
            let deadline = self.gateway.query_deadline(request.deadline_ms);
            self.wait_for_referenced_metadata(&[&request], deadline).await;
            let mut ids = self.gateway.id_translator();
            let work = async {
                let mut request = ids.identify_subject(request)?;
                self.gateway.check_deadline_ms(request.deadline_ms)?;
                self.replace_product_ids(vec![&mut request], deadline).await;
                let backend = self.current_backend()?;
                let context = QueryContext::new(&backend, &request, ResponseDetail::Full, deadline)?;
                let _permit = self.gateway.acquire_list_permit(context.page_size(), deadline).await?;
                let result = docent_pipeline::recommend(&context).await;
                self.repeat_if_split(&backend, result, &request, ResponseDetail::Full, deadline).await
            };
            let mut response = self.redact_for_browser(self.gateway.admit_within(operation, deadline, work).await)?;
            ids.present_recommended_items(response.all_items_mut());
            count_list(operation, &response);
            traces::record(Attribute::ModelVersion(response.model.version));
            traces::record(Attribute::MissingShards(response.coverage.asked - response.coverage.answered));
            Ok(response)
        })
    }

    /// Serves several requests from one snapshot of the cluster metadata, and returns their results in the same order.
    /// An entry that the transport could not decode is passed in as an error, and comes back as that error.
    ///
    /// # Errors
    /// `Invalid` for more than 100 requests, or for more than 10,000 items in total.
    pub fn recommend_batch(
        self,
        requests: Vec<Result<RecommendRequest>>,
    ) -> BoxFuture<'a, Result<Vec<Result<RecommendResponse>>>> {
        Box::pin(async move {
            self.check_browser_batch(&requests)?;
            for request in requests.iter().flatten() {
                self.authorize_reasons(request)?;
            }
            let decoded: Vec<&RecommendRequest> = requests.iter().flatten().collect();
            let longest_deadline_ms = decoded.iter().map(|request| request.deadline_ms).max().unwrap_or(0);
            let deadline = self.gateway.query_deadline(longest_deadline_ms);
            self.wait_for_referenced_metadata(&decoded, deadline).await;
            let mut ids = self.gateway.id_translator();
            let work = async {
                check_batch_size(requests.len(), "queries", limits::MAX_BATCH_QUERIES)?;
                let mut requests: Vec<_> = requests.into_iter().map(|request| ids.identify_subject(request?)).collect();
                let valid_requests = requests.iter_mut().flatten().collect();
                self.replace_product_ids(valid_requests, deadline).await;
                let backend = self.current_backend()?;

                // A request of a few bytes may name a scenario whose filters take a millisecond to compile.
                let contexts: Vec<_> = block_in_place_if(requests.len() > BATCH_CONCURRENCY, || {
                    requests.iter().map(|request| self.batch_entry_context(&backend, request, deadline)).collect()
                });
                let item_count: u32 = contexts.iter().flatten().map(QueryContext::page_size).sum();
                check_batch_size(item_count as usize, "items", limits::MAX_BATCH_SIZE)?;
                let _permit = self.gateway.acquire_list_permit(item_count, deadline).await?;

                // Requests finish in any order, so that one that waits for a leader does not hold up those behind it.
                let entries: Vec<_> = contexts
                    .into_iter()
                    .zip(&requests)
                    .enumerate()
                    .map(|(index, (context, request))| self.run_batch_entry(index, &backend, context, request))
                    .collect();
                let results: BTreeMap<_, _> =
                    futures::stream::iter(entries).buffer_unordered(BATCH_CONCURRENCY).collect().await;
                Ok(results.into_values().map(|result| self.redact_for_browser(result)).collect())
            };
            let mut results: Vec<Result<RecommendResponse>> =
                self.gateway.admit_within(Operation::RecommendBatch, deadline, work).await?;
            for response in results.iter_mut().flatten() {
                ids.present_recommended_items(response.all_items_mut());
                count_list(Operation::RecommendBatch, response);
            }
            Ok(results)
        })
    }

    /// Explains why an item is in the list that a request gives, or why it is not.
    ///
    /// # Errors
    /// Those of [`RecommendHandlers::recommend`]; `NotFound` for an unknown item.
    pub fn explain(self, request: RecommendRequest, item_id: ItemId) -> BoxFuture<'a, Result<ItemExplanation>> {
        Box::pin(async move {
            let mut ids = self.gateway.id_translator();
            let work = async {
                let mut request = ids.identify_subject(request)?;
                self.gateway.check_deadline_ms(request.deadline_ms)?;
                let deadline = self.gateway.query_deadline(request.deadline_ms);
                self.replace_product_ids(vec![&mut request], deadline).await;
                loop {
                    let backend = self.backend_for_requests(&[&request], deadline).await?;
                    let context = QueryContext::new(&backend, &request, ResponseDetail::Full, deadline)?;
                    // Finding the item's rank may require a list of the maximum length.
                    let _permit = self.gateway.acquire_list_permit(limits::MAX_RESPONSE_ITEMS, deadline).await?;
                    let result = docent_pipeline::explain_item(&context, &item_id).await;
                    if !backend.has_met_split() {
                        return result;
                    }
                }
            };
            let mut explanation = self.gateway.admit(Operation::Explain, work).await?;
            ids.present_recommended_items(&mut explanation.scored);
            Ok(explanation)
        })
    }

    /// Makes the lists that are about a product be about one of its variants.
    async fn replace_product_ids(self, mut requests: Vec<&mut RecommendRequest>, deadline: Deadline) {
        if self.gateway.current_schema().product_attribute.is_none() {
            return;
        }
        let item_ids: Vec<_> = requests.iter_mut().flat_map(|request| request.subject_item_ids_mut()).collect();
        let sent_ids: Vec<_> = item_ids.iter().map(|item_id| (**item_id).clone()).collect();
        // The future is boxed so that the future of a request without products stays small.
        Box::pin(replace_with_variants(self.gateway, item_ids, deadline)).await;

        let mut sent_ids = sent_ids.into_iter();
        for request in requests {
            let pairs = request.subject_item_ids_mut().into_iter().zip(&mut sent_ids);
            let replaced = pairs.filter(|(item_id, sent_id)| **item_id != *sent_id);
            let stand_ins = replaced.map(|(item_id, _)| item_id.clone()).collect();
            request.product_stand_ins = stand_ins;
        }
    }

    /// Checks the permission for reasons, if the request asks for them and they come from a user's stored history.
    /// Features always need it, because they also hold counts that no anonymity threshold protects.
    fn authorize_reasons(self, request: &RecommendRequest) -> Result<()> {
        // A browser has no roles. `check_browser_request` has checked that its key allows what it asks for.
        if self.gateway.principal().is_browser() {
            return Ok(());
        }
        let has_stored_history =
            matches!(request.subject, QuerySubject::User(_) | QuerySubject::BuyAgain(..) | QuerySubject::History(_));
        if request.features || (request.explain && has_stored_history) {
            self.gateway.principal().authorize(Operation::GetReasons)?;
        }
        Ok(())
    }

    /// Returns a list for an export that has passed admission and has stored pseudonyms.
    async fn recommend_admitted(self, request: &RecommendRequest, detail: ResponseDetail) -> Result<RecommendResponse> {
        let deadline = self.gateway.query_deadline(request.deadline_ms);
        let backend = self.backend_for_requests(&[request], deadline).await?.in_bulk();
        let context = QueryContext::new(&backend, request, detail, deadline)?;
        let result = docent_pipeline::recommend(&context).await;
        self.repeat_if_split(&backend, result, request, detail, deadline).await
    }

    /// Compiles a request's rules without running it. Returns the revision of its scenario, if it names one.
    async fn check_rules(self, request: &RecommendRequest) -> Result<Option<u64>> {
        let deadline = self.gateway.query_deadline(request.deadline_ms);
        let backend = self.backend_for_requests(&[request], deadline).await?;
        Ok(QueryContext::new(&backend, request, ResponseDetail::IdsOnly, deadline)?.scenario_revision())
    }

    /// Returns `result`, unless an item shard was split while `backend` computed it. The request is then run again on
    /// the new shards.
    async fn repeat_if_split(
        self,
        backend: &GatewayBackend<'_>,
        mut result: Result<RecommendResponse>,
        request: &RecommendRequest,
        detail: ResponseDetail,
        deadline: Deadline,
    ) -> Result<RecommendResponse> {
        let mut has_met_split = backend.has_met_split();
        while has_met_split {
            let backend = self.current_backend()?;
            let context = QueryContext::new(&backend, request, detail, deadline)?;
            // This is rare, so the future is boxed to keep that of every request small.
            result = Box::pin(docent_pipeline::recommend(&context)).await;
            has_met_split = backend.has_met_split();
        }
        result
    }

    /// Runs one request of a batch, and returns its result with its index.
    async fn run_batch_entry(
        self,
        index: usize,
        backend: &GatewayBackend<'_>,
        context: Result<QueryContext<'_, GatewayBackend<'_>>>,
        request: &Result<RecommendRequest>,
    ) -> (usize, Result<RecommendResponse>) {
        let result = match (context, request) {
            (Ok(context), Ok(request)) => {
                let deadline = self.gateway.query_deadline(request.deadline_ms);
                let result = docent_pipeline::recommend(&context).await;
                self.repeat_if_split(backend, result, request, ResponseDetail::Full, deadline).await
            }
            (Err(error), _) => Err(error),
            (_, Err(error)) => Err(error.clone()),
        };
        (index, result)
    }

    /// Computes a user's list without returning or recording it. Fails unless every shard responds.
    async fn run_probe_query(self, user_id: UserId) -> Result<()> {
        let request = RecommendRequest::new(QuerySubject::User(user_id));
        let deadline = self.gateway.query_deadline(request.deadline_ms);
        let backend = self.backend_for_requests(&[&request], deadline).await?;
        let context = QueryContext::new(&backend, &request, ResponseDetail::Full, deadline)?;
        docent_pipeline::probe(&context).await
    }

    fn batch_entry_context<'r>(
        self,
        backend: &'r GatewayBackend<'a>,
        request: &'r Result<RecommendRequest>,
        batch_deadline: Deadline,
    ) -> Result<QueryContext<'r, GatewayBackend<'a>>> {
        let request = request.as_ref().map_err(Error::clone)?;
        self.gateway.check_deadline_ms(request.deadline_ms)?;
        if batch_deadline.has_passed() {
            let message = "the deadline passed before this query was started; send smaller batches";
            return Err(Error::new(ErrorKind::DeadlineExceeded, message));
        }
        QueryContext::new(backend, request, ResponseDetail::Full, self.gateway.query_deadline(request.deadline_ms))
    }

    /// Takes the snapshot of the cluster metadata that fixes a request's model version, scenarios and shard map.
    fn current_backend(self) -> Result<GatewayBackend<'a>> {
        Ok(GatewayBackend::new(self.gateway, self.gateway.metadata_view()?))
    }

    /// Waits for the metadata that the requests refer to, and takes a snapshot.
    async fn backend_for_requests(
        self,
        requests: &[&RecommendRequest],
        deadline: Deadline,
    ) -> Result<GatewayBackend<'a>> {
        self.wait_for_referenced_metadata(requests, deadline).await;
        self.current_backend()
    }

    /// Waits briefly if this node has not yet learned of an activation or a scenario that a request refers to. It then
    /// goes on regardless, because without a quorum of coordinators it may never learn of them.
    ///
    /// A client can cause this wait at will, so operations that are open to browsers do it before they take a slot.
    async fn wait_for_referenced_metadata(self, requests: &[&RecommendRequest], deadline: Deadline) {
        // Without any metadata, the request fails when it takes its snapshot.
        let Ok(view) = self.gateway.metadata_view() else { return };

        let session_epoch = requests
            .iter()
            .filter_map(|request| SessionToken::parse(request.session.as_deref()).ok())
            .map(|session| session.reset_if_foreign(&view.cluster_metadata, view.collection.id).activation_epoch())
            .max()
            .unwrap_or(0);
        if session_epoch > view.activation_epoch() {
            let has_activation =
                |collection: &CollectionState| collection.live.is_some_and(|live| live.epoch >= session_epoch);
            self.gateway.wait_for_collection(session_wait(deadline), has_activation).await;
        }

        let has_scenarios = |collection: &CollectionState| {
            requests.iter().flat_map(|request| &request.scenario).all(|name| collection.scenarios.contains_key(name))
        };
        if !has_scenarios(&view.collection) {
            self.gateway.wait_for_collection(session_wait(deadline).min(MAX_SCENARIO_WAIT), has_scenarios).await;
        }
    }
}

fn check_batch_size(count: usize, unit: &str, max: usize) -> Result<()> {
    if count > max {
        return Err(Error::invalid("queries", format!("the batch has {count} {unit}; at most {max}")));
    }
    Ok(())
}

/// Returns how long a request may wait for the activation that its session has seen.
fn session_wait(deadline: Deadline) -> Duration {
    (deadline.remaining() / 4).min(MAX_SESSION_WAIT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_from_a_newer_activation_delays_a_response_only_briefly() {
        assert_eq!(session_wait(Deadline::after(Duration::from_secs(60))), MAX_SESSION_WAIT);
        assert!(session_wait(Deadline::after(Duration::from_millis(400))) <= Duration::from_millis(100));
    }
}
