//! Stage: reads the user's consent, blocks, seen items and model query from the leader of the user's shard.
//!
//! If the leader is unreachable, consent is unknown, so nothing personal is used and the coverage says so. Blocks must
//! hold even then, and are read from a quorum of replicas.

use crate::backend::PipelineBackend;
use crate::context::QueryContext;
use crate::report::QueryReport;
use crate::stages::public_basket;
use docent_proto::internal::fingerprints::Fingerprints;
use docent_proto::internal::query::EncodedQuery;
use docent_proto::internal::shard::{ShardRequest, ShardResponse, UserState, unexpected_shard_response};
use docent_rules::filter::{ItemFilter, Predicate};
use docent_types::experiment::{EarlierOutcome, EnrollmentStatus};
use docent_types::merge::{MAX_REDIRECTS, too_many_redirects};
use docent_types::query::{BasketEvent, QuerySubject, RecommendRequest};
use docent_types::user::Consent;
use docent_types::variant_fit::WeightedPurchase;
use docent_types::{ItemId, LogPosition, Result, ShardId, SlotRange, UserId};
use std::collections::BTreeMap;

/// The maximum number of history items that re-rankers compare candidates with. Each costs the read of one model row.
pub(crate) const MAX_HISTORY_SAMPLE: usize = 24;
/// The most liked or disliked items that onboarding skips even though their events do not hide them.
const MAX_ONBOARDING_INTERACTIONS: u32 = 1_000;

/// What all later stages know about the user. A request without a user also has a `UserContext`.
#[derive(Clone)]
pub(crate) struct UserContext {
    /// The model version that serves the request, or 0 if no model is live.
    pub(crate) model_version: u64,
    /// `None` if the request has no user, or if the user's state could not be read.
    pub(crate) resolved: Option<ResolvedUser>,
    /// The items that the user has blocked, sorted. `None` if they could not be read, in which case no item may be
    /// shown.
    pub(crate) blocks: Option<Vec<ItemId>>,
    /// Rejects the user's own items. Empty unless the request has a user and `exclude_own` applies.
    pub(crate) exclude_own_filter: ItemFilter,
}

/// The user of a request, after following merges.
#[derive(Clone)]
pub(crate) struct ResolvedUser {
    pub(crate) shard: ShardId,
    pub(crate) id: UserId,
    /// The log position at which the user's state was read.
    pub(crate) log_position: LogPosition,
    /// True if the user's shard has a record of the user.
    pub(crate) is_known: bool,
    /// True if the id is an alias that the caller may not follow.
    pub(crate) is_alias: bool,
    pub(crate) consent: Consent,
    /// The items that were shown too often without a positive event, each with its number of visits.
    pub(crate) fatigued_items: BTreeMap<ItemId, u32>,
    /// The items that the user has bought and that are no longer hidden, if the model version limits them.
    pub(crate) earlier_purchases: Option<Fingerprints>,
    /// The attributes that the business rules name and that the user has.
    pub(crate) attributes: BTreeMap<String, String>,

    /// The user's standing in the request's experiment.
    pub(crate) enrollment: EnrollmentStatus,
    /// What to store with the enrollment of an eligible user.
    pub(crate) earlier_outcome: EarlierOutcome,
}

/// The part of a user's state from which the next stage builds the query.
#[derive(Default)]
pub(crate) struct UserHistory {
    /// True if a model may rank the list: one is live, and the user, if any, consents and was read in full.
    pub(crate) can_personalize: bool,
    /// The model's query for the user, or `None` if the model knows nothing about the user.
    pub(crate) model_query: Option<EncodedQuery>,
    /// What the user did with the items that they were shown, for the click model.
    pub(crate) exposure: Option<EncodedQuery>,
    /// The keys of the request's context about whose values the model has learned nothing.
    pub(crate) ignored_context_keys: Vec<String>,
    /// The seen items to exclude, by ranges of item slots.
    pub(crate) seen: Vec<(SlotRange, Fingerprints)>,
    /// An evenly spaced sample of the user's interactions: `true` for a like, `false` for a dislike. Empty unless a
    /// re-ranker needs them.
    pub(crate) interactions: Vec<(ItemId, bool)>,
    /// The purchases by which variants are chosen.
    pub(crate) weighted_purchases: Vec<WeightedPurchase>,
}

/// The output of this stage.
pub(crate) struct LoadedUser {
    pub(crate) context: UserContext,
    pub(crate) history: UserHistory,
}

impl UserContext {
    pub(crate) fn are_blocks_known(&self) -> bool {
        self.blocks.is_some()
    }

    /// Returns the request's pending events, unless they would not count if they were sent to be stored.
    pub(crate) fn usable_pending_events<'r>(&self, request: &'r RecommendRequest) -> &'r [BasketEvent] {
        let has_consent = self.resolved.as_ref().is_some_and(|user| user.consent.collect && user.consent.recommend);
        if has_consent { &request.pending_events } else { &[] }
    }

    /// Returns true if the user has blocked the item, or if the blocks are unknown.
    pub(crate) fn is_blocked(&self, item_id: &ItemId) -> bool {
        self.blocks.as_ref().is_none_or(|blocks| blocks.binary_search(item_id).is_ok())
    }

    /// Returns the number of visits in which a fatigued item was shown, or `None` if the item is not fatigued.
    pub(crate) fn fatigue_visit_count(&self, item_id: &ItemId) -> Option<u32> {
        self.resolved.as_ref()?.fatigued_items.get(item_id).copied()
    }
}

/// Loads the request's user. Calls no shard if the request has none.
pub(crate) async fn load_user(
    context: &QueryContext<'_, impl PipelineBackend>,
    report: &mut QueryReport,
) -> Result<LoadedUser> {
    let Some(user_id) = context.request.user_id() else { return Ok(anonymous_user(context)) };

    let mut route = route_user(context, user_id.clone())?;
    let state = read_state_following_merges(context, &mut route).await;
    let UserRoute { shard, user_id: resolved_id } = route;
    let model_version = context.model_version();
    let exclude_own_filter = exclude_own_filter(context, user_id, &resolved_id);

    let state = match state {
        Ok(state) => state,
        Err(error) => {
            tracing::debug!(%shard, %error, "could not read the user's state; the response is not personalized");
            report.coverage.record_missing_user_state(shard);
            let blocks = read_blocks_without_leader(context, user_id, report).await;
            let user = UserContext { model_version, resolved: None, blocks, exclude_own_filter };
            return Ok(LoadedUser { context: user, history: UserHistory::default() });
        }
    };
    if state.has_fold_in_failed {
        // Only the model query is missing. The seen and blocked items are known, and still apply.
        report.coverage.record_missing_user_state(shard);
    }

    let resolved = ResolvedUser {
        shard,
        id: resolved_id,
        log_position: state.position,
        is_known: state.is_known,
        is_alias: state.merged_into.is_some(),
        consent: state.consent,
        fatigued_items: state.fatigued,
        earlier_purchases: state.earlier_purchases,
        attributes: state.attributes,
        enrollment: state.enrollment,
        earlier_outcome: state.earlier_outcome,
    };
    let should_exclude_seen = state.consent.recommend && context.rules.options.include_seen != Some(true);
    let history = UserHistory {
        can_personalize: state.consent.recommend && !state.has_fold_in_failed && model_version != 0,
        model_query: state.query,
        exposure: state.exposure,
        ignored_context_keys: state.ignored_context_keys,
        seen: if should_exclude_seen { state.hidden } else { Vec::new() },
        interactions: state.history_sample,
        weighted_purchases: state.weighted_purchases,
    };
    let user = UserContext { model_version, resolved: Some(resolved), blocks: Some(state.blocks), exclude_own_filter };
    Ok(LoadedUser { context: user, history })
}

fn anonymous_user(context: &QueryContext<'_, impl PipelineBackend>) -> LoadedUser {
    let model_version = context.model_version();
    let user = UserContext {
        model_version,
        resolved: None,
        blocks: Some(Vec::new()),
        exclude_own_filter: ItemFilter::default(),
    };
    LoadedUser { context: user, history: UserHistory { can_personalize: model_version != 0, ..UserHistory::default() } }
}

/// A user id with the shard that stores it.
struct UserRoute {
    shard: ShardId,
    user_id: UserId,
}

fn route_user(context: &QueryContext<'_, impl PipelineBackend>, user_id: UserId) -> Result<UserRoute> {
    Ok(UserRoute { shard: context.backend.user_shard(&user_id)?, user_id })
}

/// Reads a user's state. If the user was merged into an account, moves `route` there and reads the account, or
/// returns the state of an unknown user to a caller who may not follow merges.
async fn read_state_following_merges(
    context: &QueryContext<'_, impl PipelineBackend>,
    route: &mut UserRoute,
) -> Result<UserState> {
    let mut pending_events = context.pending_signals();
    if context.backend.is_browser() && !pending_events.is_empty() {
        Box::pin(public_basket::retain_public_events(context, &mut pending_events)).await?;
    }
    let deadline = context.partial_deadline(50);
    for _ in 0..MAX_REDIRECTS {
        let request = ShardRequest::UserState {
            shard: route.shard,
            user_id: route.user_id.clone(),
            max_history_sample: required_interaction_count(context),
            attribute_names: context.rules.user_attribute_names().into_iter().map(str::to_owned).collect(),
            version: context.model_version(),
            schema_revision: context.schema().revision,
            context: context.request.context.clone(),
            at_ms: context.at_ms(),
            user_vector: context.user_vector(),
            pending_events: pending_events.clone(),
            experiment: context.assignment.map(|assignment| assignment.experiment.id),
        };
        let response = context.backend.read_from_leader(route.shard, &request, deadline).await?;
        let ShardResponse::UserState(state) = response else { return Err(unexpected_shard_response(route.shard)) };
        match &state.merged_into {
            Some(account_id) if context.backend.follows_merges() => *route = route_user(context, account_id.clone())?,
            Some(_) => {
                return Ok(UserState {
                    is_known: false,
                    consent: Consent::default(),
                    blocks: Vec::new(),
                    attributes: BTreeMap::new(),
                    ..state
                });
            }
            None => return Ok(state),
        }
    }
    Err(too_many_redirects())
}

/// Returns the number of interactions to request from the user's shard.
fn required_interaction_count(context: &QueryContext<'_, impl PipelineBackend>) -> u32 {
    match context.request.subject {
        QuerySubject::Onboarding(_) => MAX_ONBOARDING_INTERACTIONS,
        QuerySubject::User(_) | QuerySubject::BuyAgain(..) if context.needs_history_sample() => {
            MAX_HISTORY_SAMPLE as u32
        }
        _ => 0,
    }
}

/// Builds the filter that rejects items whose owner attribute names the user, by either the requested or the merged id.
fn exclude_own_filter(
    context: &QueryContext<'_, impl PipelineBackend>,
    requested_id: &UserId,
    resolved_id: &UserId,
) -> ItemFilter {
    let Some(owner_attribute) = &context.rules.owner_attribute else { return ItemFilter::default() };
    let is_owner = Predicate::TextIn([requested_id.to_string(), resolved_id.to_string()].into());
    !ItemFilter::new(owner_attribute.clone(), is_owner)
}

/// Returns the user's blocks in sorted order, or `None` with a warning if too few replicas respond.
async fn read_blocks_without_leader(
    context: &QueryContext<'_, impl PipelineBackend>,
    user_id: &UserId,
    report: &mut QueryReport,
) -> Option<Vec<ItemId>> {
    match context.backend.read_blocks_from_quorum(user_id, context.partial_deadline(60)).await {
        Ok(blocks) => Some(blocks.into_iter().collect()),
        Err(error) => {
            let cause = error.message;
            report.warn(format!("the list is empty because the user's blocks could not be read: {cause}; try again"));
            None
        }
    }
}
