//! A round under the dials, or of onboarding: reads the data that `docent_steering::variety` chooses by.

use super::draft::Draft;
use super::fill::ids;
use super::{hydrate, share};
use crate::gateway::Gateway;
use crate::memory::Held;
use crate::route::scatter::Question;
use docent_proto::internal::shard::{Read, Request, Response, What};
use docent_runtime::threads::aside;
use docent_steering::page::{Page, Progress};
use docent_steering::space::Space;
use docent_steering::variety::{Chooser, Dials, Goal};
use docent_types::query::{BasketEvent, RecommendedItem, Subject};
use docent_types::{ItemId, Result, ShardId};
use std::collections::{BTreeMap, BTreeSet};

/// Items of a history that candidates are compared with. Each costs a row.
const FAMILIAR_MAX: usize = 24;
/// Opinions that onboarding leaves out even if their events do not hide the item.
const ANSWERED_MAX: u32 = 1_000;
/// Choosing from a larger pool takes long enough for other queries to notice.
const FEW: usize = 128;

impl Draft<'_> {
    /// `None` for a plain list.
    pub(super) fn goal(&self) -> Option<Goal> {
        match (&self.request.subject, self.rules.dials) {
            (Subject::Onboarding(_), dials) => Some(Goal::Onboarding { exploration: dials.exploration }),
            (_, dials) => (dials != Dials::default()).then_some(Goal::Variety(dials)),
        }
    }

    /// The number of opinions to ask the user's shard for.
    pub(super) fn opinions_wanted(&self) -> u32 {
        match self.request.subject {
            Subject::Onboarding(_) => ANSWERED_MAX,
            Subject::User(_) if self.rules.dials.serendipity > 0.0 => FAMILIAR_MAX as u32,
            _ => 0,
        }
    }

    /// Takes a basket's newest likes as the familiar items.
    pub(super) fn note_basket(&mut self, events: &[BasketEvent]) {
        if self.rules.dials.serendipity > 0.0 {
            let schema = &self.view.catalog.schema;
            let is_like = |event: &&BasketEvent| {
                event.event_type.as_ref().is_none_or(|name| schema.word(name, event.value) > 0.0)
            };
            self.familiar =
                events.iter().rev().filter(is_like).take(FAMILIAR_MAX).map(|event| event.item_id.clone()).collect();
        }
    }

    /// Items outside the pool that candidates are compared with.
    fn references<'a>(&'a self, page: &'a Page) -> impl Iterator<Item = &'a ItemId> {
        self.familiar.iter().chain(self.rules.pins.iter().map(|pin| &pin.item_id)).chain(ids(page.items()))
    }

    fn warn_once(&mut self, warning: &str) {
        if !self.rules.warnings.iter().any(|known| known == warning) {
            self.warn(warning);
        }
    }
}

impl Gateway {
    /// Takes a user's likes as the familiar items. Onboarding takes dislikes too, and asks about neither again.
    pub(super) fn note_opinions(&self, draft: &mut Draft<'_>, opinions: Vec<(ItemId, bool)>) -> Result<()> {
        let is_onboarding = matches!(draft.request.subject, Subject::Onboarding(_));
        if is_onboarding {
            draft.excluded.add(&draft.view, &self.tenant(), opinions.iter().map(|(id, _)| id.clone()))?;
        }
        let familiar = opinions.into_iter().filter(|(_, is_like)| *is_like || is_onboarding);
        draft.familiar = familiar.take(FAMILIAR_MAX).map(|(id, _)| id).collect();
        Ok(())
    }

    /// Fills positions from a pool. Also returns the items that their metadata ruled out, and the room of that metadata.
    pub(super) async fn vary(
        &self,
        draft: &mut Draft<'_>,
        goal: Goal,
        page: &mut Page,
        mut pool: Vec<RecommendedItem>,
    ) -> Result<(Progress, Vec<ItemId>, Option<Held>)> {
        let is_onboarding = matches!(goal, Goal::Onboarding { .. });
        let has_penalty = draft.rules.dials.diversity > 0.0 || draft.rules.dials.serendipity > 0.0;
        if is_onboarding && has_penalty {
            draft.warn_once("diversity and serendipity have no effect on onboarding");
        }
        let compares = (is_onboarding || has_penalty) && !pool.is_empty();
        let mut space = if compares { self.space(draft, page, &pool).await? } else { Space::default() };
        let lacks_rows = compares && !ids(&pool).any(|id| space.has(id));
        if !lacks_rows && draft.rules.caps.is_empty() {
            // Only the chosen need metadata, unless it rules one of them out.
            let mut trial = page.clone();
            let progress = self.choose(draft, goal, &mut trial, &pool, &space);
            let mut chosen = trial.items()[page.items().len()..].to_vec();
            let (dropped, room) = self.hydrate(draft, &mut chosen, 90).await?;
            if dropped.is_empty() {
                trial.items_mut()[page.items().len()..].swap_with_slice(&mut chosen);
                *page = trial;
                return Ok((progress, dropped, room));
            }
            drop(room);
            pool.retain(|one| !dropped.contains(&one.item_id));
            let (more, room) = self.hydrate(draft, &mut pool, 90).await?;
            return Ok((self.choose(draft, goal, page, &pool, &space), [dropped, more].concat(), room));
        }
        let references: BTreeSet<ItemId> = draft.references(page).filter(|_| lacks_rows).cloned().collect();
        // Their room is given back before the pool's is reserved, or a query could starve itself.
        let (found, _) = hydrate::items(self, &draft.view, &references, share(draft.deadline, 40)).await?;
        let (dropped, room) = self.hydrate(draft, &mut pool, 90).await?;
        if lacks_rows {
            let others = found.values().flatten().map(|state| &state.item);
            space = space.by_categories(pool.iter().flat_map(|one| &one.item).chain(others));
            if !pool.is_empty() && !ids(&pool).any(|id| space.has(id)) {
                draft.warn_once("the similarity of items was ignored: they have neither model vectors nor categories");
            }
        }
        Ok((self.choose(draft, goal, page, &pool, &space), dropped, room))
    }

    fn choose(
        &self,
        draft: &mut Draft<'_>,
        goal: Goal,
        page: &mut Page,
        pool: &[RecommendedItem],
        space: &Space,
    ) -> Progress {
        let ranked = ids(pool).take_while(|id| !draft.backfill.contains(*id) && draft.fatigue(id).is_none()).count();
        let chooser = || Chooser::new(goal, pool, ranked, space, &draft.familiar, self.shared.ids.salt());
        let progress = aside(pool.len() > FEW, || page.offer_to(chooser(), pool));
        self.lap(draft, "variety");
        progress
    }

    /// Reads the rows, of the draft's version, and the event counts of a pool and its references in one scatter.
    async fn space(&self, draft: &mut Draft<'_>, page: &Page, pool: &[RecommendedItem]) -> Result<Space> {
        let (view, tenant, version) = (&draft.view, self.tenant(), draft.view.version());
        let wanted: Vec<ItemId> = ids(pool).chain(draft.references(page)).cloned().collect();
        let mut groups = view.by_item_shard(&tenant, wanted, |id| id)?;
        let question = Question {
            shards: groups.keys().copied().collect(),
            request: &|shards| {
                let of = |shard: &ShardId| (*shard, groups.get(shard).cloned().unwrap_or_default());
                let shards = shards.iter().map(of).collect();
                Request::Read(Read { tenant: tenant.clone(), what: What::Traits { version }, shards })
            },
            parts: |response| if let Response::Traits(parts) = response { Some(parts) } else { None },
            prefers: &|shard, node| version == 0 || view.has_staged(version, shard, node),
        };
        let gathered =
            self.shared.route.gather(view, &question, self.shared.ids.salt(), share(draft.deadline, 50)).await;
        if !gathered.missing.is_empty() {
            draft.warn_once("the similarity of some items was estimated: a shard did not answer in time");
        }
        let (mut rows, mut events) = (Vec::new(), BTreeMap::new());
        for (shard, part) in gathered.parts {
            for (id, traits) in groups.remove(&shard).into_iter().flatten().zip(part.value) {
                rows.extend(traits.row.map(|row| (id.clone(), row)));
                events.insert(id, traits.events);
            }
        }
        self.lap(draft, "vectors");
        Ok(Space::new(rows, events))
    }
}
