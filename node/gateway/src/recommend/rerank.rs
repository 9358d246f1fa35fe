//! A round under the dials, or of onboarding: reads the data that `docent_steering::variety` chooses by.

use super::fill::item_ids;
use super::query_context::QueryContext;
use super::{hydrate, partial_deadline};
use crate::gateway::Gateway;
use crate::routing::router::scatter::ScatterRequest;
use crate::transport::memory_budget::MemoryReservation;
use docent_proto::internal::shard::{ItemReadRequest, ReadKind, ShardRequest, ShardResponse};
use docent_runtime::threads::block_in_place_if;
use docent_steering::page::{FillProgress, PageBuilder};
use docent_steering::rerank::{RerankGoal, RerankOptions, Reranker};
use docent_steering::similarity::ItemSimilarity;
use docent_types::query::{BasketEvent, QuerySubject, RecommendedItem};
use docent_types::{ItemId, Result, ShardId};
use std::collections::{BTreeMap, BTreeSet};

/// Items of a history that candidates are compared with. Each costs a row.
const MAX_HISTORY_SAMPLE: usize = 24;
/// Opinions that onboarding leaves out even if their events do not hide the item.
const MAX_ONBOARDING_INTERACTIONS: u32 = 1_000;
/// Choosing from a larger pool takes long enough for other queries to notice.
const MAX_INLINE_POOL_SIZE: usize = 128;

impl QueryContext<'_> {
    /// `None` for a plain list.
    pub(super) fn rerank_goal(&self) -> Option<RerankGoal> {
        match (&self.request.subject, self.rules.rerank_options) {
            (QuerySubject::Onboarding(_), dials) => Some(RerankGoal::Onboarding { exploration: dials.exploration }),
            (_, dials) => (dials != RerankOptions::default()).then_some(RerankGoal::Diversify(dials)),
        }
    }

    /// The number of opinions to ask the user's shard for.
    pub(super) fn required_interaction_count(&self) -> u32 {
        match self.request.subject {
            QuerySubject::Onboarding(_) => MAX_ONBOARDING_INTERACTIONS,
            QuerySubject::User(_) if self.rules.rerank_options.serendipity > 0.0 => MAX_HISTORY_SAMPLE as u32,
            _ => 0,
        }
    }

    /// Takes a basket's newest likes as the familiar items.
    pub(super) fn sample_history_from_basket(&mut self, events: &[BasketEvent]) {
        if self.rules.rerank_options.serendipity > 0.0 {
            let schema = &self.view.cluster_metadata.schema;
            let is_like = |event: &&BasketEvent| {
                event.event_type.as_ref().is_none_or(|name| schema.signal(name, event.value) > 0.0)
            };
            self.history_sample = events
                .iter()
                .rev()
                .filter(is_like)
                .take(MAX_HISTORY_SAMPLE)
                .map(|event| event.item_id.clone())
                .collect();
        }
    }

    /// Items outside the pool that candidates are compared with.
    fn reference_items<'a>(&'a self, page: &'a PageBuilder) -> impl Iterator<Item = &'a ItemId> {
        self.history_sample.iter().chain(self.rules.pins.iter().map(|pin| &pin.item_id)).chain(item_ids(page.items()))
    }

    fn warn_once(&mut self, warning: &str) {
        if !self.rules.warnings.iter().any(|known| known == warning) {
            self.warn(warning);
        }
    }
}

impl Gateway {
    /// Takes a user's likes as the familiar items. Onboarding takes dislikes too, and asks about neither again.
    pub(super) fn sample_history_from_interactions(
        &self,
        draft: &mut QueryContext<'_>,
        opinions: Vec<(ItemId, bool)>,
    ) -> Result<()> {
        let is_onboarding = matches!(draft.request.subject, QuerySubject::Onboarding(_));
        if is_onboarding {
            draft.excluded.add(&draft.view, &self.tenant(), opinions.iter().map(|(id, _)| id.clone()))?;
        }
        let familiar = opinions.into_iter().filter(|(_, is_like)| *is_like || is_onboarding);
        draft.history_sample = familiar.take(MAX_HISTORY_SAMPLE).map(|(id, _)| id).collect();
        Ok(())
    }

    /// Fills positions from a pool. Also returns the items that their metadata ruled out, and the room of that metadata.
    pub(super) async fn rerank(
        &self,
        draft: &mut QueryContext<'_>,
        goal: RerankGoal,
        page: &mut PageBuilder,
        mut pool: Vec<RecommendedItem>,
    ) -> Result<(FillProgress, Vec<ItemId>, Option<MemoryReservation>)> {
        let is_onboarding = matches!(goal, RerankGoal::Onboarding { .. });
        let has_penalty = draft.rules.rerank_options.diversity > 0.0 || draft.rules.rerank_options.serendipity > 0.0;
        if is_onboarding && has_penalty {
            draft.warn_once("diversity and serendipity have no effect on onboarding");
        }
        let compares = (is_onboarding || has_penalty) && !pool.is_empty();
        let mut space =
            if compares { self.fetch_item_similarity(draft, page, &pool).await? } else { ItemSimilarity::default() };
        let lacks_rows = compares && !item_ids(&pool).any(|id| space.has_vector(id));
        if !lacks_rows && draft.rules.caps.is_empty() {
            // Only the chosen need metadata, unless it rules one of them out.
            let mut trial = page.clone();
            let progress = self.run_reranker(draft, goal, &mut trial, &pool, &space);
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
            return Ok((self.run_reranker(draft, goal, page, &pool, &space), [dropped, more].concat(), room));
        }
        let references: BTreeSet<ItemId> = draft.reference_items(page).filter(|_| lacks_rows).cloned().collect();
        // Their room is given back before the pool's is reserved, or a query could starve itself.
        let (found, _) =
            hydrate::fetch_items(self, &draft.view, &references, partial_deadline(draft.deadline, 40)).await?;
        let (dropped, room) = self.hydrate(draft, &mut pool, 90).await?;
        if lacks_rows {
            let others = found.values().flatten().map(|state| &state.item);
            space = space.with_category_vectors(pool.iter().flat_map(|one| &one.item).chain(others));
            if !pool.is_empty() && !item_ids(&pool).any(|id| space.has_vector(id)) {
                draft.warn_once("the similarity of items was ignored: they have neither model vectors nor categories");
            }
        }
        Ok((self.run_reranker(draft, goal, page, &pool, &space), dropped, room))
    }

    fn run_reranker(
        &self,
        draft: &mut QueryContext<'_>,
        goal: RerankGoal,
        page: &mut PageBuilder,
        pool: &[RecommendedItem],
        space: &ItemSimilarity,
    ) -> FillProgress {
        let ranked = item_ids(pool)
            .take_while(|id| !draft.backfilled_items.contains(*id) && draft.fatigue_explanation(id).is_none())
            .count();
        let chooser =
            || Reranker::new(goal, pool, ranked, space, &draft.history_sample, self.inner.id_generator.next_u64());
        let progress =
            block_in_place_if(pool.len() > MAX_INLINE_POOL_SIZE, || page.fill_with_reranker(chooser(), pool));
        self.record_stage_time(draft, "rerank");
        progress
    }

    /// Reads the rows, of the draft's version, and the event counts of a pool and its references in one scatter.
    async fn fetch_item_similarity(
        &self,
        draft: &mut QueryContext<'_>,
        page: &PageBuilder,
        pool: &[RecommendedItem],
    ) -> Result<ItemSimilarity> {
        let (view, tenant, version) = (&draft.view, self.tenant(), draft.view.model_version());
        let wanted: Vec<ItemId> = item_ids(pool).chain(draft.reference_items(page)).cloned().collect();
        let mut groups = view.group_by_item_shard(&tenant, wanted, |id| id)?;
        let question = ScatterRequest {
            shards: groups.keys().copied().collect(),
            build_request: &|shards| {
                let of = |shard: &ShardId| (*shard, groups.get(shard).cloned().unwrap_or_default());
                let shards = shards.iter().map(of).collect();
                ShardRequest::ReadItems(ItemReadRequest {
                    tenant: tenant.clone(),
                    kind: ReadKind::RerankFeatures { version },
                    shards,
                })
            },
            extract_results: |response| {
                if let ShardResponse::RerankFeatures(parts) = response { Some(parts) } else { None }
            },
            is_preferred: &|shard, node| version == 0 || view.has_staged(version, shard, node),
        };
        let gathered = self
            .inner
            .router
            .scatter_gather(view, &question, self.inner.id_generator.next_u64(), partial_deadline(draft.deadline, 50))
            .await;
        if !gathered.missing.is_empty() {
            draft.warn_once("the similarity of some items was estimated: a shard did not answer in time");
        }
        let (mut rows, mut events) = (Vec::new(), BTreeMap::new());
        for (shard, part) in gathered.by_shard {
            for (id, traits) in groups.remove(&shard).into_iter().flatten().zip(part.value) {
                rows.extend(traits.row.map(|row| (id.clone(), row)));
                events.insert(id, traits.events);
            }
        }
        self.record_stage_time(draft, "vectors");
        Ok(ItemSimilarity::new(rows, events))
    }
}
