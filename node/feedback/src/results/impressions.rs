//! Counts each item of a list as one impression, however often and by whomever it was reported.
//!
//! The earliest report counts. A report without proof of its list never displaces one that has it.

use super::{ResultTable, list_keys, total_key};
use docent_placement::hash::fingerprint;
use docent_types::ItemId;
use docent_types::results::{OriginId, ResultCounts};

/// A hash that one user's reports of the same impression share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ImpressionKey(u64);

impl ImpressionKey {
    /// `list` is the fingerprint of the recommendation id, and `origin` is the list's origin if that is proven.
    pub(crate) fn new(list: u64, item_id: &str, origin: Option<OriginId>) -> ImpressionKey {
        ImpressionKey(list ^ fingerprint(item_id).rotate_left(1) ^ u64::from(origin.is_some()))
    }
}

/// A report whose contribution is wanted.
pub(super) struct SelectedReport {
    pub(super) key: ImpressionKey,
    pub(super) timestamp_ms: i64,
    pub(super) item_id: ItemId,
    pub(super) origin: Option<OriginId>,
}

/// One user's reports of impressions.
#[derive(Default)]
pub(super) struct ImpressionReports {
    pub(super) selected: Vec<SelectedReport>,
    /// The key and the time of each report that counts with or without the selected ones.
    pub(super) others: Vec<(ImpressionKey, i64)>,
}

impl ImpressionReports {
    /// Adds to `table` the difference that the selected reports make.
    pub(super) fn count_selected(&mut self, table: &mut ResultTable) {
        self.selected.sort_unstable_by_key(|report| (report.key, report.timestamp_ms));
        self.selected.dedup_by_key(|report| report.key);
        self.others.sort_unstable();
        for report in &self.selected {
            let other_ms = earliest_report_ms(&self.others, report.key);
            if other_ms.is_some_and(|other_ms| other_ms <= report.timestamp_ms) {
                continue;
            }
            report.add_to(table, report.timestamp_ms, 1);
            if let Some(other_ms) = other_ms {
                report.add_to(table, other_ms, -1);
            }
        }
    }
}

impl SelectedReport {
    fn add_to(&self, table: &mut ResultTable, timestamp_ms: i64, impressions: i64) {
        let counts = ResultCounts { impressions, ..ResultCounts::default() };
        let Some(origin) = self.origin else {
            table.add(total_key(timestamp_ms, OriginId::UNCOUNTED), counts);
            return;
        };
        for key in list_keys(timestamp_ms, origin, &self.item_id) {
            table.add(key, counts);
        }
    }
}

/// Returns the earliest time that the sorted `reports` have for `key`.
pub(crate) fn earliest_report_ms(reports: &[(ImpressionKey, i64)], key: ImpressionKey) -> Option<i64> {
    let index = reports.partition_point(|(other, _)| *other < key);
    reports.get(index).filter(|(other, _)| *other == key).map(|(_, timestamp_ms)| *timestamp_ms)
}
