//! The metrics that say how a job has limited the scoring terms, and what it could not replay.

use crate::job_choices::{JobChoices, RatingChoice};
use std::collections::BTreeMap;

/// The log odds that an item loses if it has had time to collect likes, and has at most two.
pub const UNLIKED_PENALTY: &str = "scoring.unliked_penalty";
/// Followed by the name of a model term, its weight from 0 to 1.
pub const WEIGHT_PREFIX: &str = "scoring.weight.";
/// Followed by the name of a term that the job's figures leave out. The value is 1.
pub const NOT_REPLAYED_PREFIX: &str = "scoring.not_replayed.";
/// About how many items without likes exceeded the limit of the replay.
pub const OMITTED_ITEMS: &str = "scoring.omitted_items";
/// The number of users with both likes and dislikes in the holdout, and the share of their pairs of a like and a dislike
/// that are in the right order, with the term `ratings` and without it.
pub const RATING_METRICS: [&str; 3] = ["ratings.users", "ratings.auc", "ratings.auc_without"];

/// Returns the notes for a version's summary.
pub(super) fn describe(metrics: &BTreeMap<String, f64>, choices: &JobChoices) -> Vec<String> {
    let mut notes = Vec::new();
    if let Some(penalty) = metrics.get(UNLIKED_PENALTY).filter(|penalty| **penalty > 0.0) {
        notes.push(format!(
            "items that hardly anybody has liked made held-out lists worse, so their log odds are lowered by {penalty}"
        ));
    }
    for (metric, weight) in metrics {
        if let Some(term) = metric.strip_prefix(WEIGHT_PREFIX)
            && *weight < 1.0
        {
            let change = if *weight == 0.0 { "is switched off".to_owned() } else { format!("has the weight {weight}") };
            notes.push(format!("the scoring term {term} made held-out lists worse, so it {change}"));
        }
    }
    match (RATING_METRICS.map(|name| metrics.get(name)), choices.ratings) {
        ([Some(users), Some(auc), Some(without)], Some(RatingChoice { weight, .. })) => notes.push(format!(
            "ratings have the weight {weight}: a held-out like outranks a dislike in {:.1} % of the pairs of {users} \
             users, and in {:.1} % without them",
            100.0 * auc,
            100.0 * without
        )),
        ([Some(_), ..], _) => notes.push("ratings have no weight, because too few dislikes were held out".to_owned()),
        _ => {}
    }
    if choices.do_ratings_outweigh_likes() {
        notes.push("what users rate follows only what they are shown, so NDCG does not judge this version".to_owned());
    }
    if let Some(hours) = choices.popularity_half_life_hours {
        notes.push(format!("new visitors follow the latest likes, so popular items use a half-life of {hours} hours"));
    }
    if choices.ended_search_kinds > 0 {
        notes.push("buyers of some kinds of items do not come back for another, so a purchase lowers them".to_owned());
    }
    let not_replayed: Vec<&str> =
        metrics.keys().filter_map(|metric| metric.strip_prefix(NOT_REPLAYED_PREFIX)).collect();
    if !not_replayed.is_empty() {
        notes.push(format!("scoring terms that were not replayed: {}", not_replayed.join(", ")));
    }
    if let Some(count) = metrics.get(OMITTED_ITEMS) {
        notes.push(format!("the replay used a sample of the items without likes, and left out about {count}"));
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_names_the_terms_that_were_limited_or_not_replayed() {
        let metrics = [("scoring.weight.a", 0.0), ("scoring.weight.b", 1.0), ("scoring.not_replayed.c", 1.0)];
        let notes = describe(&metrics.map(|(name, value)| (name.to_owned(), value)).into(), &JobChoices::default());
        let switched_off = "the scoring term a made held-out lists worse, so it is switched off";
        assert_eq!(notes, [switched_off, "scoring terms that were not replayed: c"]);
    }
}
