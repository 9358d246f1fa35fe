//! Chooses and words the reasons of one row, from evidence that has already been read.

use super::shared_label::LabelCounts;
use docent_proto::internal::reasons::{LikeEffect, MeasuredRow};
use docent_types::ItemId;
use docent_types::anonymity::SimilarityEvidence;
use docent_types::item::Item;
use docent_types::query::{FeatureContribution, ItemSource, QuerySubject, RecommendationReason, RecommendedItem};
use docent_types::reason::{MainReason, ReasonKind};
use std::collections::{BTreeMap, BTreeSet};

/// The most items that a measured row or a text names.
const MAX_NAMED_ITEMS: usize = 2;
/// The drop of a logit below which a like is not counted as its cause.
const MIN_SCORE_DROP: f32 = 0.02;
/// The estimate from which the channels of a learned ranker clearly relate two items.
const MIN_CLEAR_ESTIMATE: f32 = 0.5;
/// The value of the feature `orders` for a typical edge, from which shared orders are the reason.
const MIN_ORDER_STRENGTH: f32 = 0.7;
/// The contribution to a logit from which ranking features are a reason.
const MIN_FEATURE_CONTRIBUTION: f32 = 0.5;
/// The time after its publication for which an item is new.
const NEW_ITEM_MS: i64 = 7 * 86_400_000;

/// A reason that ranking features give.
struct FeatureReason {
    kind: ReasonKind,
    names: &'static [&'static str],
    /// A feature counts only above this value, because a negative weight or a tree can also reward a low one.
    min_value: f32,
}

const FEATURE_REASONS: [FeatureReason; 4] = [
    FeatureReason { kind: ReasonKind::Trending, names: &["trend.surge", "trend.hours", "trend.day"], min_value: 0.5 },
    // This proximity is that of 25 kilometers.
    FeatureReason { kind: ReasonKind::Nearby, names: &["proximity.request", "proximity.history"], min_value: 1.6 },
    FeatureReason { kind: ReasonKind::Profile, names: &["lift.attributes", "prior.attributes"], min_value: 0.0 },
    FeatureReason { kind: ReasonKind::Context, names: &["lift.context"], min_value: 0.0 },
];

/// What is known about one row.
#[derive(Default)]
pub(super) struct RowEvidence {
    /// The likes with the largest parts in the channels' scores, strongest first. Without a learned ranker they are
    /// exact parts of the score.
    pub(super) estimates: Vec<(ItemId, f32)>,
    pub(super) measured: MeasuredRow,
    pub(super) features: Vec<FeatureContribution>,
    pub(super) is_backfilled: bool,
    /// True if the list would have the item without any history.
    pub(super) is_listed_anyway: bool,
}

impl RowEvidence {
    fn estimate(&self, item_id: &ItemId) -> Option<f32> {
        self.estimates.iter().find(|(other, _)| other == item_id).map(|(_, estimate)| *estimate)
    }

    fn effect(&self, item_id: &ItemId) -> Option<&LikeEffect> {
        self.measured.effects.iter().find(|effect| effect.item_id == *item_id)
    }
}

/// What is known about all rows of a list.
pub(super) struct ListEvidence<'a> {
    pub(super) subject: &'a QuerySubject,
    /// For a list of similar items: the item that it is about.
    pub(super) similar_to: Option<ItemId>,
    pub(super) now_ms: i64,
    pub(super) max_named: usize,
    pub(super) evidence: SimilarityEvidence,
    /// The items that reasons may name.
    pub(super) nameable: BTreeMap<ItemId, Item>,
    /// The catalog's best sellers, and the rows that their likes alone put into the list.
    pub(super) popular_ids: BTreeSet<ItemId>,
    pub(super) label_counts: LabelCounts<'a>,
}

impl ListEvidence<'_> {
    /// Returns the items that raised a row, strongest first.
    pub(super) fn named_items(&self, item: &RecommendedItem, row: &RowEvidence) -> Vec<RecommendationReason> {
        let contributions = match (item.source, self.subject) {
            (ItemSource::Similar, _) => self.similar_to.iter().map(|item_id| (item_id.clone(), item.score)).collect(),
            // The strengths do not tell which of a cart's items only one customer has bought with this one.
            (ItemSource::BoughtTogether, QuerySubject::BoughtTogether(cart))
                if cart.len() > 1 && self.evidence == SimilarityEvidence::SharedPairsAndContent =>
            {
                Vec::new()
            }
            (ItemSource::BoughtTogether, _) => {
                let in_same_order = row.measured.effects.iter().filter(|effect| effect.order_strength > 0.0);
                in_same_order.map(|effect| (effect.item_id.clone(), effect.order_strength)).collect()
            }
            _ if row.is_listed_anyway => Vec::new(),
            _ => match row.measured.median_drop {
                Some(median_drop) => self.measured_causes(item, row, median_drop),
                None => row.estimates.clone(),
            },
        };
        let named = contributions.into_iter().filter_map(|(item_id, contribution)| {
            let title = self.nameable.get(&item_id)?.title.clone();
            Some(RecommendationReason { item_id, title, contribution })
        });
        named.take(self.max_named).collect()
    }

    /// Returns the one or two likes without which a row's score falls most.
    fn measured_causes(&self, item: &RecommendedItem, row: &RowEvidence, median_drop: f32) -> Vec<(ItemId, f32)> {
        let mut eligible = Vec::new();
        for (rank, effect) in row.measured.effects.iter().enumerate() {
            // Under an anonymity threshold, only the estimates tell which pairs of items enough users share.
            let may_connect = self.evidence == SimilarityEvidence::All || row.estimate(&effect.item_id).is_some();
            let stands_out = rank == 0 || effect.score_drop > median_drop;
            if may_connect && stands_out && self.nameable.contains_key(&effect.item_id) {
                eligible.push(effect);
            }
        }
        let Some(&strongest) = eligible.first() else { return Vec::new() };
        if strongest.score_drop < MIN_SCORE_DROP {
            // Either the row does not depend on the history, or several likes support it so that none is needed alone.
            return match row.estimate(&strongest.item_id) {
                Some(estimate) if self.is_clearly_related(item, estimate) => {
                    vec![(strongest.item_id.clone(), estimate)]
                }
                _ => Vec::new(),
            };
        }
        let min_drop = ((strongest.score_drop + median_drop.max(0.0)) / 2.0).max(MIN_SCORE_DROP);
        let causes = eligible.into_iter().filter(|effect| effect.score_drop >= min_drop).take(MAX_NAMED_ITEMS);
        causes.map(|effect| (effect.item_id.clone(), effect.score_drop)).collect()
    }

    /// Returns true if an estimate alone justifies a reason. It does not for a best seller, which shares users with
    /// every item.
    fn is_clearly_related(&self, item: &RecommendedItem, estimate: f32) -> bool {
        estimate >= MIN_CLEAR_ESTIMATE && !self.popular_ids.contains(&item.item_id)
    }

    /// Returns the main reason of a row whose `reasons` are those of [`Self::named_items`].
    pub(super) fn main_reason(&self, item: &RecommendedItem, row: &RowEvidence) -> MainReason {
        let is_trending_list = matches!(self.subject, QuerySubject::Popular(scope) if scope.is_trending);
        match item.source {
            ItemSource::Pinned => MainReason::new(ReasonKind::Pinned),
            ItemSource::Trial | ItemSource::Explored => MainReason::new(ReasonKind::Discovery),
            ItemSource::Popular if is_trending_list && !row.is_backfilled => MainReason::new(ReasonKind::Trending),
            ItemSource::Search if matches!(self.subject, QuerySubject::Text(_)) => MainReason::new(ReasonKind::Text),
            ItemSource::Popular | ItemSource::Search | ItemSource::Latest => self.general_reason(item),
            ItemSource::BoughtTogether => bought_with(item),
            ItemSource::Similar => self
                .shared_label_reason(item)
                .unwrap_or_else(|| naming(ReasonKind::Similar, "Similar to", &item.reasons, 1)),
            ItemSource::Model | ItemSource::History => self.personal_reason(item, row),
        }
    }

    fn personal_reason(&self, item: &RecommendedItem, row: &RowEvidence) -> MainReason {
        if row.measured.is_purchased || matches!(self.subject, QuerySubject::BuyAgain(_, None)) {
            return MainReason::new(ReasonKind::BoughtBefore);
        }
        if row.measured.is_liked || matches!(self.subject, QuerySubject::BuyAgain(..) | QuerySubject::History(_)) {
            return MainReason::new(ReasonKind::SeenBefore);
        }
        let from_features = self.strongest_feature_reason(row);
        // Only a trend can outweigh a like. Nearness and the profile raise nearly all rows of a list alike.
        if let Some((ReasonKind::Trending, contribution)) = from_features
            && item.reasons.iter().all(|reason| reason.contribution < contribution)
        {
            return MainReason::new(ReasonKind::Trending);
        }
        if let Some(reason) = self.history_reason(item, row) {
            return reason;
        }
        match from_features {
            Some((kind, _)) => MainReason::new(kind),
            None => self.general_reason(item),
        }
    }

    /// Says how a row relates to the like that raised it most.
    fn history_reason(&self, item: &RecommendedItem, row: &RowEvidence) -> Option<MainReason> {
        let strongest = item.reasons.first()?;
        let effect = row.effect(&strongest.item_id);
        if self.evidence.includes_pairs() && effect.is_some_and(|effect| effect.order_strength >= MIN_ORDER_STRENGTH) {
            return Some(bought_with(item));
        }
        if let Some(reason) = self.shared_label_reason(item).filter(|reason| reason.attribute.is_some()) {
            return Some(reason);
        }
        let is_only_like = effect.is_some() && row.measured.median_drop.is_none();
        if is_only_like && !self.is_clearly_related(item, strongest.contribution) {
            return None;
        }
        let phrase = history_phrase(item.item.as_ref(), self.nameable.get(&strongest.item_id));
        Some(naming(ReasonKind::History, phrase, &item.reasons, MAX_NAMED_ITEMS))
    }

    fn shared_label_reason(&self, item: &RecommendedItem) -> Option<MainReason> {
        let named = self.nameable.get(&item.reasons.first()?.item_id)?;
        let label = self.label_counts.shared_label(item.item.as_ref()?, named)?;
        let phrase = match &label.attribute {
            Some(name) if !label.is_one_of_several => {
                format!("Same {} as", name.trim_end_matches("_id").replace('_', " "))
            }
            _ => format!("Also listed under {}, like", label.value),
        };
        let kind = if label.attribute.is_some() { ReasonKind::SameAttribute } else { ReasonKind::SameCategory };
        let reason = naming(kind, &phrase, &item.reasons, 1);
        Some(MainReason { attribute: label.attribute, value: Some(label.value), ..reason })
    }

    /// Returns the reason whose ranking features contribute most, with that contribution.
    fn strongest_feature_reason(&self, row: &RowEvidence) -> Option<(ReasonKind, f32)> {
        let mut found = Vec::new();
        for FeatureReason { kind, names, min_value } in FEATURE_REASONS {
            // Trends and lifts can rest on fewer users than the anonymity threshold.
            if self.evidence != SimilarityEvidence::All && kind != ReasonKind::Nearby {
                continue;
            }
            let features = row.features.iter().filter(|feature| names.contains(&feature.name.as_str()));
            let contribution: f32 =
                features.filter(|feature| feature.value > min_value).map(|feature| feature.contribution).sum();
            if contribution >= MIN_FEATURE_CONTRIBUTION {
                found.push((kind, contribution));
            }
        }
        found.into_iter().max_by(|a, b| a.1.total_cmp(&b.1))
    }

    /// Returns the reason of a row that does not depend on who sees it.
    fn general_reason(&self, item: &RecommendedItem) -> MainReason {
        if self.popular_ids.contains(&item.item_id) {
            return MainReason::new(ReasonKind::Popular);
        }
        let published_ms = item.item.as_ref().and_then(|metadata| metadata.published_ms);
        let is_new = published_ms.is_some_and(|published_ms| self.now_ms.saturating_sub(published_ms) < NEW_ITEM_MS);
        MainReason::new(if is_new { ReasonKind::New } else { ReasonKind::Unspecific })
    }
}

/// Returns the words before the like that raised an item. Readers take "Because of" to mean that the two are alike,
/// which looks like a mistake if the catalog puts them into different categories.
fn history_phrase(item: Option<&Item>, liked: Option<&Item>) -> &'static str {
    if let (Some(item), Some(liked)) = (item, liked) {
        let have_categories = !item.categories.is_empty() && !liked.categories.is_empty();
        let share_category = item.categories.iter().any(|category| liked.categories.contains(category));
        if have_categories && !share_category {
            return "For people who like";
        }
    }
    "Because of"
}

/// A single shared order can connect two items, so the text does not say how often they are bought together.
fn bought_with(item: &RecommendedItem) -> MainReason {
    naming(ReasonKind::BoughtWith, "Bought together with", &item.reasons, 1)
}

/// Returns a reason whose text is `phrase` and the titles or ids of the first `limit` of `reasons`, if there are any.
fn naming(kind: ReasonKind, phrase: &str, reasons: &[RecommendationReason], limit: usize) -> MainReason {
    let mut main_reason = MainReason::new(kind);
    let mut names = Vec::new();
    for reason in reasons.iter().take(limit) {
        let title = reason.title.as_deref().map(str::trim).filter(|title| !title.is_empty());
        names.push(title.unwrap_or(reason.item_id.as_str()));
        main_reason.item_ids.push(reason.item_id.clone());
    }
    if !names.is_empty() {
        main_reason.text = format!("{phrase} {}", names.join(" and "));
    }
    main_reason
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stages::retrieve::to_candidate;
    use docent_types::query::ScoredItem;
    use docent_types::schema::AttributeTypes;

    fn id(text: &str) -> ItemId {
        ItemId::new(text).unwrap()
    }

    /// Returns the evidence for these descending drops. The channels relate the row only to the mat.
    fn row(drops: &[(&str, f32)], median_drop: f32) -> RowEvidence {
        let effects =
            drops.iter().map(|&(like, score_drop)| LikeEffect { item_id: id(like), score_drop, order_strength: 0.0 });
        let measured = MeasuredRow { effects: effects.collect(), median_drop: Some(median_drop), ..Default::default() };
        RowEvidence { estimates: vec![(id("mat"), 2.0)], measured, ..Default::default() }
    }

    fn text_with(evidence: SimilarityEvidence, source: ItemSource, item_id: &str, row: &RowEvidence) -> String {
        let types = AttributeTypes::new();
        let list = ListEvidence {
            subject: &QuerySubject::Basket(Vec::new(), None),
            similar_to: None,
            now_ms: 0,
            max_named: 3,
            evidence,
            nameable: ["tent", "mat", "pot"].map(|like| (id(like), Item::stub(id(like)))).into(),
            popular_ids: [id("best-seller")].into(),
            label_counts: LabelCounts::new(std::iter::empty(), &types),
        };
        let mut item = to_candidate(ScoredItem { item_id: id(item_id), score: 1.0 }, source);
        item.reasons = list.named_items(&item, row);
        list.main_reason(&item, row).text
    }

    fn text(item_id: &str, row: &RowEvidence) -> String {
        text_with(SimilarityEvidence::All, ItemSource::Model, item_id, row)
    }

    #[test]
    fn only_likes_that_stand_out_and_may_be_shown_are_named() {
        assert_eq!(text("stove", &row(&[("tent", 1.0), ("mat", 0.2)], 0.0)), "Because of tent");
        assert_eq!(text("stove", &row(&[("tent", 1.0), ("mat", 0.9), ("pot", 0.8)], 0.0)), "Because of tent and mat");
        assert_eq!(text("stove", &row(&[("blocked", 1.0), ("tent", 0.1)], 0.1)), "No specific reason");
    }

    #[test]
    fn a_like_from_another_category_is_not_presented_as_similar() {
        let [cartoon, western] =
            ["Animation", "Western"].map(|genre| Item { categories: vec![genre.to_owned()], ..Item::stub(id("film")) });
        assert_eq!(history_phrase(Some(&cartoon), Some(&western)), "For people who like");
        assert_eq!(history_phrase(Some(&western), Some(&western)), "Because of");
        assert_eq!(history_phrase(Some(&Item::stub(id("film"))), Some(&western)), "Because of");
    }

    #[test]
    fn a_best_seller_that_needs_no_like_is_called_popular() {
        let no_drop = row(&[("mat", -0.1), ("tent", -0.3)], -0.3);
        assert_eq!([text("best-seller", &no_drop), text("stove", &no_drop)], ["Popular", "Because of mat"]);
    }

    #[test]
    fn an_anonymity_threshold_hides_trends_and_rare_pairs() {
        let mut surging = row(&[("tent", 1.0), ("mat", 0.2)], 0.0);
        surging.features.push(FeatureContribution { name: "trend.surge".to_owned(), value: 2.0, contribution: 2.0 });
        assert_eq!(text("stove", &surging), "Trending");
        let anonymous = text_with(SimilarityEvidence::FrequentPairsAndContent, ItemSource::Model, "stove", &surging);
        assert_eq!(anonymous, "Because of mat");
    }

    #[test]
    fn trials_and_backfill_without_likes_claim_no_merit() {
        let texts = [ItemSource::Trial, ItemSource::Popular]
            .map(|source| text_with(SimilarityEvidence::All, source, "stove", &RowEvidence::default()));
        assert_eq!(texts, ["Something to discover", "No specific reason"]);
    }
}
