//! Checks a user's record, whether it was read from the running cluster, a backup or an export.

use super::person::{PersonHistory, merge_account};
use super::report;
use crate::check::ViolationCollector;
use crate::history::{ConsentFlag, IdentityCall, IdentityOperation, RecordedUserState};
use std::collections::BTreeMap;

/// A read that saw the state at some time between `from_us` and `until_us`.
pub(super) struct RecordRead {
    /// A description of the read, for violation messages.
    pub(super) name: String,
    pub(super) from_us: u64,
    pub(super) until_us: u64,
}

impl RecordRead {
    pub(super) fn from_operation(operation: &IdentityOperation) -> RecordRead {
        RecordRead { name: operation.to_string(), from_us: operation.called_us, until_us: operation.returned_us }
    }

    pub(super) fn report(&self, violations: &mut ViolationCollector, kind: &str, message: String) {
        report(violations, kind, format!("{}: {message}", self.name), self.until_us);
    }
}

/// Checks the record of `user`; `state` is `None` if there is none. An alias has its account's consent and blocks.
pub(super) fn check(
    person: &PersonHistory<'_>,
    user: &str,
    state: Option<&RecordedUserState>,
    read: &RecordRead,
    violations: &mut ViolationCollector,
) {
    check_consent(person, user, state, read, violations);
    let empty = RecordedUserState::default();
    let state = state.unwrap_or(&empty);
    check_blocks(person, user, state, read, violations);
    check_links(person, user, state, read, violations);
}

fn check_consent(
    person: &PersonHistory<'_>,
    user: &str,
    state: Option<&RecordedUserState>,
    read: &RecordRead,
    violations: &mut ViolationCollector,
) {
    for flag in ConsentFlag::ALL.iter().copied() {
        let is_allowed = state.is_none_or(|state| state.consent.allows(flag));
        if !is_allowed {
            if !person.calls(IdentityCall::OptOut { flag }).any(|opt_out| opt_out.called_us <= read.until_us) {
                read.report(
                    violations,
                    "phantom opt-out",
                    format!("{user} has {flag} off, which this person never set"),
                );
            }
        } else if let Some(opt_out) = person.opt_out_in_force(user, flag, read.from_us) {
            // An erased id keeps its opt-outs, but shows them only when it has a record again.
            let may_be_hidden = state.is_none() && person.may_be_erased(opt_out.called_us, read.until_us);
            if !may_be_hidden {
                read.report(violations, "opt-out lost", format!("{user} allows {flag} after {opt_out}"));
            }
        }
    }
}

fn check_blocks(
    person: &PersonHistory<'_>,
    user: &str,
    state: &RecordedUserState,
    read: &RecordRead,
    violations: &mut ViolationCollector,
) {
    for (item, block) in person.blocks_in_force(user, read.from_us, read.until_us) {
        if !state.blocks.contains(item) {
            read.report(violations, "block lost", format!("{user} does not block {item} after {block}"));
        }
    }
    for item in &state.blocks {
        let Some(block) = person.calls(IdentityCall::Block { item: item.clone() }).next() else {
            read.report(violations, "phantom block", format!("{user} blocks {item}, which this person never blocked"));
            continue;
        };
        if let Some(erasure) = person.erasure_covering(block, read.from_us) {
            read.report(violations, "erased block kept", format!("{user} blocks {item} after {erasure}"));
        }
    }
}

fn check_links(
    person: &PersonHistory<'_>,
    user: &str,
    state: &RecordedUserState,
    read: &RecordRead,
    violations: &mut ViolationCollector,
) {
    for merge in person.merges().filter(|merge| merge.is_acked_before(read.from_us)) {
        let account = merge_account(merge);
        let lacks_account = merge.user == user && state.merged_into.as_deref() != account;
        let lacks_alias = account == Some(user) && !state.merged.contains(&merge.user);
        if (lacks_account || lacks_alias) && !person.may_be_erased(merge.called_us, read.until_us) {
            read.report(violations, "merge lost", format!("{user} does not show {merge}"));
        }
    }
    if let Some(account) = &state.merged_into {
        check_link_is_explained(person, user, account, read, violations);
    }
    for visitor in &state.merged {
        check_link_is_explained(person, visitor, user, read, violations);
    }
}

/// Checks that a merge may have made the link, and that no erasure must have ended it since.
fn check_link_is_explained(
    person: &PersonHistory<'_>,
    visitor: &str,
    account: &str,
    read: &RecordRead,
    violations: &mut ViolationCollector,
) {
    let last_merge = person
        .calls(IdentityCall::Merge { account: account.to_owned() })
        .filter(|merge| merge.user == visitor && merge.called_us <= read.until_us)
        .max_by_key(|merge| merge.effect_complete_us());
    let Some(last_merge) = last_merge else {
        let message = format!("{visitor} is linked to {account}, but no such merge can have succeeded");
        return read.report(violations, "link without merge", message);
    };
    if let Some(erasure) = person.erasure_covering(last_merge, read.from_us) {
        read.report(violations, "erased link kept", format!("{visitor} is linked to {account} after {erasure}"));
    }
}

/// Checks records from a quiescent cluster or from one user snapshot: an alias and its account both record their merge,
/// and no alias has aliases.
pub(super) fn check_links_agree(
    states: &BTreeMap<String, RecordedUserState>,
    read: &RecordRead,
    violations: &mut ViolationCollector,
) {
    for (user, state) in states {
        if let Some(account) = &state.merged_into {
            if !state.merged.is_empty() {
                let message = format!("{user} is an alias of {account} and has the aliases {:?}", state.merged);
                read.report(violations, "chain of merges", message);
            }
            if !states.get(account).is_some_and(|account| account.merged.contains(user)) {
                read.report(
                    violations,
                    "one-sided link",
                    format!("{user} is an alias of {account}, which does not list it"),
                );
            }
        }
        for visitor in &state.merged {
            let account = states.get(visitor).and_then(|visitor| visitor.merged_into.as_ref());
            if account != Some(user) {
                read.report(violations, "one-sided link", format!("{user} lists {visitor}, which is not its alias"));
            }
        }
    }
}
