//! Carries out `identify` and `alias` calls: merges visitors and stores attributes.
//!
//! Unlike a `PATCH` of a user, such a call is collected data, and may arrive late or twice. It therefore obeys an
//! opt-out and an erasure as an event does. Sites repeat these calls on every page, so one that changes nothing is only
//! read, and adds nothing to the log.

use super::CollectorHandlers;
use super::translate::{TraitUpdate, VisitorMerge, visitor_user_id};
use super::unused::UnusedCounts;
use docent_api::collector::UnusedReason;
use docent_api::operations::Operation;
use docent_gateway::data::merge::ClusterUserShards;
use docent_gateway::data::merge::protocol::{self, CONCURRENT_OPERATIONS};
use docent_gateway::data::users::UserAccess;
use docent_gateway::routing::concurrent::try_join_all;
use docent_runtime::Deadline;
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::import::{UpdateOptions, UserUpdate};
use docent_types::limits::{MAX_ATTRIBUTES, MAX_FUTURE_MS};
use docent_types::opt_out_periods::OptOutPeriods;
use docent_types::user::{Consent, User};
use docent_types::{ErrorKind, Result, UserId};
use std::collections::BTreeMap;

/// What is stored under an id that is not an alias.
struct StoredIdentity {
    /// The user's attributes, or `None` if the user does not exist.
    attributes: Option<BTreeMap<String, String>>,
    /// The user's consent. An erased user keeps their opt-outs.
    consent: Consent,
    /// The time of the latest erasure, in milliseconds since 1970.
    last_erased_ms: Option<i64>,
    opt_out_periods: OptOutPeriods,
}

impl StoredIdentity {
    fn was_erased_since(&self, timestamp_ms: i64) -> bool {
        self.last_erased_ms.is_some_and(|erased_ms| timestamp_ms <= erased_ms)
    }
}

/// A call, or `count` of its traits, that could not be applied.
struct UnappliedCall {
    message_index: u32,
    reason: UnusedReason,
    count: usize,
}

impl UnappliedCall {
    fn for_traits(update: &TraitUpdate, reason: UnusedReason) -> UnappliedCall {
        UnappliedCall { message_index: update.message_index, reason, count: update.changes.len() }
    }
}

/// A merge with the pseudonym of its user.
struct IdentifiedMerge<'a> {
    call: &'a VisitorMerge,
    account: UserId,
}

impl CollectorHandlers<'_> {
    /// Merges the visitors. If several calls name one visitor, the first decides whose visitor it is.
    pub(super) async fn merge_visitors(self, merges: &[VisitorMerge], unused: &mut UnusedCounts) -> Result<()> {
        if merges.is_empty() {
            return Ok(());
        }
        self.gateway.principal().authorize(Operation::MergeUser)?;

        let mut ids = self.gateway.id_translator();
        let mut merges_by_visitor: BTreeMap<UserId, Vec<IdentifiedMerge<'_>>> = BTreeMap::new();
        for call in merges {
            let mut unused = unused.for_message(call.message_index);
            match (ids.identify_user(&visitor_user_id(&call.anonymous_id)), ids.identify_user(&call.user_id)) {
                (Ok(visitor), Ok(account)) if visitor == account => {}
                (Ok(visitor), Ok(account)) => {
                    merges_by_visitor.entry(visitor).or_default().push(IdentifiedMerge { call, account });
                }
                (Err(_), _) => unused.add_named(UnusedReason::MalformedMessage, "anonymousId"),
                (_, Err(_)) => unused.add_named(UnusedReason::MalformedMessage, "userId"),
            }
        }

        let merges_by_visitor: Vec<_> = merges_by_visitor.into_iter().collect();
        for visitors in merges_by_visitor.chunks(CONCURRENT_OPERATIONS) {
            let mut calls = Vec::new();
            for (visitor, merges) in visitors {
                calls.push(self.merge_visitor(visitor, merges));
            }
            count_unapplied(try_join_all(calls).await?, unused);
        }
        Ok(())
    }

    async fn merge_visitor(self, visitor: &UserId, merges: &[IdentifiedMerge<'_>]) -> Result<Vec<UnappliedCall>> {
        let mut unapplied = Vec::new();
        for merge in merges {
            let mut reason = self.try_merge(visitor, merge).await?;
            if reason.is_none() && merge.call.is_alias_call && self.is_known_user(&merge.call.anonymous_id).await? {
                reason = Some(UnusedReason::PreviousIdIsUser);
            }
            if let Some(reason) = reason {
                unapplied.push(UnappliedCall { message_index: merge.call.message_index, reason, count: 1 });
            }
        }
        Ok(unapplied)
    }

    /// Merges a visitor, or returns the reason for not doing so.
    async fn try_merge(self, visitor: &UserId, merge: &IdentifiedMerge<'_>) -> Result<Option<UnusedReason>> {
        let deadline = self.gateway.write_deadline();
        let shards = ClusterUserShards::new(self.gateway, deadline);
        if let Some(link) = protocol::resolve_alias(&shards, visitor).await? {
            return Ok((link.account != merge.account).then_some(UnusedReason::MergeConflict));
        }
        // A merge creates both records, so a late call would bring back the link between an erased person's ids.
        for user_id in [visitor, &merge.account] {
            if self.read_identity(user_id, deadline).await?.was_erased_since(merge.call.timestamp_ms) {
                return Ok(Some(UnusedReason::Erased));
            }
        }
        match protocol::merge(&shards, visitor, &merge.account).await {
            Ok(_) => Ok(None),
            Err(error) if error.kind == ErrorKind::Conflict => Ok(Some(UnusedReason::MergeConflict)),
            Err(error) => Err(error),
        }
    }

    /// Returns true if a user who is not an alias is stored under `named_id`.
    async fn is_known_user(self, named_id: &str) -> Result<bool> {
        let Ok(user_id) = self.gateway.id_translator().identify_user(named_id) else { return Ok(false) };
        let user = UserAccess::new(self.gateway).read_user(&user_id, self.gateway.write_deadline()).await?;
        Ok(user.is_some_and(|user| user.merged_into.is_none()))
    }

    /// Stores the traits, with at most one write for each person.
    pub(super) async fn store_traits(self, updates: &[TraitUpdate], unused: &mut UnusedCounts) -> Result<()> {
        if updates.is_empty() {
            return Ok(());
        }
        // A token has no roles. `identify_user` limits it to its own user.
        if self.gateway.principal().user_token().is_none() {
            self.gateway.principal().authorize(Operation::ChangeUser)?;
        }

        let updates_by_person = self.group_by_person(updates, unused).await?;
        for people in updates_by_person.chunks(CONCURRENT_OPERATIONS) {
            let mut calls = Vec::new();
            for (user_id, updates) in people {
                calls.push(self.store_traits_of_person(user_id, updates));
            }
            count_unapplied(try_join_all(calls).await?, unused);
        }
        Ok(())
    }

    /// Groups the updates by the id that holds their person's data, and sorts each group from the oldest to the newest.
    async fn group_by_person<'a>(
        self,
        updates: &'a [TraitUpdate],
        unused: &mut UnusedCounts,
    ) -> Result<Vec<(UserId, Vec<&'a TraitUpdate>)>> {
        let mut ids = self.gateway.id_translator();
        let mut updates_by_id: BTreeMap<UserId, Vec<&TraitUpdate>> = BTreeMap::new();
        for update in updates {
            match ids.identify_user(&update.user_id) {
                Ok(user_id) => updates_by_id.entry(user_id).or_default().push(update),
                Err(_) => unused.for_message(update.message_index).add_named(UnusedReason::MalformedMessage, "userId"),
            }
        }

        let user_ids: Vec<UserId> = updates_by_id.keys().cloned().collect();
        for user_ids in user_ids.chunks(CONCURRENT_OPERATIONS) {
            let shards = ClusterUserShards::new(self.gateway, self.gateway.write_deadline());
            let mut calls = Vec::new();
            for user_id in user_ids {
                calls.push(protocol::resolve_alias(&shards, user_id));
            }
            for link in try_join_all(calls).await?.into_iter().flatten() {
                let updates_of_alias = updates_by_id.remove(&link.visitor).unwrap_or_default();
                updates_by_id.entry(link.account).or_default().extend(updates_of_alias);
            }
        }
        for updates in updates_by_id.values_mut() {
            updates.sort_by_key(|update| (update.timestamp_ms, update.message_index));
        }
        Ok(updates_by_id.into_iter().collect())
    }

    async fn store_traits_of_person(self, user_id: &UserId, updates: &[&TraitUpdate]) -> Result<Vec<UnappliedCall>> {
        let deadline = self.gateway.write_deadline();
        let stored = self.read_identity(user_id, deadline).await?;

        let mut attributes = stored.attributes.clone().unwrap_or_default();
        let mut applied_updates = Vec::new();
        let mut unapplied = Vec::new();
        for &update in updates {
            if stored.was_erased_since(update.timestamp_ms) {
                unapplied.push(UnappliedCall::for_traits(update, UnusedReason::Erased));
            } else if !stored.consent.collect || stored.opt_out_periods.includes(update.timestamp_ms) {
                unapplied.push(UnappliedCall::for_traits(update, UnusedReason::NotCollected));
            } else {
                let count = apply_changes(update, &mut attributes);
                unapplied.push(UnappliedCall {
                    count,
                    ..UnappliedCall::for_traits(update, UnusedReason::TooManyAttributes)
                });
                applied_updates.push(update);
            }
        }

        let Some(mut user_update) = to_user_update(user_id, &stored, attributes, &applied_updates) else {
            return Ok(unapplied);
        };
        add_change_times(&mut user_update, &applied_updates);
        user_update.max_valid_time_ms = Some(self.gateway.clock().now_ms().saturating_add(MAX_FUTURE_MS));
        if let Some(reason) = self.write_user_update(user_update, deadline).await? {
            unapplied.extend(applied_updates.into_iter().map(|update| UnappliedCall::for_traits(update, reason)));
        }
        Ok(unapplied)
    }

    /// Writes an update, or returns the reason why the shard did not apply it.
    async fn write_user_update(self, update: UserUpdate, deadline: Deadline) -> Result<Option<UnusedReason>> {
        let command_for = |target: &UserId| {
            let mut update = update.clone();
            update.user.user_id = target.clone();
            let options = UpdateOptions::default();
            Ok(UserCommand::ImportUpdates { updates: vec![update], options })
        };
        let write = protocol::write_to_person(
            &ClusterUserShards::new(self.gateway, deadline),
            &update.user.user_id,
            &command_for,
        )
        .await?;
        Ok(match write.outcome {
            UserOutcome::Updated(outcome) if !outcome.skipped.is_empty() => Some(UnusedReason::Erased),
            UserOutcome::Updated(outcome) if !outcome.rejected.is_empty() => Some(UnusedReason::TooManyAttributes),
            UserOutcome::Rejected(_) => Some(UnusedReason::TooManyAttributes),
            _ => None,
        })
    }

    async fn read_identity(self, user_id: &UserId, deadline: Deadline) -> Result<StoredIdentity> {
        let mut user = UserAccess::new(self.gateway).read_user(user_id, deadline).await?;
        let mut erasures = Vec::new();
        if user.is_none() {
            // Only an export shows the marks of an erased user. It is cheap here, because there are no events.
            let records = UserAccess::new(self.gateway).read_stored_page(user_id, None, deadline).await?.records;
            user = records.user;
            erasures = records.erasures;
        }
        Ok(match user {
            Some(User { attributes, consent, last_erased_ms, opt_out_periods, .. }) => {
                StoredIdentity { attributes: Some(attributes), consent, last_erased_ms, opt_out_periods }
            }
            None => StoredIdentity {
                attributes: None,
                consent: erasures.iter().map(|erasure| erasure.consent).fold(Consent::default(), Consent::intersect),
                last_erased_ms: erasures.iter().map(|erasure| erasure.erased_ms).max(),
                opt_out_periods: OptOutPeriods::default(),
            },
        })
    }
}

/// Applies the changes of one call, and returns the number of new attributes for which the user has no room.
fn apply_changes(update: &TraitUpdate, attributes: &mut BTreeMap<String, String>) -> usize {
    attributes.retain(|name, _| update.changes.get(name) != Some(&None));
    let mut dropped_count = 0;
    for (name, value) in &update.changes {
        let Some(value) = value else { continue };
        if attributes.len() < MAX_ATTRIBUTES || attributes.contains_key(name) {
            attributes.insert(name.clone(), value.clone());
        } else {
            dropped_count += 1;
        }
    }
    dropped_count
}

/// Returns the update that gives a user the `new_attributes`, or `None` if there is nothing to write.
///
/// It has the form of an imported line, because the shard skips such a line if the user has been erased since the
/// erasure that it names. It holds only the differences, so that a concurrent change of other attributes is kept.
/// A value that one of `timed_calls` states again is written too, or an older call could still replace it.
fn to_user_update(
    user_id: &UserId,
    stored: &StoredIdentity,
    mut new_attributes: BTreeMap<String, String>,
    timed_calls: &[&TraitUpdate],
) -> Option<UserUpdate> {
    let mut removed_attributes = Vec::new();
    for (name, stored_value) in stored.attributes.iter().flatten() {
        let is_stated = timed_calls.iter().any(|call| call.changes.contains_key(name));
        match new_attributes.get(name) {
            None => removed_attributes.push(name.clone()),
            Some(value) if value == stored_value && !is_stated => drop(new_attributes.remove(name)),
            Some(_) => {}
        }
    }
    if new_attributes.is_empty() && removed_attributes.is_empty() {
        return None;
    }
    let user = User {
        user_id: user_id.clone(),
        attributes: new_attributes,
        // A line adds its opt-outs to those of an existing user, but replaces those that an erasure has kept.
        consent: if stored.attributes.is_some() { Consent::default() } else { stored.consent },
        blocks: Vec::new(),
        events: 0,
        merged_into: None,
        merged: Vec::new(),
        last_erased_ms: stored.last_erased_ms,
        opt_out_periods: OptOutPeriods::default(),
    };
    Some(UserUpdate { user, removed_attributes, attribute_times_ms: BTreeMap::new(), max_valid_time_ms: None })
}

/// Gives each change the time of the last of the sorted `calls` that names its attribute, so that the shard can skip
/// one that arrives after a newer one.
fn add_change_times(update: &mut UserUpdate, calls: &[&TraitUpdate]) {
    for name in update.user.attributes.keys().chain(&update.removed_attributes) {
        if let Some(call) = calls.iter().rfind(|call| call.changes.contains_key(name)) {
            update.attribute_times_ms.insert(name.clone(), call.timestamp_ms);
        }
    }
}

fn count_unapplied(groups: Vec<Vec<UnappliedCall>>, unused: &mut UnusedCounts) {
    for UnappliedCall { message_index, reason, count } in groups.into_iter().flatten() {
        unused.for_message(message_index).add_count(reason, None, count);
    }
}
