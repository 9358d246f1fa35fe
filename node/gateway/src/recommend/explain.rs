//! The fate of one item in a list. The list is really made, by the same code, so the two cannot disagree.

use super::query_context::QueryContext;
use super::scan::{ExcludedItems, ScanRequest};
use super::{ResponseDetail, partial_deadline};
use crate::gateway::Gateway;
use docent_api::operations::Operation;
use docent_placement::hash::fingerprint;
use docent_proto::internal::shard::{ItemReadRequest, ReadKind, RetrievalSource, ShardRequest, ShardResponse};
use docent_steering::filter::{ItemFilter, ScanFilter};
use docent_steering::page::PageBuilder;
use docent_types::item::{Item, ItemState};
use docent_types::limits::MAX_RESPONSE_ITEMS;
use docent_types::query::{
    Coverage, ExplainVerdict, FeatureContribution, ItemExplanation, ItemSource, ModelRef, PopularityScope,
    RecommendRequest, RecommendedItem,
};
use docent_types::{Error, ErrorKind, ItemId, Result};

impl Gateway {
    /// Tells why an item is in the list that a request gives, or why it is not.
    ///
    /// # Errors
    /// Those of [`Gateway::recommend`]; `NotFound` for an unknown item.
    pub async fn explain(&self, request: RecommendRequest, item_id: ItemId) -> Result<ItemExplanation> {
        let work = async {
            let mut draft = self.new_query_context(&request, ResponseDetail::Full).await?;
            let _turn = self.acquire_long_list_permit(MAX_RESPONSE_ITEMS, draft.deadline).await?;
            let state = self.find_item(&draft.view, &item_id, partial_deadline(draft.deadline, 40)).await?;
            self.build_query(&mut draft).await?;
            if draft.blocks.is_none() {
                return Err(Error::new(ErrorKind::Unavailable, "the user's blocks could not be read; try again"));
            }
            let popularity = self.fetch_item_popularity(&mut draft, &item_id).await?;
            let mut explanation = match explain_exclusion(&draft, &state, popularity) {
                Some(explanation) => explanation,
                None => self.explain_eligible_item(&mut draft, &state.item).await?,
            };
            explanation.message.extend(rerank_note(&draft, &explanation));
            self.add_reasons(&draft, explanation.scored.as_mut_slice()).await;
            let features = self.fetch_feature_contributions(&draft, &item_id).await;
            let features = features.inspect_err(|error| tracing::debug!(%error, "an explanation has no features"));
            explanation.features = features.unwrap_or_default();
            Ok(ItemExplanation { coverage: draft.coverage.finish(), ..explanation })
        };
        self.admit(Operation::Explain, work).await
    }

    /// The inputs of the item's score, whether or not it is eligible.
    async fn fetch_feature_contributions(
        &self,
        draft: &QueryContext<'_>,
        item_id: &ItemId,
    ) -> Result<Vec<FeatureContribution>> {
        let wanted = draft.channels.first().map(|channel| channel.retrieval_source.clone());
        let Some(RetrievalSource::Model { version, query }) = wanted else { return Ok(Vec::new()) };
        let (shard, what) = (draft.view.item_shard(&self.tenant(), item_id)?, ReadKind::Features { version, query });
        let read = ShardRequest::ReadItems(ItemReadRequest {
            tenant: self.tenant(),
            kind: what,
            shards: vec![(shard, vec![item_id.clone()])],
        });
        let parts = |response| if let ShardResponse::Features(parts) = response { Some(parts) } else { None };
        Ok(self
            .call_replica_with_version(&draft.view, shard, &read, parts, partial_deadline(draft.deadline, 60))
            .await?
            .concat())
    }

    /// The item's popularity, if the filter needs it.
    async fn fetch_item_popularity(&self, draft: &mut QueryContext<'_>, item_id: &ItemId) -> Result<f32> {
        if !draft.rules.scan_filter.filter.reads_popularity() {
            return Ok(0.0);
        }
        let selection = &ScanFilter::default().with_additional_filter(ItemFilter::from_item_ids([item_id]));
        let scan = ScanRequest {
            retrieval_source: &RetrievalSource::Popular(PopularityScope::default()),
            limit: 1,
            excluded: &ExcludedItems::default(),
            scan_filter: selection,
        };
        let hits =
            self.scan_item_shards(&draft.view, scan, &mut draft.coverage, partial_deadline(draft.deadline, 40)).await;
        let score = hits.first().map(|hit| hit.score).or(draft.coverage.is_complete().then_some(0.0));
        score.ok_or_else(|| Error::new(ErrorKind::Unavailable, "the item's popularity could not be read; try again"))
    }

    /// The fate of an eligible item.
    async fn explain_eligible_item(&self, draft: &mut QueryContext<'_>, item: &Item) -> Result<ItemExplanation> {
        let (page, offset) = (self.fill_page(draft).await?, draft.cursor.delivered().len() as u32);
        let find = |items: &[RecommendedItem]| {
            (offset + 1..)
                .zip(items)
                .find(|(_, one)| one.item_id == item.item_id)
                .map(|(rank, one)| (rank, one.clone()))
        };
        if let Some((position, scored)) = find(page.items()) {
            let by = match scored.source {
                ItemSource::Pinned => "by a pin",
                ItemSource::Popular => "by its popularity",
                ItemSource::Model | ItemSource::Similar => "by the model's score",
            };
            let fatigue = draft.fatigue_explanation(&item.item_id).filter(|_| scored.source != ItemSource::Pinned);
            let fatigue = fatigue.map(|why| format!("; {why}")).unwrap_or_default();
            let message = format!("it is in position {position}, {by}{fatigue}");
            return Ok(ItemExplanation {
                rank: Some(position),
                scored: Some(scored),
                ..new_explanation(draft, ExplainVerdict::Recommended, message)
            });
        }
        let ranking = self.retrieve_candidates(draft, ItemFilter::default(), &[], MAX_RESPONSE_ITEMS).await?;
        let (rank, scored) = match find(&ranking) {
            Some((rank, scored)) => (Some(rank), Some(scored)),
            None => {
                (None, self.retrieve_candidates(draft, ItemFilter::from_item_ids([&item.item_id]), &[], 1).await?.pop())
            }
        };
        let explanation = match &scored {
            Some(scored) => explain_unselected_item(draft, &page, item, scored, rank),
            None => new_explanation(
                draft,
                ExplainVerdict::Unscored,
                "the model has no score for it, and back-fill did not offer it",
            ),
        };
        Ok(ItemExplanation { rank, scored, ..explanation })
    }
}

/// The end of the message for an item that competed under the dials: its score was not all that counted.
fn rerank_note(draft: &QueryContext<'_>, explanation: &ItemExplanation) -> Option<String> {
    let (id, dials) = (&explanation.scored.as_ref()?.item_id, draft.rules.rerank_options);
    let names = dials.enabled_names().collect::<Vec<_>>().join(" and ");
    let chance = if dials.exploration > 0.0 { ", and each request is a new draw" } else { "" };
    let has_competed = !names.is_empty() && draft.rules.pins.iter().all(|pin| pin.item_id != *id);
    has_competed.then(|| format!("; the page is chosen for {names} too{chance}"))
}

fn new_explanation(draft: &QueryContext<'_>, verdict: ExplainVerdict, message: impl Into<String>) -> ItemExplanation {
    let (model, coverage) = (ModelRef { version: draft.view.model_version() }, Coverage::default());
    ItemExplanation {
        verdict,
        message: message.into(),
        clause: None,
        rank: None,
        scored: None,
        features: Vec::new(),
        model,
        coverage,
    }
}

/// The first rule that keeps an item from competing.
fn explain_exclusion(
    draft: &QueryContext<'_>,
    ItemState { item, is_taken_down, .. }: &ItemState,
    popularity: f32,
) -> Option<ItemExplanation> {
    let (id, request) = (&item.item_id, draft.request);
    let print = fingerprint(id.as_str());
    let rules = [
        (*is_taken_down, ExplainVerdict::TakenDown, "it is taken down"),
        (!item.is_available(draft.now_ms), ExplainVerdict::Unavailable, "it is not available yet, or has expired"),
        (draft.is_blocked(id), ExplainVerdict::Blocked, "the user has blocked it"),
        (request.exclude_ids.contains(id), ExplainVerdict::Excluded, "it is in exclude_ids"),
        (
            request.candidates.as_ref().is_some_and(|ids| !ids.contains(id)),
            ExplainVerdict::Excluded,
            "it is not a candidate",
        ),
        (draft.cursor.delivered().any(|other| other == print), ExplainVerdict::Excluded, "it was on an earlier page"),
        (draft.excluded.contains(id), ExplainVerdict::Seen, "the user has already seen it; include_seen allows it"),
        (!draft.exclude_own_filter.allows(item, popularity), ExplainVerdict::Own, "it is the user's own"),
    ];
    if let Some((_, verdict, message)) = rules.into_iter().find(|(applies, ..)| *applies) {
        return Some(new_explanation(draft, verdict, message));
    }
    let clause = &draft.rules.conjuncts.iter().find(|conjunct| !conjunct.filter.allows(item, popularity))?.text;
    Some(ItemExplanation {
        clause: Some(clause.clone()),
        ..new_explanation(draft, ExplainVerdict::Filtered, format!("it fails {clause}"))
    })
}

/// The fate of an item that was scored and is not on the page.
fn explain_unselected_item(
    draft: &QueryContext<'_>,
    page: &PageBuilder,
    item: &Item,
    scored: &RecommendedItem,
    rank: Option<u32>,
) -> ItemExplanation {
    if let Some(pin) = draft.rules.pins.iter().find(|pin| pin.item_id == item.item_id) {
        return new_explanation(
            draft,
            ExplainVerdict::Outranked,
            format!("it is pinned to position {}, on a later page", pin.position),
        );
    }
    if let Some(message) = draft.fatigue_explanation(&item.item_id) {
        return new_explanation(draft, ExplainVerdict::Fatigued, message);
    }
    let order = |one: &RecommendedItem| {
        (
            draft.fatigue_explanation(&one.item_id).is_some(),
            draft.backfilled_items.contains(&one.item_id),
            -one.score,
            one.item_id.clone(),
        )
    };
    let is_worse = |other: &RecommendedItem| other.source != ItemSource::Pinned && order(other) > order(scored);
    let was_passed_over = page.remaining_positions() > 0 || page.items().iter().any(is_worse);
    if let Some((cap, value)) = page.exhausted_cap(item).filter(|_| was_passed_over) {
        let message = format!("the list has reached its cap of {} for {} {value:?}", cap.max, cap.by);
        return new_explanation(draft, ExplainVerdict::Capped, message);
    }
    let rank = rank.map_or_else(|| format!("beyond {MAX_RESPONSE_ITEMS}"), |rank| rank.to_string());
    let end = draft.cursor.delivered().len() + page.items().len();
    let pins = if page.items().iter().any(|one| one.source == ItemSource::Pinned) { ", pins included" } else { "" };
    new_explanation(
        draft,
        ExplainVerdict::Outranked,
        format!("its rank by score is {rank}, and the page ends at position {end}{pins}"),
    )
}
