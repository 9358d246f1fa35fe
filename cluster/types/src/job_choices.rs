//! What a training job has decided from its data, and what serving therefore does while the version is live.
//!
//! A version's record, its backup and the API have the choices among their metrics, and so they are activated, rolled
//! back and restored with the version. Only this module knows their names there.

use crate::ItemId;
use crate::goal::OutcomeLevel;
use crate::product::{PRODUCT_ID_PREFIX, product_id_for_value};
use crate::quality::sequence::SequenceStatus;
use serde::{Deserialize, Serialize, Serializer};
use std::collections::BTreeMap;
use std::ops::{Bound, Deref};

const RECENT_LIKES_PREFIX: &str = "recent_likes.";
const REPORTED_PURCHASES: &str = "reported_purchases";
const GOAL_LEVEL: &str = "goal_level";
const SAMPLED_ORDERS: &str = "orders.sampled";
const ANCILLARY_ITEM_PREFIX: &str = "ancillary.item.";
const ANCILLARY_PRODUCT_PREFIX: &str = "ancillary.product.";
const ENDED_SEARCH_KINDS: &str = "ended_search.kinds";
const POPULARITY_HALF_LIFE: &str = "popularity.half_life_hours";
const RATING_WEIGHT: &str = "ratings.weight";
const RATINGS_OUTWEIGH_CHOICES: &str = "ratings.outweigh_choices";
const VARIANT_ASSOCIATIONS: &str = "variant_associations";
const SEQUENCE_STATUS: &str = "sequence.status";
const SIMILARITY_WEIGHT_PREFIX: &str = "similar.weight.";
const SELECTION_POSITIVES: &str = "selection.positives";
const SELECTION_REUSES: &str = "selection.reuses";
const TREES_WITHIN_VISIT: &str = "selection.trees.within_visit";
const TREES_AT_VISIT_START: &str = "selection.trees.visit_start";

type MetricsByName = BTreeMap<String, f64>;

/// The choices of one job. The default is that of a job which has made none.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct JobChoices {
    pub goal: GoalEvidence,
    pub orders: OrderFindings,
    /// The number of categories, tags and words whose items the term `ended_search` lowers after a purchase.
    pub ended_search_kinds: u64,
    /// The half-life of the short memory by which popular items are ranked, unless the slow decay alone does as well.
    pub popularity_half_life_hours: Option<u16>,
    /// `None` if too few dislikes were held out to weigh ratings.
    pub ratings: Option<RatingChoice>,
    /// The number of associations between the variants of products.
    pub variant_associations: u64,
    /// `None` if the job did not consider a sequence model.
    pub sequence_model: Option<SequenceStatus>,
    /// The fitted parameters of similar items by name, or nothing if they keep their defaults.
    pub similarity_weights: BTreeMap<String, f32>,
    /// `None` if the next job must select the ranker, the sequence model and the half-life again.
    pub selection: Option<ModelSelection>,
}

/// A cross-validation that has found a learned ranker better than fixed weights. Later jobs can reuse its results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelSelection {
    pub trees: TreeSelection,
    /// The size of the data on which it was made, including the held-out positives.
    pub positives: u64,
    /// The number of jobs that have reused it, including this one.
    pub reuse_count: u8,
}

/// The kinds of requests for which boosted trees improve the ranker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreeSelection {
    pub within_visit: bool,
    pub visit_start: bool,
}

/// The counts from which a version's goal follows, together with the schema.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct GoalEvidence {
    /// The number of recent likes of each event type that has any.
    pub recent_likes: BTreeMap<String, u64>,
    /// The number of recent purchases that a backend has reported, if they are enough to bound the weight of unnamed
    /// visitors.
    pub reported_purchases: Option<u64>,
    /// The goal of the likes that a backend has reported, if `recent_likes`, which include the claims of pages, suggest
    /// another.
    pub reported_level: Option<OutcomeLevel>,
}

/// What a job has found in its sample of orders and visits.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct OrderFindings {
    /// The number of orders in the sample.
    pub sampled_orders: u64,
    pub ancillary_items: Vec<AncillaryItem>,
}

/// An item or a product that accompanies orders regardless of their contents; see [`crate::ancillary`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AncillaryItem {
    pub id: ItemId,
    /// The share of the sampled orders or visits that have it.
    pub share: f64,
}

impl AncillaryItem {
    /// Returns the product's value of the product attribute, or `None` for an item.
    pub fn product_value(&self) -> Option<&str> {
        self.id.as_str().strip_prefix(PRODUCT_ID_PREFIX)
    }

    /// Returns the name under which a schema declares it.
    pub fn name(&self) -> &str {
        self.product_value().unwrap_or(self.id.as_str())
    }
}

/// How a version weighs the ratings of other users.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct RatingChoice {
    /// The weight of the term `ratings`.
    pub weight: f32,
    /// True if held-out likes only tell what was shown, so that a low NDCG is no evidence against the version.
    pub outweighs_likes: bool,
}

/// Iterates over the metrics whose names begin with `prefix`, and strips it.
fn with_prefix<'a>(metrics: &'a MetricsByName, prefix: &'a str) -> impl Iterator<Item = (&'a str, f64)> {
    let from_prefix = metrics.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
    from_prefix.map_while(move |(name, value)| Some((name.strip_prefix(prefix)?, *value)))
}

impl JobChoices {
    /// Returns true if a low NDCG is no evidence against the version; see [`RatingChoice::outweighs_likes`].
    pub fn do_ratings_outweigh_likes(&self) -> bool {
        self.ratings.is_some_and(|ratings| ratings.outweighs_likes)
    }

    /// Takes over what an incremental job does not choose again, because it keeps the ranker of its `parent`.
    pub fn inherit_from(&mut self, parent: &JobChoices) {
        self.ratings = parent.ratings;
        self.popularity_half_life_hours = parent.popularity_half_life_hours;
        self.ended_search_kinds = parent.ended_search_kinds;
    }

    /// Reads the choices in a version's metrics.
    pub fn from_metrics(metrics: &MetricsByName) -> JobChoices {
        let count = |name: &str| metrics.get(name).map(|count| *count as u64);
        let levels = [OutcomeLevel::Engagement, OutcomeLevel::Preference, OutcomeLevel::Purchase];
        let recent_likes = with_prefix(metrics, RECENT_LIKES_PREFIX);
        let goal = GoalEvidence {
            recent_likes: recent_likes.map(|(name, likes)| (name.to_owned(), likes as u64)).collect(),
            reported_purchases: count(REPORTED_PURCHASES),
            reported_level: count(GOAL_LEVEL).and_then(|level| levels.get(level as usize).copied()),
        };

        let items = with_prefix(metrics, ANCILLARY_ITEM_PREFIX).map(|(id, share)| (ItemId::new(id).ok(), share));
        let products =
            with_prefix(metrics, ANCILLARY_PRODUCT_PREFIX).map(|(value, share)| (product_id_for_value(value), share));
        let ancillary_items = items.chain(products).filter_map(|(id, share)| Some(AncillaryItem { id: id?, share }));

        let selection = count(SELECTION_POSITIVES).map(|positives| ModelSelection {
            trees: TreeSelection {
                within_visit: metrics.contains_key(TREES_WITHIN_VISIT),
                visit_start: metrics.contains_key(TREES_AT_VISIT_START),
            },
            positives,
            reuse_count: count(SELECTION_REUSES).unwrap_or(0) as u8,
        });
        let outweighs_likes = metrics.contains_key(RATINGS_OUTWEIGH_CHOICES);
        let similarity_weights = with_prefix(metrics, SIMILARITY_WEIGHT_PREFIX);
        JobChoices {
            goal,
            orders: OrderFindings {
                sampled_orders: count(SAMPLED_ORDERS).unwrap_or(0),
                ancillary_items: ancillary_items.collect(),
            },
            ended_search_kinds: count(ENDED_SEARCH_KINDS).unwrap_or(0),
            popularity_half_life_hours: metrics.get(POPULARITY_HALF_LIFE).map(|hours| *hours as u16),
            ratings: metrics.get(RATING_WEIGHT).map(|weight| RatingChoice { weight: *weight as f32, outweighs_likes }),
            variant_associations: count(VARIANT_ASSOCIATIONS).unwrap_or(0),
            sequence_model: count(SEQUENCE_STATUS).and_then(SequenceStatus::from_number),
            similarity_weights: similarity_weights.map(|(name, weight)| (name.to_owned(), weight as f32)).collect(),
            selection,
        }
    }

    /// Returns the metrics from which [`Self::from_metrics`] reads these choices.
    pub fn to_metrics(&self) -> MetricsByName {
        let unless_zero = |count: u64| (count > 0).then_some(count as f64);
        let single_values = [
            (REPORTED_PURCHASES, self.goal.reported_purchases.map(|count| count as f64)),
            (GOAL_LEVEL, self.goal.reported_level.map(|level| f64::from(level as u8))),
            (SAMPLED_ORDERS, unless_zero(self.orders.sampled_orders)),
            (ENDED_SEARCH_KINDS, unless_zero(self.ended_search_kinds)),
            (POPULARITY_HALF_LIFE, self.popularity_half_life_hours.map(f64::from)),
            (RATING_WEIGHT, self.ratings.map(|ratings| f64::from(ratings.weight))),
            (RATINGS_OUTWEIGH_CHOICES, self.do_ratings_outweigh_likes().then_some(1.0)),
            (VARIANT_ASSOCIATIONS, unless_zero(self.variant_associations)),
            (SEQUENCE_STATUS, self.sequence_model.map(|status| f64::from(status as u8))),
            (SELECTION_POSITIVES, self.selection.map(|selection| selection.positives as f64)),
            (SELECTION_REUSES, self.selection.and_then(|selection| unless_zero(selection.reuse_count.into()))),
            (TREES_WITHIN_VISIT, self.selection.and_then(|selection| selection.trees.within_visit.then_some(1.0))),
            (TREES_AT_VISIT_START, self.selection.and_then(|selection| selection.trees.visit_start.then_some(1.0))),
        ];
        let mut metrics = MetricsByName::new();
        metrics.extend(single_values.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))));
        for (event_type, likes) in &self.goal.recent_likes {
            metrics.insert(format!("{RECENT_LIKES_PREFIX}{event_type}"), *likes as f64);
        }
        for item in &self.orders.ancillary_items {
            let prefix = if item.product_value().is_some() { ANCILLARY_PRODUCT_PREFIX } else { ANCILLARY_ITEM_PREFIX };
            metrics.insert(format!("{prefix}{}", item.name()), item.share);
        }
        for (name, weight) in &self.similarity_weights {
            metrics.insert(format!("{SIMILARITY_WEIGHT_PREFIX}{name}"), f64::from(*weight));
        }
        metrics
    }
}

/// A version's metrics by name, with the choices among them already read, because queries consult those. It is stored
/// as the plain map.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(from = "MetricsByName")]
pub struct VersionMetrics {
    by_name: MetricsByName,
    choices: JobChoices,
}

impl crate::metadata::RegisteredModel {
    /// Returns what the version's job has decided.
    pub fn choices(&self) -> &JobChoices {
        &self.metrics.choices
    }
}

impl From<MetricsByName> for VersionMetrics {
    fn from(by_name: MetricsByName) -> VersionMetrics {
        VersionMetrics { choices: JobChoices::from_metrics(&by_name), by_name }
    }
}

impl From<VersionMetrics> for MetricsByName {
    fn from(metrics: VersionMetrics) -> MetricsByName {
        metrics.by_name
    }
}

impl Deref for VersionMetrics {
    type Target = MetricsByName;

    fn deref(&self) -> &MetricsByName {
        &self.by_name
    }
}

impl Extend<(String, f64)> for VersionMetrics {
    fn extend<I: IntoIterator<Item = (String, f64)>>(&mut self, metrics: I) {
        self.by_name.extend(metrics);
        self.choices = JobChoices::from_metrics(&self.by_name);
    }
}

impl Serialize for VersionMetrics {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.by_name.serialize(serializer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn choices_keep_the_names_under_which_released_versions_store_them() {
        let stored = [
            ("ancillary.item.POST", 0.4),
            ("ancillary.product.bag.large", 0.25),
            ("ended_search.kinds", 3.0),
            ("goal_level", 1.0),
            ("orders.sampled", 900.0),
            ("popularity.half_life_hours", 24.0),
            ("ratings.outweigh_choices", 1.0),
            ("ratings.weight", 8.0),
            ("recent_likes.cart", 70.0),
            ("reported_purchases", 20.0),
            ("selection.positives", 250_000.0),
            ("selection.reuses", 3.0),
            ("selection.trees.visit_start", 1.0),
            ("sequence.status", 2.0),
            ("similar.weight.same.seller", 1.5),
            ("variant_associations", 12.0),
        ];
        let stored: MetricsByName = stored.map(|(name, value)| (name.to_owned(), value)).into();
        let choices = JobChoices::from_metrics(&stored);
        assert_eq!(choices.to_metrics(), stored);
        assert_eq!(choices.goal.reported_level, Some(OutcomeLevel::Preference));
        assert_eq!(choices.sequence_model, Some(SequenceStatus::Dropped));
        let ancillary = choices.orders.ancillary_items.iter().map(|item| (item.name(), item.product_value().is_some()));
        assert_eq!(Vec::from_iter(ancillary), [("POST", false), ("bag.large", true)]);

        let measurements: MetricsByName = [("ndcg@20".to_owned(), 0.3), ("similar.fit.gain".to_owned(), 0.1)].into();
        assert_eq!(JobChoices::from_metrics(&measurements), JobChoices::default());
        assert!(JobChoices::default().to_metrics().is_empty());
    }
}
