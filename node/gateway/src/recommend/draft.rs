//! A query's state, from its request to its answer. It reads one catalog, so no list mixes versions of a model or a scenario.

use super::Detail;
use super::coverage::Tally;
use super::profile::Profile;
use super::scan::Excluded;
use super::session::Session;
use crate::catalog::CatalogView;
use crate::scenarios;
use docent_proto::convert::query::ANSWER_ITEMS_DEFAULT;
use docent_proto::internal::query::Query;
use docent_proto::internal::shard::Wanted;
use docent_runtime::{Clock, Deadline};
use docent_steering::cursor::Cursor;
use docent_steering::filter::Filter;
use docent_steering::grammar::Context;
use docent_steering::rules::Rules;
use docent_types::limits::ANSWER_ITEMS_MAX;
use docent_types::query::{Answer, ModelRef, Recommend, RecommendedItem, Source};
use docent_types::steering::Steering;
use docent_types::{Error, ItemId, Position, Result, ShardId, UserId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// An answer in the making.
pub(super) struct Draft<'r> {
    pub(super) request: &'r Recommend,
    pub(super) detail: Detail,
    pub(super) view: CatalogView,
    pub(super) deadline: Deadline,
    pub(super) now_ms: i64,
    /// Their filter includes the request's candidates and leaves out the user's own items.
    pub(super) rules: Rules,
    pub(super) n: u32,
    pub(super) cursor: Cursor,
    /// Rankings to draw from, each once the one before has run out.
    pub(super) channels: Vec<Channel>,
    pub(super) user: Option<Person>,
    /// The items that the user has blocked, sorted. `None` if they could not be read, so that no item may be shown.
    pub(super) blocks: Option<Vec<ItemId>>,
    pub(super) excluded: Excluded,
    /// Allows what the user does not own.
    pub(super) not_own: Filter,
    pub(super) tally: Tally,
    /// Items of the history that candidates are compared with; empty unless serendipity or onboarding needs them.
    pub(super) familiar: Vec<ItemId>,
    pub(super) profile: Profile,
    /// Candidates that came from back-fill.
    pub(super) backfill: BTreeSet<ItemId>,
    /// No item is left for a next page.
    pub(super) is_exhausted: bool,
    scenario: Option<(String, u64)>,
    session: Session,
    started: Duration,
}

/// A source of candidates.
pub(super) struct Channel {
    pub(super) wanted: Wanted,
    pub(super) source: Source,
    pub(super) is_backfill: bool,
}

/// The user of a query, after merges.
pub(super) struct Person {
    pub(super) shard: ShardId,
    pub(super) id: UserId,
    pub(super) position: Position,
    /// The user is known, and consents to having answers stored.
    pub(super) is_recorded: bool,
    /// Items that step back, with their impressions.
    pub(super) fatigued: BTreeMap<ItemId, u32>,
}

impl<'r> Draft<'r> {
    pub(super) fn new(
        request: &'r Recommend,
        detail: Detail,
        view: CatalogView,
        deadline: Deadline,
        clock: &dyn Clock,
    ) -> Result<Draft<'r>> {
        let (started, now_ms) = (clock.monotonic(), clock.now_ms());
        docent_types::context::validate(&request.context)?;
        let stored = request.scenario.as_ref().map(|name| scenarios::find(&view.catalog, name)).transpose()?;
        // Whole seconds, so that shards can reuse a filter that names `now`.
        let context = Context { declared: &view.catalog.schema.attributes.items, now_ms: now_ms - now_ms % 1_000 };
        let mut rules =
            Rules::new(&request.steering, stored.map_or(&Steering::default(), |stored| &stored.steering), context)?;
        if let Some(candidates) = &request.candidates {
            if candidates.len() > ANSWER_ITEMS_MAX as usize {
                let message = format!("candidates has {} entries; at most {ANSWER_ITEMS_MAX}", candidates.len());
                return Err(Error::invalid("candidates", message));
            }
            rules.selection = rules.selection.narrowed(Filter::among(candidates));
            rules.n = request.steering.n.or(Some(BTreeSet::from_iter(candidates).len() as u32));
            rules.include_seen.get_or_insert(true);
        }
        let revision = stored.map_or(0, |stored| stored.revision);
        let mut cursor = request.cursor.as_deref().map(Cursor::parse).transpose()?.unwrap_or_default();
        if std::mem::replace(&mut cursor.revision, revision) != revision && request.cursor.is_some() {
            rules.warnings.push("the scenario has changed since the previous page".to_owned());
        }
        let session = Session::parse(request.session.as_deref())?;
        if session.is_foreign(&view) {
            let warning =
                "the session is of another cluster, or from before a restore; go on with this answer's session";
            rules.warnings.push(warning.to_owned());
        }
        Ok(Draft {
            request,
            detail,
            deadline,
            now_ms,
            n: rules.n.unwrap_or(ANSWER_ITEMS_DEFAULT),
            rules,
            cursor,
            channels: Vec::new(),
            user: None,
            blocks: Some(Vec::new()),
            excluded: Excluded::default(),
            not_own: Filter::default(),
            tally: Tally::default(),
            familiar: Vec::new(),
            profile: Profile::new(started),
            backfill: BTreeSet::new(),
            is_exhausted: false,
            scenario: request.scenario.clone().map(|name| (name, revision)),
            session: session.in_cluster(&view),
            started,
            view,
        })
    }

    pub(super) fn warn(&mut self, warning: impl Into<String>) {
        self.rules.warnings.push(warning.into());
    }

    /// Passes a query on, and warns of the keys of the context that are not in it.
    pub(super) fn situated(&mut self, query: Option<Query>, ignored: &[String]) -> Option<Query> {
        for key in ignored.iter().filter(|_| query.is_some()) {
            self.warn(format!("context.{key} had no effect: the model has learned nothing about this value"));
        }
        query
    }

    pub(super) fn is_blocked(&self, id: &ItemId) -> bool {
        self.blocks.as_ref().is_none_or(|blocks| blocks.binary_search(id).is_ok())
    }

    pub(super) fn finish(mut self, items: Vec<RecommendedItem>, next: Cursor, id: String, clock: &dyn Clock) -> Answer {
        let cursor = next.token().filter(|_| !self.is_exhausted);
        if cursor.is_none() && !self.is_exhausted {
            self.warn("the list is too long for another page; narrow it with a filter");
        }
        let mut warnings = self.rules.warnings;
        warnings
            .extend(self.tally.absent.iter().map(|name| format!("no item has the attribute {name}; is it misspelt?")));
        let type_warnings = self.rules.comparisons.iter().filter_map(|comparison| {
            let kinds = self.tally.value_kinds.get(&comparison.attribute)?;
            comparison.warning(*kinds)
        });
        warnings.extend(type_warnings.collect::<BTreeSet<String>>());
        for (operand, cap) in &self.rules.caps {
            if !items.is_empty() && items.iter().flat_map(|one| &one.item).all(|item| operand.values(item).is_empty()) {
                warnings.push(format!("no item of this page has a value for the cap by {}", cap.by));
            }
        }
        Answer {
            recommendation_id: id,
            backfilled: items.iter().filter(|item| self.backfill.contains(&item.item_id)).count() as u32,
            items,
            model: ModelRef { version: self.view.version() },
            coverage: self.tally.finish(),
            session: self.session.after(self.user.map(|user| user.position), self.view.epoch()).token(),
            took_ms: clock.monotonic().saturating_sub(self.started).as_secs_f32() * 1_000.0,
            profile: self.profile.stages,
            scenario: self.scenario,
            cursor,
            warnings,
        }
    }
}
