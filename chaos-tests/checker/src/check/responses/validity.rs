//! Checks a single response: version, order, length, scores, and equality with the brute-force result if that is known.

use super::super::ViolationCollector;
use crate::history::{
    ClientCall, ClientOperation, History, Observation, RecordedItem, RecordedItemSource, RecordedRecommendation,
    UserListKind,
};
use crate::workload::IMPRESSION_TYPE;
use std::collections::{BTreeMap, BTreeSet};

/// Validates responses against reference data from the whole history.
pub(super) struct ResponseValidator<'a> {
    /// The lowest and highest score that each model version can produce.
    score_ranges: BTreeMap<u64, (f32, f32)>,
    /// Items that a user may have seen or blocked at some time.
    seen_or_blocked: BTreeMap<&'a str, BTreeSet<&'a str>>,
    /// Items that may have been taken down or removed at some time.
    removed_items: BTreeSet<&'a str>,
}

impl<'a> ResponseValidator<'a> {
    pub(super) fn from_history(history: &'a History) -> ResponseValidator<'a> {
        let mut validator = ResponseValidator {
            score_ranges: BTreeMap::new(),
            seen_or_blocked: BTreeMap::new(),
            removed_items: BTreeSet::new(),
        };
        for observation in &history.observations {
            if let Observation::ScoreRange { version, min, max } = &observation.fact {
                validator.score_ranges.insert(*version, (*min, *max));
            }
        }
        for operation in &history.operations {
            match &operation.call {
                ClientCall::Event { event_type, .. } if event_type == IMPRESSION_TYPE => {}
                ClientCall::Event { user, item, .. } => {
                    validator.seen_or_blocked.entry(user).or_default().insert(item);
                }
                ClientCall::SetBlocks { user, items } => {
                    validator.seen_or_blocked.entry(user).or_default().extend(items.iter().map(String::as_str));
                }
                ClientCall::TakeDown { item } | ClientCall::DeleteItem { item } => {
                    validator.removed_items.insert(item);
                }
                _ => {}
            }
        }
        validator
    }

    pub(super) fn check(&self, operation: &ClientOperation, violations: &mut ViolationCollector) {
        let Some(recommendation) = operation.recommendation() else { return };
        let mut report =
            |kind: &str, message: String| violations.add(kind, message, vec![operation.id], operation.returned_us);
        let gateway = operation.gateway;
        if recommendation.version.is_none() {
            report("no version", format!("a response from {gateway} does not name its model version"));
        }
        let ids: BTreeSet<&str> = recommendation.items.iter().map(|item| item.id.as_str()).collect();
        if ids.len() < recommendation.items.len() {
            report("repeated item", format!("a response from {gateway} contains an item twice"));
        }
        if let Some((before, after)) = find_out_of_order(&ranked_items(&operation.call, recommendation)) {
            let message = format!("{} ({}) comes before {} ({})", before.id, before.score, after.id, after.score);
            report("out of order", message);
        }
        let (n, excluded) = requested_size_and_exclusions(&operation.call);
        if recommendation.items.len() > n {
            report(
                "too many items",
                format!("{} items were returned, but only {n} were requested", recommendation.items.len()),
            );
        }
        if let Some(shown) = excluded.and_then(|excluded| excluded.iter().find(|id| ids.contains(id.as_str()))) {
            report("excluded item shown", format!("{shown} was excluded by the query"));
        }
        if let Some(available) = self.min_available_items(operation, recommendation)
            && recommendation.items.len() < n.min(available)
        {
            let message = format!(
                "{} items were returned, but {n} were requested and at least {available} are eligible",
                recommendation.items.len()
            );
            report("too few items", message);
        }
        let has_formula = operation.call.user_list().is_some_and(|call| call.list == UserListKind::WithFormula {});
        if let Some(UserListKind::Search { items }) = operation.call.user_list().map(|call| &call.list) {
            // The scores of a search are not on the model's scale, so their range says nothing.
            if let Some(id) = ids.iter().find(|id| !items.contains(**id)) {
                report("excluded item shown", format!("{id} is not among the search's hits"));
            }
        } else if !has_formula && let Some(item) = self.find_out_of_range_score(recommendation) {
            let version = recommendation.version.unwrap_or_default();
            report(
                "mixed versions",
                format!("{} has score {}, which is outside the range of version {version}", item.id, item.score),
            );
        }
        if let Some(oracle) = recommendation.oracle.as_ref().filter(|_| recommendation.has_full_coverage())
            && let Some(message) = describe_difference(&recommendation.items, oracle)
        {
            report("differs from brute force", message);
        }
    }

    /// Returns an item whose score is outside the range of the response's version, which indicates mixed versions.
    fn find_out_of_range_score<'l>(&self, recommendation: &'l RecordedRecommendation) -> Option<&'l RecordedItem> {
        let (min, max) = self.score_ranges.get(&recommendation.version?)?;
        let is_of_model =
            |item: &&RecordedItem| !matches!(item.source, RecordedItemSource::Popular | RecordedItemSource::History);
        recommendation.items.iter().filter(is_of_model).find(|item| !(*min..=*max).contains(&item.score))
    }

    /// Returns a lower bound on the items available to a response with full coverage, or `None` if it is unknown.
    fn min_available_items(
        &self,
        operation: &ClientOperation,
        recommendation: &RecordedRecommendation,
    ) -> Option<usize> {
        if !recommendation.has_full_coverage() {
            return None;
        }
        let item_count = usize::try_from(recommendation.coverage.as_ref()?.items).ok()?;
        let (_, excluded) = requested_size_and_exclusions(&operation.call);
        let hidden_count = match &operation.call {
            ClientCall::Recommend { user, .. } => self.seen_or_blocked.get(user.as_str()).map_or(0, BTreeSet::len),
            ClientCall::Popular { .. } => 0,
            _ => return None,
        };
        Some(item_count.saturating_sub(hidden_count + self.removed_items.len() + excluded.map_or(0, BTreeSet::len)))
    }
}

/// Returns the requested number of items and the exclusions.
fn requested_size_and_exclusions(call: &ClientCall) -> (usize, Option<&BTreeSet<String>>) {
    match call {
        ClientCall::Recommend { n, exclude, .. } => (*n as usize, Some(exclude)),
        ClientCall::Similar { n, .. } | ClientCall::Popular { n } | ClientCall::Trending { n } => (*n as usize, None),
        ClientCall::UserList(call) => (call.n as usize, None),
        _ => (usize::MAX, None),
    }
}

/// Returns the items that must be in order of their scores. Trials and reserved items have fixed positions instead.
fn ranked_items<'a>(call: &ClientCall, recommendation: &'a RecordedRecommendation) -> Vec<&'a RecordedItem> {
    // A further round of fetching rescores further items, which a formula may lift above those of the first round.
    if call.user_list().is_some_and(|call| call.list == UserListKind::WithFormula {}) {
        return Vec::new();
    }
    let mut ranked: Vec<&RecordedItem> = recommendation.items.iter().collect();
    ranked.retain(|item| item.source != RecordedItemSource::Trial);
    if let Some(UserListKind::WithReserve { items }) = call.user_list().map(|call| &call.list) {
        ranked.retain(|item| !items.contains(&item.id));
    }
    ranked
}

/// Returns the first adjacent items of the same source that are not sorted by descending score and then ascending id.
fn find_out_of_order<'a>(items: &[&'a RecordedItem]) -> Option<(&'a RecordedItem, &'a RecordedItem)> {
    let is_wrong = |before: &RecordedItem, after: &RecordedItem| {
        before.source == after.source
            && (after.score > before.score
                || (after.score == before.score && after.id < before.id)
                || before.score.is_nan())
    };
    items.windows(2).find_map(|pair| is_wrong(pair[0], pair[1]).then_some((pair[0], pair[1])))
}

/// Describes the first difference from the brute-force result, comparing ids and the bits of scores.
fn describe_difference(items: &[RecordedItem], oracle: &[RecordedItem]) -> Option<String> {
    if items.len() != oracle.len() {
        return Some(format!("{} items were returned, but brute force finds {}", items.len(), oracle.len()));
    }
    let differs = |(item, expected): &(&RecordedItem, &RecordedItem)| {
        item.id != expected.id || item.score.to_bits() != expected.score.to_bits()
    };
    let (position, (item, expected)) = items.iter().zip(oracle).enumerate().find(|(_, pair)| differs(pair))?;
    Some(format!(
        "position {position} has {} ({}), but brute force finds {} ({})",
        item.id, item.score, expected.id, expected.score
    ))
}
