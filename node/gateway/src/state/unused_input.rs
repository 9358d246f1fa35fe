//! Counts what the collector on this node has recently not used.

use docent_api::collector::UnusedReason;
use docent_proto::internal::collector::UnusedTotal;
use std::collections::BTreeMap;

/// The time after its last occurrence at which a count is forgotten.
pub const RETENTION_MS: i64 = 24 * 3_600 * 1_000;
/// The most names that a node remembers for one reason. Anybody who has a publishable key can invent names.
pub const MAX_NAMES_PER_REASON: usize = 50;

/// How often one kind of data was not used, and when that last happened.
#[derive(Clone, Copy, Debug, Default)]
struct UnusedDataCount {
    count: u64,
    last_seen_ms: i64,
}

/// The counts of one reason by name. `None` has those without a name, and those whose name was displaced.
type CountsByName = BTreeMap<Option<String>, UnusedDataCount>;

/// What one node has not used since it started, as far as it has occurred again within the last day.
#[derive(Debug, Default)]
pub struct RecentUnusedInput(BTreeMap<UnusedReason, CountsByName>);

impl RecentUnusedInput {
    pub fn add(&mut self, reason: UnusedReason, name: Option<String>, count: u64, now_ms: i64) {
        let counts = self.0.entry(reason).or_default();
        counts.retain(|_, recent| (now_ms - recent.last_seen_ms).abs() < RETENTION_MS);
        if name.is_some() && !counts.contains_key(&name) && counts.len() >= MAX_NAMES_PER_REASON {
            forget_rarest_name(counts);
        }
        let recent = counts.entry(name).or_default();
        recent.count += count;
        recent.last_seen_ms = now_ms;
    }

    pub fn totals(&self, now_ms: i64) -> Vec<UnusedTotal> {
        let mut totals = Vec::new();
        for (reason, counts) in &self.0 {
            for (name, recent) in
                counts.iter().filter(|(_, recent)| (now_ms - recent.last_seen_ms).abs() < RETENTION_MS)
            {
                totals.push(UnusedTotal { reason: reason.name().to_owned(), name: name.clone(), count: recent.count });
            }
        }
        totals
    }
}

/// Moves the smallest count that has a name to those without one.
fn forget_rarest_name(counts: &mut CountsByName) {
    let named = counts.iter().filter(|(name, _)| name.is_some());
    let Some((name, &rarest)) = named.min_by_key(|(_, recent)| (recent.count, recent.last_seen_ms)) else { return };
    let name = name.clone();
    counts.remove(&name);
    let unnamed = counts.entry(None).or_default();
    unnamed.count += rarest.count;
    unnamed.last_seen_ms = unnamed.last_seen_ms.max(rarest.last_seen_ms);
}
