//! Converts recommendation requests and their responses.

use super::rules::{list_kind_to_proto, non_empty, rules_from_proto};
use super::{absent_if_empty, parse_item_ids};
use crate::v1;
use docent_types::experiment::ExperimentRef;
use docent_types::id::user_or_visitor;
use docent_types::list_kind::{ListKind, SubjectFields};
use docent_types::query::{
    BasketEvent, Coverage, Degradation, ExplainVerdict, FeatureContribution, ItemExplanation, ItemSource, ModelRef,
    PopularityScope, QuerySubject, RecommendRequest, RecommendResponse, RecommendationReason, RecommendedItem,
    RowsRequest,
};
use docent_types::reason::MainReason;
use docent_types::schema::attribute::parse_time_ms;
use docent_types::value_list::{RecommendedValue, ValuesRequest};
use docent_types::{Error, ErrorKind, ItemId, NodeId, Result, UserId, limits};

/// The number of items in a response if neither the request nor its scenario sets `n`.
pub const DEFAULT_PAGE_SIZE: u32 = 10;

/// Checks the category to which a list of popular items is limited.
pub fn validate_category(category: String) -> Result<String> {
    docent_types::item::validate_category("category", &category)?;
    Ok(category)
}

/// Parses the `at` of a query string or a command line into milliseconds since 1970.
pub fn parse_request_time(text: &str) -> Result<i64> {
    parse_time_ms(text).ok_or_else(|| {
        Error::invalid("at", "at must be an RFC 3339 time, such as 2026-01-31T18:00:00Z, or milliseconds since 1970")
    })
}

/// Checks the excluded ids of a query.
pub fn parse_exclude_ids(ids: Vec<String>) -> Result<Vec<ItemId>> {
    if ids.len() > limits::MAX_EXCLUDED_ITEMS {
        return Err(Error::invalid(
            "exclude_ids",
            format!("{} excluded ids; at most {}", ids.len(), limits::MAX_EXCLUDED_ITEMS),
        ));
    }
    parse_item_ids("exclude_ids", ids)
}

/// Returns the error for a reserved field that is set.
pub fn reserved_field_error(field: &str) -> Error {
    Error {
        field: Some(field.to_owned()),
        ..Error::new(ErrorKind::Unsupported, format!("{field} is reserved and not implemented yet; leave it out"))
    }
}

/// Sets the `list` of a request that was sent to the gRPC method for that list.
///
/// # Errors
/// `Invalid` if the request names another list.
pub fn with_list(request: v1::RecommendRequest, list: &str) -> Result<v1::RecommendRequest> {
    if !request.list.is_empty() && request.list != list {
        return Err(Error::invalid("list", format!("this method returns the list {list}; leave the field empty")));
    }
    Ok(v1::RecommendRequest { list: list.to_owned(), ..request })
}

/// Parses a list of item ids, where an empty list means that the field is not set.
fn parse_optional_item_ids(field: &str, ids: Vec<String>) -> Result<Option<Vec<ItemId>>> {
    non_empty(ids).map(|ids| parse_item_ids(field, ids)).transpose()
}

/// Parses a user id, where the empty string means that the field is not set.
fn parse_optional_user_id(user_id: String) -> Result<Option<UserId>> {
    absent_if_empty(user_id).map(UserId::new).transpose()
}

/// Returns the user whom a request names by `user_id` or else by `session_id`. An empty string counts as unset.
fn parse_user_or_visitor(user_id: String, session_id: String) -> Result<Option<UserId>> {
    user_or_visitor(absent_if_empty(user_id), absent_if_empty(session_id).as_deref())?.map(UserId::new).transpose()
}

/// Checks a category, where the empty string means that the field is not set.
fn parse_optional_category(category: String) -> Result<Option<String>> {
    absent_if_empty(category).map(validate_category).transpose()
}

/// Converts the events of a basket. An error names the index of the event.
fn basket_events_from_proto(field: &str, events: Vec<v1::BasketEvent>) -> Result<Vec<BasketEvent>> {
    let mut basket = Vec::with_capacity(events.len());
    for (i, event) in events.into_iter().enumerate() {
        let v1::BasketEvent { item_id, r#type, value, timestamp_ms } = event;
        let item_id = ItemId::new(item_id).map_err(|error| error.with_field_prefix(&format!("{field}[{i}]")))?;
        basket.push(BasketEvent { item_id, event_type: absent_if_empty(r#type), value, timestamp_ms });
    }
    Ok(basket)
}

fn values_from_proto(v1::ValuesRequest { by, related_to, items_per_value }: v1::ValuesRequest) -> ValuesRequest {
    ValuesRequest { by, related_to: absent_if_empty(related_to), items_per_value }
}

fn value_to_proto(RecommendedValue { value, score, item_ids }: RecommendedValue) -> v1::RecommendedValue {
    v1::RecommendedValue { value, score, item_ids: item_ids.into_iter().map(Into::into).collect() }
}

impl TryFrom<v1::RecommendRequest> for RecommendRequest {
    type Error = Error;

    /// Checks every field, and rejects reserved ones as unsupported.
    fn try_from(request: v1::RecommendRequest) -> Result<RecommendRequest> {
        if request.min_coverage.is_some() {
            return Err(reserved_field_error("min_coverage"));
        }

        let page_item_id = absent_if_empty(request.item_id).map(ItemId::new).transpose()?;
        let subject_fields = SubjectFields {
            list: if request.list.is_empty() { ListKind::default() } else { request.list.parse()? },
            has_scenario: !request.scenario.is_empty(),
            events: non_empty(basket_events_from_proto("events", request.events)?),
            user_id: parse_user_or_visitor(request.user_id, request.session_id)?,
            item_id: page_item_id.clone(),
            item_ids: parse_optional_item_ids("item_ids", request.item_ids)?,
            user_vector: non_empty(request.user_vector).map(Into::into),
            event_types: non_empty(request.event_types),
            category: parse_optional_category(request.category)?,
            text: absent_if_empty(request.text),
            values: request.values.map(values_from_proto),
        };
        let RecommendRequest { subject, values, viewer, user_vector, .. } = subject_fields.into_request()?;
        Ok(RecommendRequest {
            subject,
            values,
            viewer,
            pending_events: basket_events_from_proto("pending_events", request.pending_events)?,
            page_item_id,
            product_stand_ins: Vec::new(),
            used_source_ids: Vec::new(),
            user_vector,
            at_ms: request.at_ms,
            scenario: absent_if_empty(request.scenario),
            draft_scenario: None,
            rules: rules_from_proto(request.n, request.filter, request.ranking_options)?,
            context: request.context.into_iter().collect(),
            candidates: parse_optional_item_ids("candidates", request.candidates)?,
            candidate_scores: non_empty(request.candidate_scores),
            cursor: absent_if_empty(request.cursor),
            exclude_ids: parse_exclude_ids(request.exclude_ids)?,
            explain: request.explain,
            features: request.features,
            profile: request.profile,
            deadline_ms: request.deadline_ms,
            session: absent_if_empty(request.session),
        })
    }
}

impl TryFrom<v1::RecommendRowsRequest> for RowsRequest {
    type Error = Error;

    /// Fails only for an invalid `user_id`. An invalid row becomes that row's error.
    fn try_from(request: v1::RecommendRowsRequest) -> Result<RowsRequest> {
        let user_id = parse_user_or_visitor(request.user_id.clone(), request.session_id.clone())?;
        let mut rows = Vec::with_capacity(request.rows.len());
        for mut row in request.rows {
            if row.user_id.is_empty() {
                row.user_id.clone_from(&request.user_id);
            }
            if row.session_id.is_empty() {
                row.session_id.clone_from(&request.session_id);
            }
            rows.push(RecommendRequest::try_from(row));
        }
        Ok(RowsRequest {
            user_id,
            rows,
            at_ms: request.at_ms,
            context: request.context.into_iter().collect(),
            session: absent_if_empty(request.session),
            deadline_ms: request.deadline_ms,
        })
    }
}

impl TryFrom<v1::SimilarRequest> for RecommendRequest {
    type Error = Error;

    fn try_from(request: v1::SimilarRequest) -> Result<RecommendRequest> {
        Ok(RecommendRequest {
            scenario: absent_if_empty(request.scenario),
            rules: rules_from_proto(request.n, request.filter, request.ranking_options)?,
            cursor: absent_if_empty(request.cursor),
            exclude_ids: parse_exclude_ids(request.exclude_ids)?,
            deadline_ms: request.deadline_ms,
            explain: request.explain,
            viewer: parse_user_or_visitor(request.user_id, request.session_id)?,
            ..RecommendRequest::new(QuerySubject::Similar(ItemId::new(request.item_id)?))
        })
    }
}

impl TryFrom<v1::PopularRequest> for RecommendRequest {
    type Error = Error;

    fn try_from(request: v1::PopularRequest) -> Result<RecommendRequest> {
        let mut rules = rules_from_proto(request.n, request.filter, request.ranking_options)?;
        if request.window_days > 0 {
            if rules.window.is_some() {
                return Err(Error::invalid("window", "set either window_days or ranking_options.window, not both"));
            }
            rules.window = Some(format!("{}d", request.window_days));
            rules.validate()?;
        }
        let category = parse_optional_category(request.category)?;
        Ok(RecommendRequest {
            scenario: absent_if_empty(request.scenario),
            rules,
            cursor: absent_if_empty(request.cursor),
            exclude_ids: parse_exclude_ids(request.exclude_ids)?,
            deadline_ms: request.deadline_ms,
            explain: request.explain,
            viewer: parse_user_or_visitor(request.user_id, request.session_id)?,
            ..RecommendRequest::new(QuerySubject::Popular(PopularityScope { category, is_trending: false }))
        })
    }
}

impl TryFrom<v1::TrendingRequest> for RecommendRequest {
    type Error = Error;

    fn try_from(request: v1::TrendingRequest) -> Result<RecommendRequest> {
        let category = parse_optional_category(request.category)?;
        Ok(RecommendRequest {
            scenario: absent_if_empty(request.scenario),
            rules: rules_from_proto(request.n, request.filter, request.ranking_options)?,
            cursor: absent_if_empty(request.cursor),
            exclude_ids: parse_exclude_ids(request.exclude_ids)?,
            deadline_ms: request.deadline_ms,
            explain: request.explain,
            viewer: parse_user_or_visitor(request.user_id, request.session_id)?,
            ..RecommendRequest::new(QuerySubject::Popular(PopularityScope { category, is_trending: true }))
        })
    }
}

impl TryFrom<v1::OnboardingRequest> for RecommendRequest {
    type Error = Error;

    fn try_from(request: v1::OnboardingRequest) -> Result<RecommendRequest> {
        Ok(RecommendRequest {
            scenario: absent_if_empty(request.scenario),
            rules: rules_from_proto(request.n, request.filter, request.ranking_options)?,
            cursor: absent_if_empty(request.cursor),
            exclude_ids: parse_exclude_ids(request.exclude_ids)?,
            deadline_ms: request.deadline_ms,
            explain: request.explain,
            ..RecommendRequest::new(QuerySubject::Onboarding(parse_optional_user_id(request.user_id)?))
        })
    }
}

/// Returns the name of an item's source in the API.
fn source_name(source: ItemSource) -> &'static str {
    match source {
        ItemSource::Model => "model",
        ItemSource::Popular => "popular",
        ItemSource::Similar => "similar",
        ItemSource::BoughtTogether => "bought_together",
        ItemSource::History => "history",
        ItemSource::Pinned => "pinned",
        ItemSource::Explored => "explored",
        ItemSource::Trial => "trial",
        ItemSource::Search => "search",
        ItemSource::Latest => "latest",
    }
}

impl From<RecommendedItem> for v1::RecommendedItem {
    fn from(item: RecommendedItem) -> v1::RecommendedItem {
        v1::RecommendedItem {
            id: item.item_id.into(),
            score: item.score,
            probability: item.probability,
            progress: item.progress,
            source: source_name(item.source).to_owned(),
            reasons: item.reasons.into_iter().map(Into::into).collect(),
            main_reason: item.main_reason.map(|reason| (*reason).into()),
            features: item.features.into_iter().map(feature_to_proto).collect(),
            formula_factor: item.formula_factor,
            item: item.item.map(Into::into),
        }
    }
}

impl From<MainReason> for v1::MainReason {
    fn from(reason: MainReason) -> v1::MainReason {
        v1::MainReason {
            kind: reason.kind.name().to_owned(),
            text: reason.text,
            item_ids: reason.item_ids.into_iter().map(Into::into).collect(),
            attribute: reason.attribute.unwrap_or_default(),
            value: reason.value.unwrap_or_default(),
        }
    }
}

impl From<RecommendationReason> for v1::Reason {
    fn from(reason: RecommendationReason) -> v1::Reason {
        let RecommendationReason { item_id, title, contribution } = reason;
        v1::Reason { item_id: item_id.into(), title: title.unwrap_or_default(), contribution }
    }
}

impl From<ModelRef> for v1::ModelRef {
    fn from(model: ModelRef) -> v1::ModelRef {
        v1::ModelRef { version: model.version, arm: String::new() }
    }
}

impl From<Degradation> for v1::Degradation {
    fn from(degradation: Degradation) -> v1::Degradation {
        let (kind, shard, node) = match degradation {
            Degradation::MissingShard { shard } => ("missing_shard", shard, NodeId(0)),
            Degradation::UserState { shard } => ("user_state", shard, NodeId(0)),
            Degradation::StaleItems { shard, node } => ("stale_items", shard, node),
            Degradation::IncompleteCounts { shard, node } => ("incomplete_counts", shard, node),
        };
        v1::Degradation { kind: kind.to_owned(), shard: shard.to_string(), node: node.0 }
    }
}

impl TryFrom<v1::Degradation> for Degradation {
    type Error = Error;

    /// Rejects names that this binary does not know.
    fn try_from(degradation: v1::Degradation) -> Result<Degradation> {
        let shard = super::parse_shard_id(&degradation.shard)?;
        match degradation.kind.as_str() {
            "missing_shard" => Ok(Degradation::MissingShard { shard }),
            "user_state" => Ok(Degradation::UserState { shard }),
            "stale_items" => Ok(Degradation::StaleItems { shard, node: NodeId(degradation.node) }),
            "incomplete_counts" => Ok(Degradation::IncompleteCounts { shard, node: NodeId(degradation.node) }),
            other => Err(Error::invalid("kind", format!("unknown degradation {other:?}"))),
        }
    }
}

impl From<Coverage> for v1::Coverage {
    fn from(coverage: Coverage) -> v1::Coverage {
        v1::Coverage {
            asked: coverage.asked,
            answered: coverage.answered,
            items: coverage.items,
            degraded: coverage.degraded.into_iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<v1::Coverage> for Coverage {
    type Error = Error;

    /// Checks the degradations' names.
    fn try_from(coverage: v1::Coverage) -> Result<Coverage> {
        Ok(Coverage {
            asked: coverage.asked,
            answered: coverage.answered,
            items: coverage.items,
            degraded: coverage.degraded.into_iter().map(TryInto::try_into).collect::<Result<_>>()?,
        })
    }
}

impl From<ExperimentRef> for v1::ExperimentRef {
    fn from(ExperimentRef { name, arm }: ExperimentRef) -> v1::ExperimentRef {
        v1::ExperimentRef { name, arm }
    }
}

impl From<RecommendResponse> for v1::RecommendResponse {
    fn from(response: RecommendResponse) -> v1::RecommendResponse {
        v1::RecommendResponse {
            recommendation_id: response.recommendation_id,
            items: response.items.into_iter().map(Into::into).collect(),
            values: response.values.into_iter().map(value_to_proto).collect(),
            source_item: response.source_item.and_then(|source| source.item).map(Into::into),
            model: Some(response.model.into()),
            coverage: Some(response.coverage.into()),
            session: response.session,
            took_ms: response.took_ms,
            profile: response
                .profile
                .into_iter()
                .map(|(stage, ms)| v1::StageTime { stage: stage.into(), ms })
                .collect(),
            cursor: response.cursor.unwrap_or_default(),
            scenario: response.scenario.map(|(name, revision)| v1::ScenarioRef { name, revision }),
            list: list_kind_to_proto(response.list),
            fallback: response.fallback.map(|used| v1::UsedFallback {
                list: used.list.name().to_owned(),
                reason: used.reason.name().to_owned(),
            }),
            experiment: response.experiment.map(Into::into),
            backfilled: response.backfilled,
            warnings: response.warnings,
        }
    }
}

impl From<Result<RecommendResponse>> for v1::RecommendResult {
    fn from(result: Result<RecommendResponse>) -> v1::RecommendResult {
        match result {
            Ok(response) => v1::RecommendResult { answer: Some(response.into()), error: None },
            Err(error) => v1::RecommendResult { answer: None, error: Some(error.into()) },
        }
    }
}

/// Returns the name of a verdict in the API.
fn verdict_name(verdict: ExplainVerdict) -> &'static str {
    match verdict {
        ExplainVerdict::Recommended => "recommended",
        ExplainVerdict::TakenDown => "taken_down",
        ExplainVerdict::Unavailable => "unavailable",
        ExplainVerdict::Blocked => "blocked",
        ExplainVerdict::Excluded => "excluded",
        ExplainVerdict::Seen => "seen",
        ExplainVerdict::Own => "own",
        ExplainVerdict::Filtered => "filtered",
        ExplainVerdict::Fatigued => "fatigued",
        ExplainVerdict::Capped => "capped",
        ExplainVerdict::Outranked => "outranked",
        ExplainVerdict::Unscored => "unscored",
    }
}

fn feature_to_proto(feature: FeatureContribution) -> v1::Feature {
    let FeatureContribution { name, value, contribution } = feature;
    v1::Feature { name, value, contribution }
}

impl From<ItemExplanation> for v1::Explanation {
    fn from(explanation: ItemExplanation) -> v1::Explanation {
        let ItemExplanation { verdict, message, clause, rank, scored, features, model, coverage } = explanation;
        v1::Explanation {
            verdict: verdict_name(verdict).to_owned(),
            message,
            clause,
            rank,
            scored: scored.map(Into::into),
            features: features.into_iter().map(feature_to_proto).collect(),
            model: Some(model.into()),
            coverage: Some(coverage.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::{Keyspace, ShardId};

    fn request() -> v1::RecommendRequest {
        v1::RecommendRequest { user_id: "u".into(), ..Default::default() }
    }

    #[test]
    fn n_of_zero_is_unset_and_other_values_are_validated() {
        assert_eq!(RecommendRequest::try_from(request()).unwrap().rules.n, None);
        assert_eq!(
            RecommendRequest::try_from(v1::RecommendRequest { n: 1_000, ..request() }).unwrap().rules.n,
            Some(1_000)
        );
        let error = RecommendRequest::try_from(v1::RecommendRequest { n: 1_001, ..request() }).unwrap_err();
        assert_eq!(error.field.as_deref(), Some("n"));
    }

    #[test]
    fn a_reserved_field_is_rejected_as_unsupported_and_named() {
        let error =
            RecommendRequest::try_from(v1::RecommendRequest { min_coverage: Some(1.0), ..request() }).unwrap_err();
        assert_eq!((error.kind, error.field.as_deref()), (ErrorKind::Unsupported, Some("min_coverage")));
    }

    #[test]
    fn coverage_round_trips_through_its_message() {
        let shard = ShardId::in_default_collection(Keyspace::Items, 2);
        let coverage = Coverage {
            asked: 4,
            answered: 3,
            items: 99,
            degraded: vec![
                Degradation::MissingShard { shard },
                Degradation::UserState { shard: ShardId::in_default_collection(Keyspace::Users, 1) },
                Degradation::StaleItems { shard, node: NodeId(5) },
                Degradation::IncompleteCounts { shard, node: NodeId(6) },
            ],
        };
        assert_eq!(Coverage::try_from(v1::Coverage::from(coverage.clone())).unwrap(), coverage);
    }
}
