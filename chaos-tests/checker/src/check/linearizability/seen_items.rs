//! Checks that seen items are not recommended again. They form a grow-only set that responses must exclude.

use super::super::ViolationCollector;
use super::super::register_writes::{RegisterWrite, RegisterWrites};
use crate::history::{
    CallOutcome, CallResponse, ClientCall, ClientOperation, History, RecordedDegradationKind, UserListKind,
};
use crate::workload::IMPRESSION_TYPE;
use std::collections::{BTreeMap, BTreeSet};

/// Reports recommendations of items for which the user has an acknowledged event. Users who were erased or may have
/// opted out are left to the consent checker. A list of items to buy again consists of seen items.
pub(in super::super) fn check(history: &History, violations: &mut ViolationCollector) {
    let mut seen: BTreeMap<(&str, &str), (u64, u64)> = BTreeMap::new();
    let mut consents: BTreeMap<&str, Vec<RegisterWrite<bool>>> = BTreeMap::new();
    let mut erased: BTreeSet<&str> = BTreeSet::new();
    let deleted_event_id = |operation: &'_ ClientOperation| match &operation.call {
        ClientCall::DeleteEvent { event_id, .. } => Some(event_id.clone()),
        _ => None,
    };
    let deleted_events: BTreeSet<String> = history.operations.iter().filter_map(deleted_event_id).collect();
    for operation in
        history.operations.iter().filter(|operation| !matches!(operation.outcome, CallOutcome::Rejected(_)))
    {
        match (&operation.call, operation.response()) {
            (ClientCall::Event { event_id, .. }, _) if deleted_events.contains(event_id) => {}
            (ClientCall::Event { event_type, .. }, _) if event_type == IMPRESSION_TYPE => {}
            (ClientCall::Event { user, item, .. }, Some(CallResponse::Event { outcome, .. }))
                if outcome.is_stored() =>
            {
                let acked = (operation.acked_us().unwrap_or(u64::MAX), operation.id);
                let first = seen.entry((user, item)).or_insert(acked);
                *first = acked.min(*first);
            }
            (ClientCall::SetConsent { user, consent }, _) => consents.entry(user).or_default().push(RegisterWrite {
                id: operation.id,
                called_us: operation.called_us,
                acked_us: operation.acked_us(),
                value: consent.recommend,
            }),
            (ClientCall::EraseUser { user }, _) => drop(erased.insert(user)),
            _ => {}
        }
    }
    let consents: BTreeMap<&str, RegisterWrites<bool>> =
        consents.into_iter().map(|(user, writes)| (user, RegisterWrites::new(writes))).collect();
    for operation in &history.operations {
        let (Some(user), Some(recommendation)) = (operation.call.user(), operation.recommendation()) else { continue };
        if operation.call.user_list().is_some_and(|call| call.list == UserListKind::BuyAgain {}) {
            continue;
        }
        let returned_us = operation.returned_us.unwrap_or(u64::MAX);
        let may_have_opted_out = consents.get(user).is_some_and(|register| {
            register.visible_writes(operation.called_us, returned_us).0.iter().any(|write| !write.value)
        });
        if may_have_opted_out
            || erased.contains(user)
            || recommendation.has_degradation(RecordedDegradationKind::UserState)
        {
            continue;
        }
        violations.checked_count += 1;
        for item in &recommendation.items {
            let Some((acked, event)) = seen.get(&(user, item.id.as_str())) else { continue };
            if *acked < operation.called_us {
                let message =
                    format!("{} is recommended to {user} by {} after an acked event of it", item.id, operation.gateway);
                violations.add("seen item shown", message, vec![*event, operation.id], operation.returned_us);
            }
        }
    }
}
