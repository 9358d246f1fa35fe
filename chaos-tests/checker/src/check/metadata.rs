//! Checks that the cluster metadata never goes back in time: every node ends up with what was created and without what
//! was removed, and no import number is assigned twice.
//!
//! An object is changed only after its previous change was acknowledged. The order of the writes therefore needs no
//! search. A change that was not acknowledged leaves it open whether the object exists.

use super::{CheckVerdict, ViolationCollector};
use crate::history::{History, Observation};
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn check(history: &History) -> CheckVerdict {
    let mut violations = ViolationCollector::default();
    let mut required: BTreeSet<&String> = BTreeSet::new();
    let mut removed: BTreeSet<&String> = BTreeSet::new();
    let mut imports_by_number: BTreeMap<u32, &String> = BTreeMap::new();
    let mut has_unread_writes = false;
    for observation in &history.observations {
        let at_us = Some(observation.at_us);
        match &observation.fact {
            Observation::MetadataCreated { object, import_number } => {
                has_unread_writes = true;
                required.insert(object);
                removed.remove(object);
                if let Some(number) = import_number
                    && let Some(earlier) = imports_by_number.insert(*number, object)
                {
                    let message = format!("{earlier} and {object} both got the number {number}");
                    violations.add("number reused", message, Vec::new(), at_us);
                }
            }
            Observation::MetadataRemoved { object, is_acked } => {
                has_unread_writes = true;
                required.remove(object);
                if *is_acked {
                    removed.insert(object);
                } else {
                    removed.remove(object);
                }
            }
            Observation::MetadataListed { member, objects } => {
                has_unread_writes = false;
                violations.checked_count += (required.len() + removed.len()) as u64;
                for object in required.iter().filter(|object| !objects.contains(object.as_str())) {
                    let message = format!("{member} lacks {object}, whose creation was acknowledged");
                    violations.add("lost", message, Vec::new(), at_us);
                }
                for object in removed.iter().filter(|object| objects.contains(object.as_str())) {
                    let message = format!("{member} has {object}, whose removal was acknowledged");
                    violations.add("revived", message, Vec::new(), at_us);
                }
            }
            _ => {}
        }
    }
    if has_unread_writes && violations.violation_count == 0 {
        return CheckVerdict::Unknown { reason: "no node listed its metadata after the last change".to_owned() };
    }
    violations.into_verdict("no key, scenario or import was created")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::history_builder::{HistoryBuilder, violation_kinds};
    use crate::names::MemberName;

    fn history_with_changes() -> HistoryBuilder {
        let mut builder = HistoryBuilder::new();
        for (object, import_number) in [("import-1", Some(1)), ("key-2", None), ("key-3", None)] {
            builder.observe(1, Observation::MetadataCreated { object: object.to_owned(), import_number });
        }
        builder.observe(2, Observation::MetadataRemoved { object: "key-2".to_owned(), is_acked: true });
        builder.observe(3, Observation::MetadataRemoved { object: "key-3".to_owned(), is_acked: false });
        builder
    }

    fn verdict_for_listing(objects: &[&str]) -> CheckVerdict {
        let mut builder = history_with_changes();
        let objects = objects.iter().map(|object| (*object).to_owned()).collect();
        builder.observe(9, Observation::MetadataListed { member: MemberName::node(1), objects });
        check(&builder.history)
    }

    #[test]
    fn only_acknowledged_changes_must_hold() {
        assert!(verdict_for_listing(&["import-1"]).is_pass());
        assert!(verdict_for_listing(&["import-1", "key-3", "key-4"]).is_pass());
        assert_eq!(violation_kinds(&verdict_for_listing(&[])), ["lost"]);
        assert_eq!(violation_kinds(&verdict_for_listing(&["import-1", "key-2"])), ["revived"]);
    }

    #[test]
    fn two_imports_must_not_share_a_number() {
        let mut builder = history_with_changes();
        builder.observe(4, Observation::MetadataCreated { object: "import-4".to_owned(), import_number: Some(1) });
        assert_eq!(violation_kinds(&check(&builder.history)), ["number reused"]);
    }

    #[test]
    fn changes_that_were_never_read_back_do_not_pass() {
        assert!(matches!(check(&history_with_changes().history), CheckVerdict::Unknown { .. }));
    }
}
