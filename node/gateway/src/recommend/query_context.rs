//! A query's state, from its request to its answer. It reads one catalog, so no list mixes versions of a model or a scenario.

use super::ResponseDetail;
use super::coverage::CoverageTracker;
use super::scan::ExcludedItems;
use super::session::SessionToken;
use super::stage_timer::StageTimer;
use crate::admin::scenarios;
use crate::routing::metadata_view::MetadataView;
use docent_proto::convert::query::DEFAULT_PAGE_SIZE;
use docent_proto::internal::query::EncodedQuery;
use docent_proto::internal::shard::RetrievalSource;
use docent_runtime::{Clock, Deadline};
use docent_steering::cursor::PageCursor;
use docent_steering::filter::ItemFilter;
use docent_steering::grammar::ParseContext;
use docent_steering::rules::CompiledRules;
use docent_types::limits::MAX_RESPONSE_ITEMS;
use docent_types::query::{ItemSource, ModelRef, RecommendRequest, RecommendResponse, RecommendedItem};
use docent_types::rules::BusinessRules;
use docent_types::{Error, ItemId, LogPosition, Result, ShardId, UserId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// An answer in the making.
pub(super) struct QueryContext<'r> {
    pub(super) request: &'r RecommendRequest,
    pub(super) detail: ResponseDetail,
    pub(super) view: MetadataView,
    pub(super) deadline: Deadline,
    pub(super) now_ms: i64,
    /// Their filter includes the request's candidates and leaves out the user's own items.
    pub(super) rules: CompiledRules,
    pub(super) page_size: u32,
    pub(super) cursor: PageCursor,
    /// Rankings to draw from, each once the one before has run out.
    pub(super) channels: Vec<CandidateChannel>,
    pub(super) user: Option<ResolvedUser>,
    /// The items that the user has blocked, sorted. `None` if they could not be read, so that no item may be shown.
    pub(super) blocks: Option<Vec<ItemId>>,
    pub(super) excluded: ExcludedItems,
    /// Allows what the user does not own.
    pub(super) exclude_own_filter: ItemFilter,
    pub(super) coverage: CoverageTracker,
    /// Items of the history that candidates are compared with; empty unless serendipity or onboarding needs them.
    pub(super) history_sample: Vec<ItemId>,
    pub(super) stage_timer: StageTimer,
    /// Candidates that came from back-fill.
    pub(super) backfilled_items: BTreeSet<ItemId>,
    /// No item is left for a next page.
    pub(super) is_exhausted: bool,
    scenario: Option<(String, u64)>,
    session: SessionToken,
    started_at: Duration,
}

/// A source of candidates.
pub(super) struct CandidateChannel {
    pub(super) retrieval_source: RetrievalSource,
    pub(super) item_source: ItemSource,
    pub(super) is_backfill: bool,
}

/// The user of a query, after merges.
pub(super) struct ResolvedUser {
    pub(super) shard: ShardId,
    pub(super) id: UserId,
    pub(super) log_position: LogPosition,
    /// The user is known, and consents to having answers stored.
    pub(super) should_store_recommendations: bool,
    /// Items that step back, with their impressions.
    pub(super) fatigued_items: BTreeMap<ItemId, u32>,
}

impl<'r> QueryContext<'r> {
    pub(super) fn new(
        request: &'r RecommendRequest,
        detail: ResponseDetail,
        view: MetadataView,
        deadline: Deadline,
        clock: &dyn Clock,
    ) -> Result<QueryContext<'r>> {
        let (started, now_ms) = (clock.monotonic(), clock.now_ms());
        docent_types::context::validate(&request.context)?;
        let stored =
            request.scenario.as_ref().map(|name| scenarios::find_scenario(&view.cluster_metadata, name)).transpose()?;
        // Whole seconds, so that shards can reuse a filter that names `now`.
        let context = ParseContext {
            attribute_types: &view.cluster_metadata.schema.attributes.items,
            now_ms: now_ms - now_ms % 1_000,
        };
        let mut rules = CompiledRules::new(
            &request.rules,
            stored.map_or(&BusinessRules::default(), |stored| &stored.rules),
            context,
        )?;
        if let Some(candidates) = &request.candidates {
            if candidates.len() > MAX_RESPONSE_ITEMS as usize {
                let message = format!("candidates has {} entries; at most {MAX_RESPONSE_ITEMS}", candidates.len());
                return Err(Error::invalid("candidates", message));
            }
            rules.scan_filter = rules.scan_filter.with_additional_filter(ItemFilter::from_item_ids(candidates));
            rules.n = request.rules.n.or(Some(BTreeSet::from_iter(candidates).len() as u32));
            rules.include_seen.get_or_insert(true);
        }
        let revision = stored.map_or(0, |stored| stored.revision);
        let mut cursor = request.cursor.as_deref().map(PageCursor::parse).transpose()?.unwrap_or_default();
        if std::mem::replace(&mut cursor.scenario_revision, revision) != revision && request.cursor.is_some() {
            rules.warnings.push("the scenario has changed since the previous page".to_owned());
        }
        let session = SessionToken::parse(request.session.as_deref())?;
        if session.is_foreign(&view) {
            let warning =
                "the session is of another cluster, or from before a restore; go on with this answer's session";
            rules.warnings.push(warning.to_owned());
        }
        Ok(QueryContext {
            request,
            detail,
            deadline,
            now_ms,
            page_size: rules.n.unwrap_or(DEFAULT_PAGE_SIZE),
            rules,
            cursor,
            channels: Vec::new(),
            user: None,
            blocks: Some(Vec::new()),
            excluded: ExcludedItems::default(),
            exclude_own_filter: ItemFilter::default(),
            coverage: CoverageTracker::default(),
            history_sample: Vec::new(),
            stage_timer: StageTimer::new(started),
            backfilled_items: BTreeSet::new(),
            is_exhausted: false,
            scenario: request.scenario.clone().map(|name| (name, revision)),
            session: session.reset_if_foreign(&view),
            started_at: started,
            view,
        })
    }

    pub(super) fn warn(&mut self, warning: impl Into<String>) {
        self.rules.warnings.push(warning.into());
    }

    /// Passes a query on, and warns of the keys of the context that are not in it.
    pub(super) fn warn_about_ignored_context(
        &mut self,
        query: Option<EncodedQuery>,
        ignored: &[String],
    ) -> Option<EncodedQuery> {
        for key in ignored.iter().filter(|_| query.is_some()) {
            self.warn(format!("context.{key} had no effect: the model has learned nothing about this value"));
        }
        query
    }

    pub(super) fn is_blocked(&self, id: &ItemId) -> bool {
        self.blocks.as_ref().is_none_or(|blocks| blocks.binary_search(id).is_ok())
    }

    pub(super) fn into_response(
        mut self,
        items: Vec<RecommendedItem>,
        next: PageCursor,
        id: String,
        clock: &dyn Clock,
    ) -> RecommendResponse {
        let cursor = next.to_token().filter(|_| !self.is_exhausted);
        if cursor.is_none() && !self.is_exhausted {
            self.warn("the list is too long for another page; narrow it with a filter");
        }
        let mut warnings = self.rules.warnings;
        warnings.extend(
            self.coverage
                .absent_attributes
                .iter()
                .map(|name| format!("no item has the attribute {name}; is it misspelt?")),
        );
        let type_warnings = self.rules.comparisons.iter().filter_map(|comparison| {
            let kinds = self.coverage.value_kinds.get(&comparison.attribute)?;
            comparison.warning(*kinds)
        });
        warnings.extend(type_warnings.collect::<BTreeSet<String>>());
        for (operand, cap) in &self.rules.caps {
            if !items.is_empty() && items.iter().flat_map(|one| &one.item).all(|item| operand.values(item).is_empty()) {
                warnings.push(format!("no item of this page has a value for the cap by {}", cap.by));
            }
        }
        RecommendResponse {
            recommendation_id: id,
            backfilled: items.iter().filter(|item| self.backfilled_items.contains(&item.item_id)).count() as u32,
            items,
            model: ModelRef { version: self.view.model_version() },
            coverage: self.coverage.finish(),
            session: self
                .session
                .advance(self.user.map(|user| user.log_position), self.view.activation_epoch())
                .encode(),
            took_ms: clock.monotonic().saturating_sub(self.started_at).as_secs_f32() * 1_000.0,
            profile: self.stage_timer.stages,
            scenario: self.scenario,
            cursor,
            warnings,
        }
    }
}
