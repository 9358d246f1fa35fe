//! The immutable context of a request: everything that is known before the first shard is called.

use crate::backend::PipelineBackend;
use crate::cursor_token;
use crate::list_choice::{ListChoice, choose_list, requested_category};
use crate::rerankers::{self, RerankOptions, RerankRequirements};
use crate::session::SessionToken;
use crate::stages::assign::{ArmAssignment, PageModel};
use docent_proto::convert::query::DEFAULT_PAGE_SIZE;
use docent_proto::internal::shard::ReasonOptions;
use docent_rules::cursor::PageCursor;
use docent_rules::filter::ItemFilter;
use docent_rules::grammar::ParseContext;
use docent_rules::rules::CompiledRules;
use docent_runtime::Deadline;
use docent_types::anonymity::SimilarityEvidence;
use docent_types::experiment::ExperimentState;
use docent_types::history_list::HistoryList;
use docent_types::item::Item;
use docent_types::limits::{MAX_REQUEST_TIME_AHEAD_MS, MAX_RESPONSE_ITEMS};
use docent_types::list_kind::{FallbackReason, ListKind};
use docent_types::product::product_id;
use docent_types::query::{EventSignal, QuerySubject, RecommendRequest};
use docent_types::rules::{BusinessRules, Scenario};
use docent_types::schema::Schema;
use docent_types::upgrade::Feature;
use docent_types::user_vector::UserVector;
use docent_types::{Error, ErrorKind, Result};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::time::Duration;

/// A smaller `at` is before 1974, and was probably meant in seconds.
const MIN_PLAUSIBLE_TIME_MS: i64 = 100_000_000_000;
/// The number of further history items that are read for each row, because some may not be named or fail their test.
const SPARE_REASONS: u32 = 3;

/// The amount of data that a response includes for each item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResponseDetail {
    /// Ids and scores, for exports. Experiments, fatigue and the recommendation store do not apply.
    IdsOnly,
    /// Like `IdsOnly`, with item metadata and a recommendation id whose clicks count in the results.
    DetailedExport,
    /// Ids, scores and item metadata.
    Full,
}

/// What can differ between the contexts of one request.
struct ListVariant<'a> {
    assignment: Option<ArmAssignment<'a>>,
    fallback_reason: Option<FallbackReason>,
    is_preview: bool,
}

/// A validated request with its compiled business rules. Every stage reads it, and none changes it.
pub struct QueryContext<'a, B> {
    pub(crate) backend: &'a B,
    /// The request as the client sent it.
    pub(crate) sent_request: &'a RecommendRequest,
    /// The request for the kind of list that is served, which a scenario may have chosen.
    pub(crate) request: Cow<'a, RecommendRequest>,
    pub(crate) list: ListChoice,
    pub(crate) detail: ResponseDetail,
    pub(crate) deadline: Deadline,
    /// The monotonic time at which the context was created.
    pub(crate) started_at: Duration,
    /// The wall-clock time of the request, in milliseconds since 1970.
    pub(crate) now_ms: i64,
    /// The name and revision of the scenario that applies: the arm's, or else the request's.
    pub(crate) scenario: Option<(&'a str, u64)>,
    /// The user's arm, if the request takes part in an experiment.
    pub(crate) assignment: Option<ArmAssignment<'a>>,
    /// The request's rules merged with the scenario's. The filter also limits a list to the request's `candidates`.
    /// To apply a rule, use `PreparedQuery::rules`, in which references and conditions are resolved.
    pub(crate) rules: CompiledRules,
    pub(crate) page_size: u32,
    /// The items and cap counts of earlier pages.
    pub(crate) cursor: PageCursor,
    pub(crate) session: SessionToken,
    /// What the enabled re-rankers need, or `None` if the page is simply the top of the ranking.
    pub(crate) rerank_requirements: Option<RerankRequirements>,
    /// The model version of a preview, or of the page that the request is a row of.
    fixed_version: Option<u64>,
    pub(crate) is_preview: bool,
}

impl<'a, B: PipelineBackend> QueryContext<'a, B> {
    /// Validates a request and compiles its business rules. Calls no shard.
    ///
    /// # Errors
    /// `Invalid`, naming the field; `NotFound` for an unknown scenario.
    pub fn new(
        backend: &'a B,
        request: &'a RecommendRequest,
        detail: ResponseDetail,
        deadline: Deadline,
    ) -> Result<QueryContext<'a, B>> {
        let experiment = experiment_for_request(backend, request).filter(|_| detail == ResponseDetail::Full);
        let assignment = experiment
            .zip(request.user_id())
            .map(|(experiment, user_id)| ArmAssignment { experiment, arm: backend.hashed_arm(experiment, user_id) });
        let variant = ListVariant { assignment, fallback_reason: None, is_preview: false };
        let mut context = QueryContext::for_variant(backend, request, detail, deadline, variant)?;
        if let (Some(experiment), None) = (experiment, assignment) {
            let name = &experiment.definition.name;
            context
                .rules
                .warnings
                .push(format!("the list is not part of experiment {name}; send user_id or session_id"));
        }
        Ok(context)
    }

    /// Returns the context of the same request for another arm, or for none.
    pub(crate) fn with_assignment(&self, assignment: Option<ArmAssignment<'a>>) -> Result<QueryContext<'a, B>> {
        self.rebuild(assignment, None)
    }

    /// Returns the context of the same request for its scenario's fallback.
    pub(crate) fn with_fallback(&self, reason: FallbackReason) -> Result<QueryContext<'a, B>> {
        self.rebuild(self.assignment, Some(reason))
    }

    /// Returns the context of a changed request for the same user, rules and kind of list.
    pub(crate) fn with_request(&self, request: RecommendRequest) -> Result<QueryContext<'a, B>> {
        let context = self.rebuild(self.assignment, self.cursor.fallback_reason)?;
        Ok(QueryContext { request: Cow::Owned(request), ..context })
    }

    /// Returns the context of the same request for a page of another size.
    pub(crate) fn with_page_size(&self, page_size: u32) -> Result<QueryContext<'a, B>> {
        Ok(QueryContext { page_size, ..self.with_request(RecommendRequest::clone(&self.request))? })
    }

    fn rebuild(
        &self,
        assignment: Option<ArmAssignment<'a>>,
        fallback_reason: Option<FallbackReason>,
    ) -> Result<QueryContext<'a, B>> {
        let variant = ListVariant { assignment, fallback_reason, is_preview: self.is_preview };
        let context = QueryContext::for_variant(self.backend, self.sent_request, self.detail, self.deadline, variant)?;
        Ok(QueryContext { started_at: self.started_at, fixed_version: self.fixed_version, ..context })
    }

    fn for_variant(
        backend: &'a B,
        request: &'a RecommendRequest,
        detail: ResponseDetail,
        deadline: Deadline,
        variant: ListVariant<'a>,
    ) -> Result<QueryContext<'a, B>> {
        let ListVariant { assignment, fallback_reason, is_preview } = variant;
        let started_at = backend.clock().monotonic();
        let now_ms = backend.clock().now_ms();
        let metadata = backend.metadata();
        let collection = backend.collection();

        docent_types::context::validate(&request.context)?;
        let scenario_names = scenario_names(request, assignment);
        let scenarios = scenario_names.iter().map(|name| backend.find_scenario(name)).collect::<Result<Vec<_>>>()?;
        let scenario = scenario_names.first().zip(scenarios.first()).map(|(name, scenario)| (*name, scenario.revision));
        let has_scenario_store = scenarios.iter().any(|scenario| scenario.rules.store.is_some());
        if has_scenario_store && request.rules.store.is_some() && backend.is_browser() {
            let error = Error::new(ErrorKind::PermissionDenied, "a browser may not replace the store of its scenario");
            return Err(error.with_field_prefix("store"));
        }
        let mut rules = compile_rules(request, &scenarios, &collection.schema, now_ms)?;
        if assignment.is_some()
            && let Some(name) = &request.scenario
        {
            rules.options.inherit_list(&backend.find_scenario(name)?.rules);
        }
        // Only a preview may choose the date, or a page could see a promotion before it begins.
        rules.retain_rules_at(if is_preview { request.at_ms.unwrap_or(now_ms) } else { now_ms });
        request.validate_pending_events()?;
        check_values_request(request)?;
        if let Some(scores) = &request.candidate_scores {
            // The score at which two items change places gives the ratio of their factors, and so of private values.
            if rules.formula.is_some() && backend.is_browser() {
                let message = "a browser may not send candidate_scores to a scenario with a boost formula; send them \
                               from your backend, or use a scenario without one";
                return Err(Error::new(ErrorKind::PermissionDenied, message).with_field_prefix("candidate_scores"));
            }
            validate_candidate_scores(request, scores)?;
        } else if request.rules.personalization.is_some() {
            rules.warnings.push("personalization has no effect without candidate_scores".to_owned());
        }
        if collection.is_copy() {
            rules.reject_stored_pseudonyms()?;
        }
        rules.replace_user_ids(&collection.schema.attributes.items, |named| {
            backend.authorize_named_owner(named)?;
            backend.pseudonymize_owner(named)
        })?;

        let scenario_revision = scenario.map_or(0, |(_, revision)| revision);
        let mut cursor = match &request.cursor {
            Some(token) => cursor_token::decode(backend, token, &mut rules.warnings)?,
            None => PageCursor::default(),
        };
        if request.cursor.is_some() && cursor.scenario_revision != scenario_revision {
            rules.warnings.push("the scenario has changed since the previous page".to_owned());
        }
        cursor.scenario_revision = scenario_revision;
        cursor.at_ms = request.at_ms.or(cursor.at_ms);
        if let Some(at_ms) = cursor.at_ms {
            validate_request_time(at_ms, now_ms)?;
            if at_ms < MIN_PLAUSIBLE_TIME_MS {
                rules.warnings.push("at is before 1974; is it in seconds instead of milliseconds?".to_owned());
            }
        }

        let session = SessionToken::parse(request.session.as_deref())?;
        if session.is_foreign(metadata, collection.id) {
            let warning = if metadata.collections.has_only_default() {
                "the session token is from another cluster or from before a restore; use the token in this response"
            } else {
                "the session token is from another collection or cluster; use the token in this response"
            };
            rules.warnings.push(warning.to_owned());
        }

        let fallback_reason = fallback_reason.or(cursor.fallback_reason);
        let (served_request, mut list) = apply_scenario_list(backend, request, detail, fallback_reason, &mut rules);
        // The rows of values are filled one by one, and an empty one is no reason for another kind of list.
        list.can_fall_back &= request.values.is_none();
        if let Some(feature) = required_feature(&served_request) {
            metadata.require_format(feature.format(), "this kind of list")?;
        }
        cursor.fallback_reason = list.used_fallback.map(|used| used.reason);

        let is_onboarding = matches!(request.subject, QuerySubject::Onboarding(_));
        let rerank_requirements =
            rerankers::combined_requirements(RerankOptions { rules: &rules.options, is_onboarding });
        Ok(QueryContext {
            backend,
            sent_request: request,
            request: served_request,
            list,
            detail,
            deadline,
            started_at,
            now_ms,
            scenario,
            assignment,
            page_size: rules.options.n.unwrap_or(DEFAULT_PAGE_SIZE),
            rules,
            cursor,
            session: session.reset_if_foreign(metadata, collection.id),
            rerank_requirements,
            fixed_version: None,
            is_preview,
        })
    }

    /// Makes the request a preview: model `version` serves it whoever the user is, it takes no part in experiments, and
    /// its list is not stored. Version 0 stands for no model.
    ///
    /// # Errors
    /// Those of [`QueryContext::new`].
    pub fn into_preview(mut self, version: u64) -> Result<QueryContext<'a, B>> {
        self.fixed_version = Some(version);
        self.is_preview = true;
        self.with_assignment(None)
    }

    /// Makes the request a row of a page, all of whose rows use one model version.
    ///
    /// # Errors
    /// Those of [`QueryContext::new`].
    pub fn on_page(mut self, page: PageModel) -> Result<QueryContext<'a, B>> {
        if let Some(ArmAssignment { experiment, .. }) = self.assignment {
            if experiment.id == page.experiment {
                return Ok(self);
            }
            if experiment.definition.varies_model() {
                self = self.with_assignment(None)?;
                self.rules.warnings.push(format!(
                    "the row is not part of experiment {}, because an earlier row's experiment chooses the model",
                    experiment.definition.name
                ));
            }
        }
        Ok(QueryContext { fixed_version: Some(page.version), ..self })
    }

    /// Returns the model version that serves the request, or 0 if there is none.
    pub(crate) fn model_version(&self) -> u64 {
        let of_arm = self.assignment.and_then(ArmAssignment::model_version);
        let live = self.backend.collection().live.map(|live| live.version);
        self.fixed_version.or(of_arm).or(live).unwrap_or(0)
    }

    /// Returns the request's vector if it fits the version. One that does not is no error, because a rollback or an
    /// experiment changes the version without the client.
    pub(crate) fn user_vector(&self) -> Option<UserVector> {
        let vector = self.request.user_vector.as_ref()?;
        let set = self.backend.collection().vector_set_of_version(self.model_version())?;
        (vector.len() == usize::from(set.dim)).then(|| vector.clone())
    }

    /// Returns the pending events for the user's shard.
    pub(crate) fn pending_signals(&self) -> Vec<EventSignal> {
        let signals = crate::basket::signals(&self.request.pending_events, self.schema(), self.request_time_ms());
        signals.map(|signal| signal.to_event_signal(self.schema())).collect()
    }

    /// Returns the number of items that the response may have.
    pub fn page_size(&self) -> u32 {
        let in_rows = self.request.values.as_ref().map_or(0, |values| values.max_item_count(self.page_size));
        self.page_size.max(in_rows)
    }

    /// Returns the time that the request or its cursor states, in milliseconds since 1970. Only scores, the
    /// events of a basket and the date of a stored list may depend on it, because a client could otherwise see items
    /// that are not available.
    pub(crate) fn at_ms(&self) -> Option<i64> {
        self.cursor.at_ms
    }

    /// Returns the stated time, or else the present. A basket's events end at it, and a formula's ages count up to it.
    pub(crate) fn request_time_ms(&self) -> i64 {
        self.at_ms().unwrap_or(self.now_ms)
    }

    /// Returns the revision of the request's scenario, if it names one.
    pub fn scenario_revision(&self) -> Option<u64> {
        self.scenario.map(|(_, revision)| revision)
    }

    /// Returns true if candidates must be hydrated. A plain export needs their metadata only to enforce caps.
    pub(crate) fn needs_metadata(&self) -> bool {
        self.detail != ResponseDetail::IdsOnly || self.rules.may_have_caps()
    }

    /// Returns a deadline for one step that allows it `percent` of the remaining time. The rest is kept for later
    /// steps, so that one slow shard degrades the response and does not fail it.
    pub(crate) fn partial_deadline(&self, percent: u32) -> Deadline {
        self.deadline.at_most(self.deadline.remaining() * percent / 100)
    }

    /// Returns what model `version` may use for the caller's similar items and reasons.
    pub(crate) fn similarity_evidence(&self, version: u64) -> SimilarityEvidence {
        match self.backend.collection().similarity_evidence(version) {
            SimilarityEvidence::All if self.backend.needs_public_anonymity() => {
                SimilarityEvidence::SharedPairsAndContent
            }
            evidence => evidence,
        }
    }

    /// Returns which reasons model `version` is to give for each item.
    pub(crate) fn reason_options(&self, version: u64) -> ReasonOptions {
        let evidence = self.similarity_evidence(version);
        ReasonOptions { max_per_item: self.backend.reasons_per_item().saturating_add(SPARE_REASONS), evidence }
    }

    pub(crate) fn schema(&self) -> &Schema {
        &self.backend.collection().schema
    }

    /// Returns true if an item or its product is [ancillary](docent_types::ancillary).
    pub(crate) fn is_ancillary(&self, item: &Item) -> bool {
        let collection = self.backend.collection();
        let version = self.model_version();
        let ids = collection.ancillary_ids(version);
        let product =
            collection.served_product_attribute(Some(version)).and_then(|attribute| product_id(item, attribute));
        ids.contains(&item.item_id) || product.is_some_and(|product| ids.contains(&product))
    }

    /// Returns the number of items on earlier pages.
    pub(crate) fn page_offset(&self) -> usize {
        self.cursor.delivered().len()
    }

    pub(crate) fn is_onboarding(&self) -> bool {
        matches!(self.request.subject, QuerySubject::Onboarding(_))
    }

    /// Returns true if the list has the user's own items in the order of their events.
    pub(crate) fn lists_own_history(&self) -> bool {
        matches!(&self.request.subject, QuerySubject::History(history) if history.list != HistoryList::Liked)
    }

    pub(crate) fn rerank_options(&self) -> RerankOptions<'_> {
        RerankOptions { rules: &self.rules.options, is_onboarding: self.is_onboarding() }
    }

    /// Returns true if the response counts as a recommendation, so that fatigue applies and it may be stored. An export
    /// is shown to no user, and the items of onboarding are questions.
    pub(crate) fn is_recommendation(&self) -> bool {
        self.detail == ResponseDetail::Full && !self.is_onboarding()
    }

    /// Returns true if a re-ranker compares candidates with the user's history.
    pub(crate) fn needs_history_sample(&self) -> bool {
        self.rerank_requirements.is_some_and(|requirements| requirements.needs_history)
    }

    /// Returns true if a re-ranker chooses at random.
    pub(crate) fn is_randomized(&self) -> bool {
        self.rerank_requirements.is_some_and(|requirements| requirements.is_randomized)
    }
}

/// Returns the running experiment that covers a request. The items of onboarding are questions, so none covers them.
pub(crate) fn experiment_for_request<'a>(
    backend: &'a impl PipelineBackend,
    request: &RecommendRequest,
) -> Option<&'a ExperimentState> {
    if matches!(request.subject, QuerySubject::Onboarding(_)) {
        return None;
    }
    backend.collection().experiment_for_scenario(request.scenario.as_deref())
}

/// Returns the names of the scenarios that apply, in order of precedence.
///
/// An arm's scenario replaces the one to which its experiment is limited. An experiment on all requests ignores
/// their scenarios, so it must keep their filters.
pub(crate) fn scenario_names<'a>(request: &'a RecommendRequest, assignment: Option<ArmAssignment<'a>>) -> Vec<&'a str> {
    let of_arm = assignment.and_then(|assignment| assignment.settings().scenario.as_deref());
    let is_limited = assignment.is_some_and(|assignment| assignment.experiment.definition.scenario.is_some());
    let is_replaced = is_limited && of_arm.is_some();
    let mut names: Vec<&str> = of_arm.into_iter().chain(request.scenario.as_deref().filter(|_| !is_replaced)).collect();
    names.dedup();
    names
}

/// Returns the request for the kind of list that the scenario chooses, or `sent` if it chooses none.
fn apply_scenario_list<'a>(
    backend: &impl PipelineBackend,
    sent: &'a RecommendRequest,
    detail: ResponseDetail,
    fallback_reason: Option<FallbackReason>,
    rules: &mut CompiledRules,
) -> (Cow<'a, RecommendRequest>, ListChoice) {
    if rules.options.list.is_none() && rules.options.fallback.is_none() {
        return (Cow::Borrowed(sent), ListChoice::default());
    }
    if detail != ResponseDetail::Full || sent.subject.kind().is_none() || sent.candidate_scores.is_some() {
        let warning = "the scenario's list and fallback have no effect on exports, onboarding and candidate_scores";
        rules.warnings.push(warning.to_owned());
        return (Cow::Borrowed(sent), ListChoice::default());
    }

    let schema = &backend.collection().schema;
    let (mut request, choice) = choose_list(sent, &rules.options, fallback_reason, schema, &mut rules.warnings);
    if let (Some(category), None) = (requested_category(sent), requested_category(&request)) {
        rules.scan_filter = rules.scan_filter.with_additional_filter(ItemFilter::from_category(category));
    }
    // The request was authorized for its own kind, whose reasons may not have named the user's stored history.
    if request.explain
        && let Err(error) = backend.authorize_reasons(&request)
    {
        request.explain = false;
        rules.warnings.push(format!("the scenario's list has no reasons: {}", error.message));
    }
    (Cow::Owned(request), choice)
}

/// Returns what all shards must support for a request.
fn required_feature(request: &RecommendRequest) -> Option<Feature> {
    if request.values.is_some() || matches!(request.subject, QuerySubject::Text(_)) {
        return Some(Feature::ContentLists);
    }
    request.subject.kind().and_then(ListKind::required_feature)
}

fn check_values_request(request: &RecommendRequest) -> Result<()> {
    if request.values.is_some() && request.cursor.is_some() {
        return Err(Error::invalid("cursor", "a list of values has one page; raise n to get more"));
    }
    Ok(())
}

fn validate_candidate_scores(request: &RecommendRequest, scores: &[f64]) -> Result<()> {
    let field = "candidate_scores";
    if !matches!(request.subject, QuerySubject::User(_) | QuerySubject::Basket(..)) {
        return Err(Error::invalid(field, "candidate_scores is for recommendations, not for other kinds of list"));
    }
    let Some(candidate_count) = request.candidates.as_ref().map(Vec::len) else {
        return Err(Error::invalid(field, "candidate_scores needs candidates"));
    };
    if scores.len() != candidate_count {
        let lengths = format!("candidates has length {candidate_count}, but candidate_scores {}", scores.len());
        return Err(Error::invalid(field, format!("{lengths}; send one score for each candidate")));
    }
    match scores.iter().position(|score| !score.is_finite()) {
        Some(index) => Err(Error::invalid(field, format!("candidate_scores[{index}] must be a finite number"))),
        None => Ok(()),
    }
}

fn validate_request_time(at_ms: i64, now_ms: i64) -> Result<()> {
    if at_ms < 0 {
        return Err(Error::invalid("at", "at is before 1970"));
    }
    if at_ms > now_ms + MAX_REQUEST_TIME_AHEAD_MS {
        return Err(Error::invalid("at", "at is more than 366 days in the future; is it in milliseconds?"));
    }
    Ok(())
}

/// Merges the request's business rules with its scenario's, and turns a list of `candidates` into a filter.
fn compile_rules(
    request: &RecommendRequest,
    scenarios: &[&Scenario],
    schema: &Schema,
    now_ms: i64,
) -> Result<CompiledRules> {
    // A scenario may serve several kinds of lists, so its window is no error.
    if request.rules.window.is_some() && !matches!(request.subject, QuerySubject::Popular(_)) {
        return Err(Error::invalid("window", "window is for popular and trending items"));
    }
    // `now` is rounded to whole seconds, so that shards can reuse the cached result of a filter that names it.
    let parse_context = ParseContext { attribute_types: &schema.attributes.items, now_ms: now_ms - now_ms % 1_000 };
    let mut scenario_rules: Vec<&BusinessRules> = scenarios.iter().map(|scenario| &scenario.rules).collect();
    if let Some(draft) = request.draft_scenario.as_deref() {
        // A draft has not been through the checks of saving, which are stricter than those of serving.
        CompiledRules::new(draft, &BusinessRules::default(), parse_context)
            .and_then(|compiled| compiled.check_owner_attribute(&schema.attributes.items))
            .map_err(|error| error.with_field_prefix("draft"))?;
        scenario_rules.push(draft);
    }
    let mut rules = CompiledRules::with_scenarios(&request.rules, &scenario_rules, parse_context)?;
    if let Err(error) = rules.check_owner_attribute(&schema.attributes.items) {
        if request.rules.exclude_own.is_some() {
            return Err(error);
        }
        // A change of the schema must not break the lists of a scenario.
        rules.warnings.push(format!("the scenario's {}", error.message));
    }

    if let Some(candidates) = &request.candidates {
        if candidates.len() > MAX_RESPONSE_ITEMS as usize {
            let message =
                format!("candidates has {} entries; at most {MAX_RESPONSE_ITEMS} are allowed", candidates.len());
            return Err(Error::invalid("candidates", message));
        }
        rules.scan_filter = rules.scan_filter.with_additional_filter(ItemFilter::from_item_ids(candidates));
        // By default the client gets all of its candidates back in ranked order, even those that the user has seen.
        let distinct_count = BTreeSet::from_iter(candidates).len() as u32;
        rules.options.n = Some(request.rules.n.unwrap_or(distinct_count));
        rules.options.include_seen.get_or_insert(true);
        // The client chose these items, for example as search results, and may display any part of them.
        rules.options.shown.get_or_insert(false);
    }
    Ok(rules)
}
