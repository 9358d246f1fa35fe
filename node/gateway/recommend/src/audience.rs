//! The audience of an item: the users who should hear of it, best first.
//! See `node/gateway/README.md#why-an-audience-is-a-scan`.
//!
//! A request scans users in the order of listings until its time is up, and returns the best of them. The cursor holds
//! all that is needed to continue, so any node can take over a scan. Every response is checked against the users'
//! current state just before it is sent.

mod score_histogram;

use crate::RecommendHandlers;
use docent_api::audience::{AudienceMember, AudienceParams, AudienceResponse};
use docent_api::operations::Operation;
use docent_gateway::data::items::ItemAccess;
use docent_gateway::data::list_cursor::ListCursorCodec;
use docent_gateway::data::model_search::{ModelSearch, ModelSearcher};
use docent_gateway::identity::pseudonyms::for_field;
use docent_gateway::routing::router::RetryPolicy;
use docent_gateway::routing::shard_map::ShardMap;
use docent_gateway::routing::splits::retry_after_splits;
use docent_placement::hash::fingerprint;
use docent_proto::internal::audience::{AudienceCandidate, AudienceScanPage, AudienceScanRequest};
use docent_proto::internal::shard::{BulkSearch, ListRequest, ShardRequest, ShardResponse, unexpected_shard_response};
use docent_runtime::Deadline;
use docent_security::pseudonym::IdKind;
use docent_types::audience::{
    DEFAULT_AUDIENCE_SCAN_MS, DEFAULT_AUDIENCE_SIZE, MAX_AUDIENCE_PAGE_USERS, MAX_AUDIENCE_SCAN_MS, MAX_AUDIENCE_SIZE,
    size_with_replacements,
};
use docent_types::codec::FieldSince36;
use docent_types::listing::{ListPosition, PAGE_BYTES, PageBudget};
use docent_types::query::ScoredItem;
use docent_types::upgrade::Feature;
use docent_types::{Error, ErrorKind, ItemId, Keyspace, Result, SLOTS, UserId};
use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt};
use score_histogram::ScoreHistogram;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// An item's score is measured from the score of the user's item at this rank.
const REFERENCE_RANK: u32 = 50;
/// The number of users that one call to a user shard reads.
const USERS_PER_READ: usize = 128;
/// The memory that is reserved for each user of a response, who is held once decoded and once encoded.
const RESPONSE_BYTES_PER_USER: usize = 1 << 10;

/// The longest cursor: a position with the longest id, and the scores.
const MAX_CURSOR_BYTES: usize = 640 + score_histogram::MAX_CURSOR_BYTES;

/// The progress of a scan, which is also the content of its cursor.
#[derive(Serialize, Deserialize)]
struct AudienceScanState {
    item_fingerprint: u64,
    version: u64,
    position: ListPosition,
    scanned_users: u64,
    scored_users: u64,
    /// The best users' scores in this scan's earlier responses, which a further user has to beat.
    #[serde(with = "FieldSince36::<6>")]
    earlier_scores: ScoreHistogram,
}

impl AudienceScanState {
    fn is_complete(&self) -> bool {
        self.position.slot.0 >= SLOTS
    }

    /// Returns the scores of the earlier responses and of `users`, as far as they matter to an audience of `size`.
    fn scores_with(&self, users: &[ScoredUser], size: u32) -> ScoreHistogram {
        self.earlier_scores.with_scores(users.iter().map(|user| user.score), size_with_replacements(size))
    }
}

/// A stored pseudonym with its [score](AudienceMember::score).
struct ScoredUser {
    user_id: UserId,
    score: f32,
}

/// What the users of one page are scored by.
#[derive(Clone, Copy)]
struct CandidateScoring<'a> {
    item_id: &'a ItemId,
    version: u64,
    /// See [`AudienceScanPage::default_score`].
    default_score: Option<f32>,
    /// The score below which a user is dropped, once enough users have been found.
    min_kept_score: Option<f32>,
}

impl<'a> RecommendHandlers<'a> {
    /// Starts or continues the scan for an item's audience, and returns the best users that this call has read.
    ///
    /// # Errors
    /// `Invalid` for a bad parameter. `NotFound` if the item does not exist or no model is live. `Conflict` if the item
    /// cannot be recommended now, or the scan's model version is no longer loaded. `Overloaded` if too many exports
    /// are running. The error of any shard that the scan needs, after which the same request can be repeated.
    pub fn audience(self, item_id: ItemId, params: AudienceParams) -> BoxFuture<'a, Result<AudienceResponse>> {
        Box::pin(async move {
            let gateway = self.gateway.with_pseudonyms(params.pseudonymous);
            let (audience, _permit) = self
                .gateway
                .admit_export(Operation::Audience, RecommendHandlers::new(&gateway).read_audience(&item_id, params))
                .await?;
            Ok(audience)
        })
    }

    /// Returns those of `named_ids` who are eligible for the item's audience now, in the same order and form.
    ///
    /// # Errors
    /// `Invalid` for a bad id or too many ids. `NotFound` if the item does not exist, and `Conflict` if it cannot be
    /// recommended now. The error of any shard that the check needs.
    pub fn check_audience(self, item_id: ItemId, named_ids: Vec<String>) -> BoxFuture<'a, Result<Vec<String>>> {
        let work = async move {
            if named_ids.len() > MAX_AUDIENCE_PAGE_USERS {
                let message = format!("user_ids has {} entries; at most {MAX_AUDIENCE_PAGE_USERS}", named_ids.len());
                return Err(Error::invalid("user_ids", message));
            }
            let mut ids = self.gateway.id_translator();
            let mut user_ids = Vec::new();
            for (index, named) in named_ids.iter().enumerate() {
                let user_id = ids.identify_user(named);
                user_ids.push(user_id.map_err(|error| for_field(error, &format!("user_ids[{index}]")))?);
            }
            self.check_item_can_be_recommended(&item_id).await?;
            let eligible_ids = retry_after_splits(|| self.eligible_users(&item_id, &user_ids)).await?;
            let checked = named_ids.into_iter().zip(&user_ids).filter(|(_, user_id)| eligible_ids.contains(*user_id));
            Ok(checked.map(|(named, _)| named).collect())
        };
        self.gateway.admit(Operation::CheckAudience, work)
    }

    async fn read_audience(self, item_id: &ItemId, params: AudienceParams) -> Result<AudienceResponse> {
        let size = check_range("n", params.n.unwrap_or(DEFAULT_AUDIENCE_SIZE), MAX_AUDIENCE_SIZE)?;
        let scan_ms = check_range("scan_ms", params.scan_ms.unwrap_or(DEFAULT_AUDIENCE_SCAN_MS), MAX_AUDIENCE_SCAN_MS)?;
        let mut state = self.initial_scan_state(item_id, params.cursor.as_deref())?;
        self.check_item_can_be_recommended(item_id).await?;

        let scan_end = Deadline::after(Duration::from_millis(scan_ms.into()));
        let scan_result = self.scan_users(item_id, size, &mut state, scan_end).await;
        let mut best_users = scan_result.map_err(|error| self.describe_scan_error(error, state.version))?;

        // An item that was taken down during the scan has had no score since, which must not pass for a result.
        self.check_item_can_be_recommended(item_id).await?;
        let user_ids: Vec<UserId> = best_users.iter().map(|user| user.user_id.clone()).collect();
        let response_bytes = user_ids.len() * RESPONSE_BYTES_PER_USER;
        let reservation = self.gateway.memory_budget().reserve(response_bytes, self.gateway.write_deadline()).await?;
        let eligible_ids = retry_after_splits(|| self.eligible_users(item_id, &user_ids)).await?;
        best_users.retain(|user| eligible_ids.contains(&user.user_id));
        if self.gateway.newest_metadata().supports(Feature::BulkSearches) {
            state.earlier_scores = state.scores_with(&best_users, size);
        }
        best_users.truncate(size as usize);

        let mut ids = self.gateway.id_translator();
        let mut users = Vec::with_capacity(best_users.len());
        for ScoredUser { user_id, score } in best_users {
            users.push(AudienceMember { user_id: ids.present(IdKind::User, user_id.as_str())?, score });
        }
        reservation.hold_until_response_is_sent();
        Ok(AudienceResponse {
            users,
            version: state.version,
            progress: f32::from(state.position.slot.0) / f32::from(SLOTS),
            scanned_users: state.scanned_users,
            scored_users: state.scored_users,
            next_cursor: (!state.is_complete()).then(|| self.audience_cursors().encode(&state)),
            warnings: scan_warning(&state).into_iter().collect(),
        })
    }

    fn audience_cursors(self) -> ListCursorCodec {
        ListCursorCodec::new(self.gateway, Operation::Audience).with_max_cursor_bytes(MAX_CURSOR_BYTES)
    }

    fn initial_scan_state(self, item_id: &ItemId, cursor: Option<&str>) -> Result<AudienceScanState> {
        let item_fingerprint = fingerprint(item_id.as_str());
        let Some(cursor) = cursor else {
            return Ok(AudienceScanState {
                item_fingerprint,
                version: self.gateway.live_version()?,
                position: ListPosition::start_of_slot(0),
                scanned_users: 0,
                scored_users: 0,
                earlier_scores: ScoreHistogram::default(),
            });
        };
        let state: AudienceScanState = self.audience_cursors().decode(cursor)?;
        if state.item_fingerprint != item_fingerprint {
            return Err(Error::invalid("cursor", "cursor belongs to the audience of another item"));
        }
        Ok(state)
    }

    async fn check_item_can_be_recommended(self, item_id: &ItemId) -> Result<()> {
        let state = ItemAccess::new(self.gateway).find_item(item_id, self.gateway.write_deadline()).await?;
        let message = if state.is_taken_down {
            "the item is taken down, so it has no audience; restore it first"
        } else if !state.item.is_available(self.gateway.clock().now_ms()) {
            "the item is not available yet or has expired, so it has no audience; change available_from or expires_at"
        } else {
            return Ok(());
        };
        Err(Error::new(ErrorKind::Conflict, message))
    }

    /// Scores users from `state` on, and returns the best. Reads at least one page, so that every call makes progress.
    async fn scan_users(
        self,
        item_id: &ItemId,
        size: u32,
        state: &mut AudienceScanState,
        scan_end: Deadline,
    ) -> Result<Vec<ScoredUser>> {
        let version = state.version;
        let max_kept_users = MAX_AUDIENCE_PAGE_USERS.min(size_with_replacements(size) as usize);
        let mut best_users: Vec<ScoredUser> = Vec::new();
        loop {
            let page = self.read_candidates(item_id, state).await?;
            let min_kept_score = state.scores_with(&best_users, size).score_reached_by(size_with_replacements(size));
            let scoring = CandidateScoring { item_id, version, default_score: page.default_score, min_kept_score };
            let scored: Vec<Option<ScoredUser>> = futures::stream::iter(page.candidates)
                .map(|candidate| self.score_candidate(scoring, candidate))
                .buffer_unordered(self.gateway.settings().audience_concurrency.clamp(1, USERS_PER_READ))
                .try_collect()
                .await?;
            state.position = page.next;
            state.scanned_users += page.scanned_users;
            state.scored_users += scored.iter().flatten().count() as u64;

            let is_kept = |user: &ScoredUser| min_kept_score.is_none_or(|min_score| user.score >= min_score);
            best_users.extend(scored.into_iter().flatten().filter(is_kept));
            best_users.sort_by(|a, b| b.score.total_cmp(&a.score).then_with(|| a.user_id.cmp(&b.user_id)));
            best_users.truncate(max_kept_users);

            // If the audience is larger than a response, any user may belong to it, so none may be dropped.
            let is_response_full =
                size as usize > MAX_AUDIENCE_PAGE_USERS && best_users.len() + USERS_PER_READ > MAX_AUDIENCE_PAGE_USERS;
            if state.is_complete() || is_response_full || scan_end.has_passed() {
                return Ok(best_users);
            }
        }
    }

    async fn read_candidates(self, item_id: &ItemId, state: &AudienceScanState) -> Result<AudienceScanPage> {
        let shard = self.gateway.metadata_view()?.shard_for_slot(Keyspace::Users, state.position.slot)?;
        let budget = PageBudget { entries: USERS_PER_READ, bytes: PAGE_BYTES };
        let request = ShardRequest::ScanAudience(AudienceScanRequest {
            page: ListRequest { shard, from: state.position.clone(), budget },
            item_id: item_id.clone(),
            version: state.version,
        });
        // The deadline of writes is long enough to wait for an election.
        match self
            .gateway
            .router()
            .call_leader(shard, &request, RetryPolicy::Read, self.gateway.write_deadline())
            .await?
        {
            ShardResponse::AudiencePage(page) => Ok(page),
            _ => Err(unexpected_shard_response(shard)),
        }
    }

    /// Returns `None` if the model has no score of the item for this user. The score of a user who will be dropped
    /// may be too high, but not so high that they are kept.
    async fn score_candidate(
        self,
        scoring: CandidateScoring<'_>,
        candidate: AudienceCandidate,
    ) -> Result<Option<ScoredUser>> {
        let CandidateScoring { item_id, version, default_score, min_kept_score } = scoring;
        // Searches of local shards may never wait, and other requests need this thread too.
        tokio::task::yield_now().await;
        let deadline = self.gateway.write_deadline();
        let item_search = ModelSearch {
            version,
            query: &candidate.query,
            excluded: &candidate.hidden,
            limit: 1,
            candidates: Some(std::slice::from_ref(item_id)),
            bulk: Some(BulkSearch::default()),
        };
        let item_hits =
            retry_after_splits(|| ModelSearcher::new(self.gateway).run_model_search(item_search, deadline)).await?;
        let Some(item_hit) = item_hits.first() else { return Ok(None) };

        let sufficient_score = min_kept_score.map(|min_score| disqualifying_reference(item_hit.score, min_score));
        let bulk = Some(BulkSearch { sufficient_score });
        let top_search = ModelSearch { limit: REFERENCE_RANK, candidates: None, bulk, ..item_search };
        let top_hits =
            retry_after_splits(|| ModelSearcher::new(self.gateway).run_model_search(top_search, deadline)).await?;
        let reference_score = reference_score(&top_hits, default_score).unwrap_or(item_hit.score);
        Ok(Some(ScoredUser { user_id: candidate.user_id, score: item_hit.score - reference_score }))
    }

    /// Returns those of `user_ids` who are eligible for the item's audience according to their shards' leaders.
    async fn eligible_users(self, item_id: &ItemId, user_ids: &[UserId]) -> Result<BTreeSet<UserId>> {
        let view = self.gateway.metadata_view()?;
        let mut ids_by_shard: ShardMap<Vec<UserId>> = ShardMap::default();
        for user_id in user_ids {
            ids_by_shard.push(view.user_shard(user_id)?, user_id.clone());
        }

        let mut eligible_ids = BTreeSet::new();
        for (shard, shard_user_ids) in ids_by_shard {
            for chunk in shard_user_ids.chunks(USERS_PER_READ) {
                let request = ShardRequest::CheckAudience { shard, item_id: item_id.clone(), user_ids: chunk.to_vec() };
                match self
                    .gateway
                    .router()
                    .call_leader(shard, &request, RetryPolicy::Read, self.gateway.write_deadline())
                    .await?
                {
                    ShardResponse::EligibleUsers(user_ids) => eligible_ids.extend(user_ids),
                    _ => return Err(unexpected_shard_response(shard)),
                }
            }
        }
        Ok(eligible_ids)
    }

    /// Tells the client whether a failed scan can be continued. Nodes keep the live version and the one before it.
    fn describe_scan_error(self, error: Error, version: u64) -> Error {
        let metadata = self.gateway.newest_metadata();
        let collection = self.gateway.collection_in(&metadata);
        let is_superseded =
            collection.live.is_some_and(|live| live.version != version && live.previous != Some(version));
        if is_superseded || collection.is_unloaded_rollback_target(&metadata, version) {
            let message = format!("model version {version} was unloaded during the scan; start again without a cursor");
            return Error::new(ErrorKind::Conflict, message);
        }
        let message = format!("the scan could not score all users: {}; repeat the same request", error.message);
        Error { message, ..error }
    }
}

/// Returns the score at [`REFERENCE_RANK`]. A shorter list continues with the items that have the model's default
/// score. If the model has none, the list holds every item, and its last score is used.
fn reference_score(top_hits: &[ScoredItem], default_score: Option<f32>) -> Option<f32> {
    let last_score = top_hits.last().map(|hit| hit.score);
    if top_hits.len() < REFERENCE_RANK as usize { default_score.or(last_score) } else { last_score }
}

/// Returns a reference score above which a user's score is less than `min_kept_score`, however it is rounded.
fn disqualifying_reference(item_score: f32, min_kept_score: f32) -> f32 {
    let rounding_margin = 8.0 * f32::EPSILON * (item_score.abs() + min_kept_score.abs());
    item_score - min_kept_score + rounding_margin
}

fn scan_warning(state: &AudienceScanState) -> Option<String> {
    if !state.is_complete() {
        return Some("not all users have been read; continue with next_cursor and merge the lists by score".to_owned());
    }
    if state.scored_users == 0 {
        return Some(format!(
            "model version {} has no score of this item for any eligible user; an item without events needs metadata \
             and a model that learns from it, as that of plain `docent train` does",
            state.version
        ));
    }
    None
}

fn check_range(field: &str, value: u32, max: u32) -> Result<u32> {
    if !(1..=max).contains(&value) {
        return Err(Error::invalid(field, format!("{field} is {value}; it must be from 1 to {max}")));
    }
    Ok(value)
}
