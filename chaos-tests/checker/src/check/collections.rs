//! Checks that no list contains an item of another collection, and combines the verdicts of a run's collections.
//!
//! Other mix-ups need no checker of their own. The collections use the same ids for different data, so a misdirected
//! write is lost in one history and unexplained in the other.

use super::{CheckVerdict, MAX_REPORTED_VIOLATIONS, ViolationCollector};
use crate::collections::OWN_ITEM_PREFIX;
use crate::history::History;

pub(super) fn check(collection: &str, history: &History) -> CheckVerdict {
    let mut violations = ViolationCollector::default();
    for operation in &history.operations {
        let Some(recommendation) = operation.recommendation() else { continue };
        for owner in recommendation.items.iter().filter_map(|item| item.id.strip_prefix(OWN_ITEM_PREFIX)) {
            violations.checked_count += 1;
            if owner != collection {
                let message = format!("a list from {} has an item of collection {owner}", operation.gateway);
                violations.add("foreign item", message, vec![operation.id], operation.returned_us);
            }
        }
    }
    violations.into_verdict("no list had an item that only one collection has")
}

/// Adds the verdict of one more collection to that of the others. The worse one prevails.
pub(super) fn combine(others: CheckVerdict, collection: &str, mut verdict: CheckVerdict) -> CheckVerdict {
    use CheckVerdict::{Fail, NotApplicable, Pass, Unknown};
    let prefix = format!("in collection {collection}: ");
    match &mut verdict {
        Fail { evidence, .. } => evidence.iter_mut().for_each(|violation| violation.message.insert_str(0, &prefix)),
        Unknown { reason } => reason.insert_str(0, &prefix),
        Pass { .. } | NotApplicable { .. } => {}
    }
    match (others, verdict) {
        (Fail { count, mut evidence }, Fail { count: added_count, evidence: added_evidence }) => {
            evidence.extend(added_evidence);
            evidence.truncate(MAX_REPORTED_VIOLATIONS);
            Fail { count: count + added_count, evidence }
        }
        (failed @ Fail { .. }, _) | (_, failed @ Fail { .. }) => failed,
        (unknown @ Unknown { .. }, _) | (_, unknown @ Unknown { .. }) => unknown,
        (Pass { checked }, Pass { checked: added }) => Pass { checked: checked + added },
        (other, NotApplicable { .. }) | (NotApplicable { .. }, other) => other,
    }
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, first_violation, recommend, recorded_recommendation};
    use super::super::{CheckerKind, Expectations, run_checker};
    use super::*;
    use crate::backend::RunPhase;
    use crate::history::{CallOutcome, CallResponse, RecordedItemSource};

    fn history_with_list(item: &str) -> History {
        let list = CallResponse::Recommendations(recorded_recommendation(RecordedItemSource::Popular, &[item]));
        let mut builder = HistoryBuilder::new();
        builder.phase(0, RunPhase::Baseline).call((1, 2), recommend("u1"), CallOutcome::Ok(list));
        builder.history
    }

    #[test]
    fn a_violation_in_any_collection_fails_the_run_and_survives_the_history_file() {
        let verdict_for = |item_in_second: &str| {
            let mut history = history_with_list("only-in-default");
            history.collections.insert("second".to_owned(), history_with_list(item_in_second));
            let mut file = Vec::new();
            history.write(&mut file).unwrap();
            assert_eq!(History::read(file.as_slice()).unwrap(), history);
            run_checker(CheckerKind::Collections, &history, &Expectations::default())
        };
        assert_eq!(verdict_for("only-in-second"), CheckVerdict::Pass { checked: 2 });
        assert!(first_violation(&verdict_for("only-in-default")).message.starts_with("in collection second: "));
    }
}
