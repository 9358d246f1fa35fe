//! Checks that the rows of a page come from one model version and have no item in common.

use super::super::ViolationCollector;
use crate::history::{ClientOperation, History, RecordedRecommendation};
use std::collections::BTreeMap;

pub(super) fn check(history: &History, violations: &mut ViolationCollector) {
    let mut rows_by_page: BTreeMap<&str, Vec<(&ClientOperation, &RecordedRecommendation)>> = BTreeMap::new();
    for operation in &history.operations {
        let Some(page) = operation.call.user_list().and_then(|call| call.page.as_deref()) else { continue };
        let Some(row) = operation.recommendation() else { continue };
        let earlier_rows = rows_by_page.entry(page).or_default();
        for (earlier_operation, earlier_row) in earlier_rows.iter() {
            let ids = vec![earlier_operation.id, operation.id];
            if earlier_row.version != row.version {
                let message = format!("two rows of page {page} come from different model versions");
                violations.add("mixed versions", message, ids.clone(), operation.returned_us);
            }
            if let Some(item) = row.items.iter().find(|item| earlier_row.items.iter().any(|other| other.id == item.id))
            {
                let message = format!("{} is in two rows of page {page}", item.id);
                violations.add("repeated item", message, ids, operation.returned_us);
            }
        }
        earlier_rows.push((operation, row));
    }
}
