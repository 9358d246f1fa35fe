//! The fate of one item in a list. The list is really made, by the same code, so the two cannot disagree.

use super::draft::Draft;
use super::scan::{Excluded, Scan};
use super::{Detail, share};
use crate::gateway::Gateway;
use docent_placement::hash::fingerprint;
use docent_proto::internal::shard::{Read, Request, Response, Wanted, What};
use docent_steering::filter::{Filter, Selection};
use docent_steering::page::Page;
use docent_types::item::{Item, ItemState};
use docent_types::limits::ANSWER_ITEMS_MAX;
use docent_types::query::{
    Among, Coverage, Explanation, Feature, ModelRef, Recommend, RecommendedItem, Source, Verdict,
};
use docent_types::{Error, ItemId, Kind, Result};

impl Gateway {
    /// Tells why an item is in the list that a request gives, or why it is not.
    ///
    /// # Errors
    /// Those of [`Gateway::recommend`]; `NotFound` for an unknown item.
    pub async fn explain(&self, request: Recommend, item_id: ItemId) -> Result<Explanation> {
        let work = async {
            let mut draft = self.draft(&request, Detail::Full).await?;
            let _turn = self.turn(ANSWER_ITEMS_MAX, draft.deadline).await?;
            let state = self.find_item(&draft.view, &item_id, share(draft.deadline, 40)).await?;
            self.aim(&mut draft).await?;
            if draft.blocks.is_none() {
                return Err(Error::new(Kind::Unavailable, "the user's blocks could not be read; try again"));
            }
            let popularity = self.popularity(&mut draft, &item_id).await?;
            let mut explanation = match ruled_out(&draft, &state, popularity) {
                Some(explanation) => explanation,
                None => self.competed(&mut draft, &state.item).await?,
            };
            explanation.message.extend(dialled(&draft, &explanation));
            self.add_reasons(&draft, explanation.scored.as_mut_slice()).await;
            let features = self.features(&draft, &item_id).await;
            let features = features.inspect_err(|error| tracing::debug!(%error, "an explanation has no features"));
            explanation.features = features.unwrap_or_default();
            Ok(Explanation { coverage: draft.tally.finish(), ..explanation })
        };
        self.admit("explain", work).await
    }

    /// The inputs of the item's score, whether or not it is eligible.
    async fn features(&self, draft: &Draft<'_>, item_id: &ItemId) -> Result<Vec<Feature>> {
        let wanted = draft.channels.first().map(|channel| channel.wanted.clone());
        let Some(Wanted::Model { version, query }) = wanted else { return Ok(Vec::new()) };
        let (shard, what) = (draft.view.item_shard(&self.tenant(), item_id)?, What::Features { version, query });
        let read = Request::Read(Read { tenant: self.tenant(), what, shards: vec![(shard, vec![item_id.clone()])] });
        let parts = |response| if let Response::Features(parts) = response { Some(parts) } else { None };
        Ok(self.ask_version(&draft.view, shard, &read, parts, share(draft.deadline, 60)).await?.concat())
    }

    /// The item's popularity, if the filter needs it.
    async fn popularity(&self, draft: &mut Draft<'_>, item_id: &ItemId) -> Result<f32> {
        if !draft.rules.selection.filter.reads_popularity() {
            return Ok(0.0);
        }
        let selection = &Selection::default().narrowed(Filter::among([item_id]));
        let scan = Scan { wanted: &Wanted::Popular(Among::default()), n: 1, excluded: &Excluded::default(), selection };
        let hits = self.scan(&draft.view, scan, &mut draft.tally, share(draft.deadline, 40)).await;
        let score = hits.first().map(|hit| hit.score).or(draft.tally.is_whole().then_some(0.0));
        score.ok_or_else(|| Error::new(Kind::Unavailable, "the item's popularity could not be read; try again"))
    }

    /// The fate of an eligible item.
    async fn competed(&self, draft: &mut Draft<'_>, item: &Item) -> Result<Explanation> {
        let (page, offset) = (self.fill(draft).await?, draft.cursor.delivered().len() as u32);
        let find = |items: &[RecommendedItem]| {
            (offset + 1..)
                .zip(items)
                .find(|(_, one)| one.item_id == item.item_id)
                .map(|(rank, one)| (rank, one.clone()))
        };
        if let Some((position, scored)) = find(page.items()) {
            let by = match scored.source {
                Source::Pinned => "by a pin",
                Source::Popular => "by its popularity",
                Source::Model | Source::Similar => "by the model's score",
            };
            let fatigue = draft.fatigue(&item.item_id).filter(|_| scored.source != Source::Pinned);
            let fatigue = fatigue.map(|why| format!("; {why}")).unwrap_or_default();
            let message = format!("it is in position {position}, {by}{fatigue}");
            return Ok(Explanation {
                rank: Some(position),
                scored: Some(scored),
                ..told(draft, Verdict::Recommended, message)
            });
        }
        let ranking = self.retrieve(draft, Filter::default(), &[], ANSWER_ITEMS_MAX).await?;
        let (rank, scored) = match find(&ranking) {
            Some((rank, scored)) => (Some(rank), Some(scored)),
            None => (None, self.retrieve(draft, Filter::among([&item.item_id]), &[], 1).await?.pop()),
        };
        let explanation = match &scored {
            Some(scored) => lost(draft, &page, item, scored, rank),
            None => told(draft, Verdict::Unscored, "the model has no score for it, and back-fill did not offer it"),
        };
        Ok(Explanation { rank, scored, ..explanation })
    }
}

/// The end of the message for an item that competed under the dials: its score was not all that counted.
fn dialled(draft: &Draft<'_>, explanation: &Explanation) -> Option<String> {
    let (id, dials) = (&explanation.scored.as_ref()?.item_id, draft.rules.dials);
    let names = dials.turned().collect::<Vec<_>>().join(" and ");
    let chance = if dials.exploration > 0.0 { ", and each request is a new draw" } else { "" };
    let has_competed = !names.is_empty() && draft.rules.pins.iter().all(|pin| pin.item_id != *id);
    has_competed.then(|| format!("; the page is chosen for {names} too{chance}"))
}

fn told(draft: &Draft<'_>, verdict: Verdict, message: impl Into<String>) -> Explanation {
    let (model, coverage) = (ModelRef { version: draft.view.version() }, Coverage::default());
    Explanation {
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
fn ruled_out(
    draft: &Draft<'_>,
    ItemState { item, is_taken_down, .. }: &ItemState,
    popularity: f32,
) -> Option<Explanation> {
    let (id, request) = (&item.item_id, draft.request);
    let print = fingerprint(id.as_str());
    let rules = [
        (*is_taken_down, Verdict::TakenDown, "it is taken down"),
        (!item.is_available(draft.now_ms), Verdict::Unavailable, "it is not available yet, or has expired"),
        (draft.is_blocked(id), Verdict::Blocked, "the user has blocked it"),
        (request.exclude_ids.contains(id), Verdict::Excluded, "it is in exclude_ids"),
        (request.candidates.as_ref().is_some_and(|ids| !ids.contains(id)), Verdict::Excluded, "it is not a candidate"),
        (draft.cursor.delivered().any(|other| other == print), Verdict::Excluded, "it was on an earlier page"),
        (draft.excluded.has(id), Verdict::Seen, "the user has already seen it; include_seen allows it"),
        (!draft.not_own.allows(item, popularity), Verdict::Own, "it is the user's own"),
    ];
    if let Some((_, verdict, message)) = rules.into_iter().find(|(applies, ..)| *applies) {
        return Some(told(draft, verdict, message));
    }
    let clause = &draft.rules.conjuncts.iter().find(|conjunct| !conjunct.filter.allows(item, popularity))?.text;
    Some(Explanation { clause: Some(clause.clone()), ..told(draft, Verdict::Filtered, format!("it fails {clause}")) })
}

/// The fate of an item that was scored and is not on the page.
fn lost(draft: &Draft<'_>, page: &Page, item: &Item, scored: &RecommendedItem, rank: Option<u32>) -> Explanation {
    if let Some(pin) = draft.rules.pins.iter().find(|pin| pin.item_id == item.item_id) {
        return told(draft, Verdict::Outranked, format!("it is pinned to position {}, on a later page", pin.position));
    }
    if let Some(message) = draft.fatigue(&item.item_id) {
        return told(draft, Verdict::Fatigued, message);
    }
    let order = |one: &RecommendedItem| {
        (draft.fatigue(&one.item_id).is_some(), draft.backfill.contains(&one.item_id), -one.score, one.item_id.clone())
    };
    let is_worse = |other: &RecommendedItem| other.source != Source::Pinned && order(other) > order(scored);
    let was_passed_over = page.lacking() > 0 || page.items().iter().any(is_worse);
    if let Some((cap, value)) = page.capped(item).filter(|_| was_passed_over) {
        let message = format!("the list has reached its cap of {} for {} {value:?}", cap.max, cap.by);
        return told(draft, Verdict::Capped, message);
    }
    let rank = rank.map_or_else(|| format!("beyond {ANSWER_ITEMS_MAX}"), |rank| rank.to_string());
    let end = draft.cursor.delivered().len() + page.items().len();
    let pins = if page.items().iter().any(|one| one.source == Source::Pinned) { ", pins included" } else { "" };
    told(draft, Verdict::Outranked, format!("its rank by score is {rank}, and the page ends at position {end}{pins}"))
}
