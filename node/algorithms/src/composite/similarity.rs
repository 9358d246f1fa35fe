//! Scores the alternatives to one item, by behavior and content together.
//!
//! The ranker predicts a user's next like, which is often a best seller or a complement, so it is not used. Behavior
//! counts as far as both items have likes, are not bought in the same orders and were not merely on offer together.
//! Content decides the rest.
//!
//! A job fits the weights where it has enough visits. The defaults in this file were chosen on held-out users of
//! ml-latest-small, and those for orders on online-retail.

pub(super) mod fitted;
pub(super) mod fitting;
pub(super) mod time_on_offer;

use crate::channels::content::field_terms;
use crate::channels::{CatalogStatistics, ChannelScores, CompositeQuery, SHORT_TERM};
use crate::items::{FieldTerm, ItemEntry};
use crate::ranker::features::{log_scale, proximity};
use docent_model::arithmetic::ln;
use docent_scoring::terms::distance::TravelRange;
use docent_types::DAY_MS;
use docent_types::anonymity::SimilarityEvidence;
use docent_types::item::Item;
use docent_types::query::FeatureContribution;
use fitted::{MAX_COMPARED_FIELDS, PairFeatures, SimilarityParameters, SimilarityWeights, compared_fields};
use serde::{Deserialize, Serialize};
use time_on_offer::ChanceDiscount;

/// The name of the parameter that holds [`CatalogAtTraining::trial_pages`].
pub(super) const TRIAL_PAGES: &str = "trial_pages";
/// The name of the parameter that is 1 if a query by content alone weighs rare terms as a catalog without likes does.
pub(super) const USUAL_IDF: &str = "usual_idf";
/// The names of the parameters that hold the [`TravelRange`] of a version that applies it to similar items.
const RANGE_PARAMETERS: [&str; 2] = ["range.radius_km", "range.log_odds"];
/// The length of a typical list, and therefore the number of pages on which the average item is.
pub(super) const LIST_LEN: usize = 10;

/// The share of the fold-in's cosine that is subtracted from that of the two rows. Fold-in amplifies the directions in
/// which few items vary, so the difference rests on the directions that many likes support.
const FOLD_IN_WEIGHT: f32 = 0.55;
const GRAPH_WEIGHT: f32 = 0.05;
/// About a third of the edge to a close neighbour.
const GRAPH_UNIT: f32 = 0.003;
const TRANSITIONS_WEIGHT: f32 = 0.04;
/// About the transition to a close neighbour.
const TRANSITIONS_UNIT: f32 = 0.2;
/// The penalty on the logarithm of how many times more likes a candidate has than the viewed item.
const POPULARITY_PENALTY: f32 = 0.015;
/// By how much identical content raises the score of behavior. It lifts a sequel above the hits that its fans also like.
const AGREEMENT_WEIGHT: f32 = 0.3;
/// The weight of the square root of the content similarity, however much is known about behavior.
const CONTENT_WEIGHT: f32 = 0.1;
/// The weight of the content similarity where it takes the place of behavior.
const FALLBACK_CONTENT_WEIGHT: f32 = 0.35;
/// The score of behavior that is assumed for a new item with identical content. The closest neighbours have about this.
const NEW_ITEM_BEHAVIOR: f32 = 0.75;
/// How much behavior counts if it consists of purchases. People compare alternatives by viewing them, but what the same
/// people buy is mostly unrelated.
const PURCHASE_BEHAVIOR_SHARE: f32 = 0.25;
/// The edge in the orders channel at which behavior counts half.
const ORDERS_UNIT: f32 = 0.08;
/// The numbers of likes at which the behavior of the viewed item, and that of a candidate, counts half.
const VIEWED_SHRINKAGE: f32 = 1.0;
const CANDIDATE_SHRINKAGE: f32 = 4.0;
/// What a cold-start vector is worth, in likes. It only orders the items that content does not tell apart.
const COLD_START_LIKES: f32 = 0.01;
/// Added to the number of users, because an item that all of a handful of users like is not yet a best seller.
const PRIOR_USERS: f32 = 5.0;
/// Spreads the scores about as widely as a ranker's logits, so that a boost moves an item as far as in other lists.
const LOGIT_SCALE: f32 = 8.0;
/// An item with a date is new until it has this age or this many likes.
const MAX_NEW_ITEM_DAYS: f32 = 14.0;
const MAX_NEW_ITEM_LIKES: u32 = 20;

/// Facts about the training data that scores depend on. It is the graph channel's section of the global part.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct CatalogAtTraining {
    /// The time of the newest like, in Unix milliseconds.
    pub(super) last_like_ms: Option<i64>,
    /// The ascending low halves of the fingerprints of the items without likes, or `None` if there were too many.
    pub(super) unliked: Option<Vec<u32>>,
    /// True if more than nine likes in ten were purchases, so that the model knows nothing of browsing.
    pub(super) are_likes_purchases: bool,
}

impl CatalogAtTraining {
    pub(super) fn is_valid(&self) -> bool {
        self.unliked.as_ref().is_none_or(|unliked| unliked.is_sorted())
    }

    /// Returns on how many pages of the items with one of its terms a new item is tried. It falls with the share of
    /// established items in a `sample` of the catalog, so that a term's trials fill up to about a quarter of the average list.
    /// It is `None` if there are no such items to protect.
    pub(super) fn trial_pages(&self, sample: &[Item]) -> Option<f32> {
        let new_from_ms = self.last_like_ms?.saturating_sub(MAX_NEW_ITEM_DAYS as i64 * DAY_MS);
        let dates = sample.iter().map(Item::effective_available_from_ms);
        let established_count = dates.filter(|date_ms| date_ms.is_none_or(|date_ms| date_ms <= new_from_ms)).count();
        // A term that only an item and its successor have must always pass.
        (established_count > 0).then(|| (LIST_LEN * established_count).div_ceil(sample.len()).max(2) as f32)
    }

    /// Returns true if an item had no time to collect likes. One without a date must have arrived after the training.
    pub(super) fn is_new(&self, item: &ItemEntry) -> bool {
        if let Some(age_days) = self.last_like_ms.and_then(|time_ms| item.age_days(time_ms)) {
            return age_days < MAX_NEW_ITEM_DAYS && item.positives < MAX_NEW_ITEM_LIKES;
        }
        let Some(unliked) = &self.unliked else { return false };
        !item.is_trained() && unliked.binary_search(&(item.fingerprint as u32)).is_err()
    }
}

/// The two parts of a similar item's score.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SimilarityScore {
    behavior: f32,
    content: f32,
}

impl SimilarityScore {
    pub(super) fn from_log_odds(behavior: f32, content: f32) -> SimilarityScore {
        SimilarityScore { behavior: behavior / LOGIT_SCALE, content: content / LOGIT_SCALE }
    }

    pub(super) fn total(self) -> f32 {
        LOGIT_SCALE * (self.behavior + self.content)
    }

    /// Returns the parts as an explanation shows them.
    pub(super) fn contributions(self) -> Vec<FeatureContribution> {
        [("similar.behavior", self.behavior), ("similar.content", self.content)]
            .into_iter()
            .map(|(name, value)| FeatureContribution {
                name: name.to_owned(),
                value,
                contribution: LOGIT_SCALE * value,
            })
            .collect()
    }
}

/// Returns the parameters with which a version keeps similar items within `range` of the viewed one.
pub(super) fn range_parameters(range: TravelRange) -> SimilarityParameters {
    RANGE_PARAMETERS.map(str::to_owned).into_iter().zip([range.radius_km, range.log_odds]).collect()
}

fn stored_range(parameters: &SimilarityParameters) -> Option<TravelRange> {
    let [radius_km, log_odds] = RANGE_PARAMETERS.map(|name| parameters.get(name).copied());
    Some(TravelRange { radius_km: radius_km?, log_odds: log_odds? }).filter(TravelRange::is_valid)
}

/// Scores similar items for one model version.
#[derive(Debug, Default)]
pub(super) struct SimilarityScorer {
    /// The number of users that the version was trained on.
    user_count: u64,
    pub(super) catalog: CatalogAtTraining,
    /// The fields whose agreement is a feature.
    pub(super) fields: Vec<String>,
    /// `None` for a version that keeps the default score.
    weights: Option<SimilarityWeights>,
    /// `None` if new items are tried on every page, as in a model without that parameter.
    trial_pages: Option<f32>,
    /// The number of items with each term of the vocabulary, or 0 for an axis of the embeddings.
    term_item_counts: Vec<u32>,
    pub(super) chance: ChanceDiscount,
    /// See [`USUAL_IDF`].
    usual_idf: f32,
    /// The distance within which users stay, if they do. Behavior shows it only for items with likes.
    pub(super) travel_range: Option<TravelRange>,
}

impl SimilarityScorer {
    pub(super) fn new(
        user_count: u64,
        catalog: CatalogAtTraining,
        parameters: &SimilarityParameters,
        statistics: &CatalogStatistics,
    ) -> SimilarityScorer {
        SimilarityScorer {
            user_count,
            catalog,
            fields: compared_fields(parameters),
            weights: SimilarityWeights::from_parameters(parameters),
            trial_pages: parameters.get(TRIAL_PAGES).copied(),
            term_item_counts: statistics.vocabulary.item_counts(statistics.projection.axis_count()),
            chance: ChanceDiscount::from_parameters(parameters),
            usual_idf: parameters.get(USUAL_IDF).copied().unwrap_or(0.0),
            travel_range: stored_range(parameters),
        }
    }

    /// Returns an item's [`ItemEntry::field_terms`].
    pub(super) fn field_terms(&self, item: &Item, statistics: &CatalogStatistics) -> Box<[FieldTerm]> {
        let mut terms = Vec::new();
        for (field, name) in (0..).zip(&self.fields) {
            for hash in field_terms(item, name, &statistics.attribute_types) {
                terms.push(FieldTerm { field, term: statistics.vocabulary.term_number(hash) });
            }
        }
        terms.into()
    }

    /// Prepares a query's profiles for the part that content has in its score. The vocabulary stresses rare terms, to
    /// tell apart the items that behavior finds. Where content decides, one rare word would outweigh a shared subject.
    pub(super) fn reweight_profiles(&self, query: &mut CompositeQuery, statistics: &CatalogStatistics) {
        let is_content_only = query.similarity_evidence == Some(SimilarityEvidence::ContentOnly);
        let strength = if is_content_only { self.usual_idf } else { self.chance.share };
        for profile in [&mut query.profile, &mut query.recent_profile] {
            statistics.vocabulary.reduce_weight_of_rarity(profile, &self.term_item_counts, strength);
        }
    }

    /// Returns the share of a pair's behavior that its time on offer does not explain, from 0 to 1.
    pub(super) fn share_beyond_chance(&self, query: &CompositeQuery, candidate: &ItemEntry) -> f32 {
        (1.0 - self.chance.share) * self.same_time_factor(query, candidate)
    }

    /// Scores a candidate, given its channels' scores for a history that consists of the viewed item.
    pub(super) fn score(
        &self,
        query: &CompositeQuery,
        candidate: &ItemEntry,
        scores: &ChannelScores,
    ) -> SimilarityScore {
        let mut score = match &self.weights {
            Some(weights) => weights.score(&self.features(query, candidate, scores)),
            None => self.default_score(query, candidate, scores, self.is_trial(query, candidate, scores)),
        };
        score.content -= self.distance_penalty(scores) / LOGIT_SCALE;
        score
    }

    /// Returns 0 for a candidate within the travel range of the viewed item, and up to 1 for one beyond it.
    fn remoteness(&self, scores: &ChannelScores) -> f32 {
        self.travel_range.zip(scores.km_to_history).map_or(0.0, |(range, km)| range.remoteness(km))
    }

    /// Returns the log odds that a remote candidate loses, apart from those that a fitted weight takes already.
    fn distance_penalty(&self, scores: &ChannelScores) -> f32 {
        let Some(range) = self.travel_range else { return 0.0 };
        let [near, far] = range.typical_distances_km().map(proximity);
        let fitted_log_odds = self.weights.as_ref().map_or(0.0, |weights| weights.proximity_weight() * (near - far));
        (range.log_odds - fitted_log_odds).max(0.0) * self.remoteness(scores)
    }

    /// Returns how far behavior can show that a candidate is an alternative to the viewed item, from 0 to 1.
    fn behavior_share(&self, query: &CompositeQuery, scores: &ChannelScores) -> f32 {
        shrinkage_factor(query.viewed_positives, VIEWED_SHRINKAGE)
            * complement_discount(scores)
            * (1.0 - self.chance.share)
    }

    fn same_time_factor(&self, query: &CompositeQuery, candidate: &ItemEntry) -> f32 {
        self.chance.pair_factor(query.viewed_available_from_ms, candidate.available_from_ms())
    }

    /// Computes what a fitted score reads, for serving and for the fit.
    pub(super) fn features(
        &self,
        query: &CompositeQuery,
        candidate: &ItemEntry,
        scores: &ChannelScores,
    ) -> PairFeatures {
        let likes = candidate.positives as f32;
        let popularity_ratio = (likes + 1.0) / (query.viewed_positives as f32 + 1.0);
        // The vector of an item without likes is a guess, and that of an item with one is a single user's claim.
        let support = likes * likes / (likes * likes + 1.0);
        let support = support * self.same_time_factor(query, candidate);
        let behavior = [
            support * scores.recent_cosines[SHORT_TERM],
            support * scores.cosine,
            support * log_scale(scores.graph, GRAPH_UNIT),
            support * scaled_transitions(scores, popularity_ratio),
            log_scale(likes, 1.0),
        ];
        let behavior_share = self.behavior_share(query, scores) * self.best_seller_discount(candidate.positives);

        let mut agreement_percent = [0; MAX_COMPARED_FIELDS];
        for labels in candidate.field_terms.chunk_by(|a, b| a.field == b.field) {
            let shared_count = labels.iter().filter(|label| has_term(query, label.term)).count();
            agreement_percent[usize::from(labels[0].field)] = (100 * shared_count / labels.len()) as u8;
        }
        let is_trial = self.is_trial(query, candidate, scores);
        PairFeatures {
            fingerprint: candidate.fingerprint,
            positives: candidate.positives,
            behavior_share,
            behavior: behavior.map(|value| behavior_share * value),
            content: scores.content.max(0.0),
            proximity: scores.km_to_history.map_or(0.0, proximity),
            agreement_percent,
            default_score: self.default_score(query, candidate, scores, is_trial).total(),
            is_trial,
        }
    }

    /// Returns true if a candidate is new and is tried on the viewed item's page. Where many items have even the rarest
    /// term that the two share, a hash chooses some of their pages. Every shard and replica makes the same choice.
    fn is_trial(&self, query: &CompositeQuery, candidate: &ItemEntry, scores: &ChannelScores) -> bool {
        if !self.catalog.is_new(candidate) || self.remoteness(scores) >= 1.0 {
            return false;
        }
        let Some(trial_pages) = self.trial_pages else { return true };
        // An embedding alone does not tell how many items are as close.
        if candidate.terms.iter().all(|(term, _)| self.item_count(*term) == 0) {
            return !candidate.terms.is_empty();
        }
        let shared_terms = candidate.terms.iter().filter(|(term, _)| has_term(query, *term));
        let item_counts = shared_terms.map(|(term, _)| self.item_count(*term));
        let Some(page_count) = item_counts.filter(|count| *count > 0).min() else { return false };
        let viewed = query.history.sources().liked.first().copied().unwrap_or(0);
        let draw = (viewed ^ candidate.fingerprint) % u64::from(page_count);
        draw < trial_pages as u64
    }

    fn item_count(&self, term: u32) -> u32 {
        self.term_item_counts.get(term as usize).copied().unwrap_or(1)
    }

    fn default_score(
        &self,
        query: &CompositeQuery,
        candidate: &ItemEntry,
        scores: &ChannelScores,
        is_trial: bool,
    ) -> SimilarityScore {
        let content_similarity = scores.content.max(0.0);
        let capped_similarity = content_similarity.min(1.0);

        let popularity_ratio = (candidate.positives as f32 + 1.0) / (query.viewed_positives as f32 + 1.0);
        let observed = behavior_similarity(scores, popularity_ratio)
            * shrinkage_factor(candidate.positives, CANDIDATE_SHRINKAGE)
            * self.best_seller_discount(candidate.positives)
            * self.same_time_factor(query, candidate);
        let mut assumed = 0.0;
        if is_trial {
            assumed = (NEW_ITEM_BEHAVIOR * capped_similarity - observed).max(0.0);
        }

        let mut behavior_share = self.behavior_share(query, scores);
        if self.catalog.are_likes_purchases {
            behavior_share *= PURCHASE_BEHAVIOR_SHARE;
        }
        let behavior_weight = behavior_share * (1.0 + AGREEMENT_WEIGHT * capped_similarity * capped_similarity);
        let fallback = (1.0 - behavior_share) * FALLBACK_CONTENT_WEIGHT * content_similarity;
        SimilarityScore {
            behavior: behavior_weight * observed,
            content: CONTENT_WEIGHT * content_similarity.sqrt() + fallback + behavior_weight * assumed,
        }
    }

    /// Returns about 1 for an item that up to half of the users like, and about 0 for one that all like. Such an item
    /// shares its fans with every other.
    fn best_seller_discount(&self, positives: u32) -> f32 {
        let share = (positives as f32 / (self.user_count as f32 + PRIOR_USERS)).min(1.0);
        let cubed = share * share * share;
        1.0 - cubed * cubed
    }
}

/// Returns how far the same people like two items, from about 0 to 1.
fn behavior_similarity(scores: &ChannelScores, popularity_ratio: f32) -> f32 {
    let vectors = scores.recent_cosines[SHORT_TERM] - FOLD_IN_WEIGHT * scores.cosine;
    let graph = GRAPH_WEIGHT * log_scale(scores.graph, GRAPH_UNIT);
    let transitions = TRANSITIONS_WEIGHT * scaled_transitions(scores, popularity_ratio);
    let penalty = POPULARITY_PENALTY * ln(f64::from(popularity_ratio.max(1.0))) as f32;
    vectors + graph + transitions - penalty
}

fn scaled_transitions(scores: &ChannelScores, popularity_ratio: f32) -> f32 {
    // A transition is normalized only by the likes of its source.
    log_scale(scores.transitions[SHORT_TERM] / popularity_ratio.sqrt(), TRANSITIONS_UNIT)
}

/// Returns true if the viewed item has the term with this number.
fn has_term(query: &CompositeQuery, term: u32) -> bool {
    query.profile_lookup().weights(term).history != 0.0
}

fn shrinkage_factor(positives: u32, shrinkage: f32) -> f32 {
    (positives as f32 + COLD_START_LIKES) / (positives as f32 + shrinkage)
}

/// Returns 1 for two items that were never in one order, and less the more often they were. Complements have the same
/// buyers too, so only content can show that such items are alternatives.
pub(super) fn complement_discount(scores: &ChannelScores) -> f32 {
    1.0 / (1.0 + scores.orders.max(0.0) / ORDERS_UNIT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::items::IndexedItems;
    use docent_placement::hash::fingerprint;

    fn score(viewed_positives: u32, id: &str, positives: u32, scores: ChannelScores) -> f32 {
        let catalog = CatalogAtTraining {
            are_likes_purchases: false,
            last_like_ms: None,
            unliked: Some(vec![fingerprint("unwanted") as u32]),
        };
        let mut items = IndexedItems::default();
        let number = items.push(id.into(), positives, Vec::new());
        let scorer = SimilarityScorer { user_count: 300, catalog, ..SimilarityScorer::default() };
        let query = CompositeQuery { viewed_positives, ..CompositeQuery::default() };
        scorer.score(&query, items.entry(number), &scores).total()
    }

    fn same_fans() -> ChannelScores {
        ChannelScores { recent_cosines: [0.55; 2], cosine: 0.3, graph: 0.01, ..ChannelScores::default() }
    }

    fn only_content(content: f32) -> ChannelScores {
        ChannelScores { content, ..ChannelScores::default() }
    }

    #[test]
    fn content_alone_lifts_a_new_item_but_not_an_unwanted_one() {
        let neighbour = score(100, "neighbour", 100, same_fans());
        assert!(score(100, "new", 0, only_content(0.8)) > neighbour);
        assert!(score(100, "new", 0, only_content(0.2)) < neighbour);
        assert!(score(100, "unwanted", 0, only_content(1.0)) < neighbour);
    }

    #[test]
    fn a_page_tries_few_of_the_new_items_with_a_common_term_and_all_with_a_rare_one() {
        let scorer = SimilarityScorer {
            catalog: CatalogAtTraining { unliked: Some(Vec::new()), ..CatalogAtTraining::default() },
            trial_pages: Some(10.0),
            term_item_counts: vec![0, 500, 3],
            ..SimilarityScorer::default()
        };
        let query = CompositeQuery { profile: vec![(0, 0.5), (1, 0.6), (2, 0.8)], ..CompositeQuery::default() };
        // The first term is an axis of the embeddings.
        for (term_count, expected) in [(1, 1_000..=1_000), (2, 5..=40), (3, 1_000..=1_000)] {
            let mut trial_count = 0;
            for number in 0..1_000 {
                let mut entry = ItemEntry::new(format!("new-{number}").into(), 0, Vec::new());
                entry.terms = query.profile[..term_count].to_vec();
                trial_count += u32::from(scorer.is_trial(&query, &entry, &ChannelScores::default()));
            }
            assert!(expected.contains(&trial_count), "{trial_count}");
        }
    }

    #[test]
    fn the_more_items_are_new_the_fewer_pages_try_each() {
        let catalog = CatalogAtTraining { last_like_ms: Some(DAY_MS), ..CatalogAtTraining::default() };
        let established = Item::stub(docent_types::ItemId::new("a").unwrap());
        for (new_count, pages) in [(3, Some(10.0)), (50, Some(5.0)), (99, Some(2.0)), (100, None)] {
            let mut sample = vec![Item { published_ms: Some(DAY_MS), ..established.clone() }; new_count];
            sample.resize(100, established.clone());
            assert_eq!(catalog.trial_pages(&sample), pages);
        }
    }

    #[test]
    fn complements_and_what_everybody_likes_lose_most_of_their_score() {
        let neighbour = score(100, "neighbour", 100, same_fans());
        assert!(score(100, "card", 100, ChannelScores { orders: 0.3, ..same_fans() }) < neighbour / 2.0);
        assert!(score(100, "milk", 300, same_fans()) < neighbour / 2.0);
    }

    #[test]
    fn where_users_stay_in_their_town_a_new_item_is_similar_only_to_those_in_its_own() {
        let catalog = CatalogAtTraining { unliked: Some(Vec::new()), ..CatalogAtTraining::default() };
        let travel_range = stored_range(&range_parameters(TravelRange { radius_km: 10.0, log_odds: 4.0 }));
        let scorer = SimilarityScorer { user_count: 300, catalog, travel_range, ..SimilarityScorer::default() };
        let new = ItemEntry::new("new".into(), 0, Vec::new());
        for viewed_positives in [0, 100] {
            let query = CompositeQuery { viewed_positives, ..CompositeQuery::default() };
            let [alike_in_town, twin_elsewhere] = [(0.1, 3.0), (1.0, 100.0)].map(|(content, km)| {
                scorer.score(&query, &new, &ChannelScores { km_to_history: Some(km), ..only_content(content) }).total()
            });
            assert!(alike_in_town > twin_elsewhere, "{alike_in_town} and {twin_elsewhere}");
        }
    }

    #[test]
    fn even_weak_content_decides_for_a_viewed_item_without_likes() {
        assert!(score(0, "unwanted", 0, only_content(0.03)) > score(0, "popular", 100, same_fans()));
    }
}
