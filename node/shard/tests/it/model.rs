//! A simple reference model of a user shard, and a generator of random commands for it.

use crate::support::{any_event, item_id, user_id};
use docent_shard::reads::export::SequencedEvent;
use docent_types::command::{EventSelector, UserCommand, UserOutcome};
use docent_types::event::{Event, EventOutcome};
use docent_types::event_record::EventSequence;
use docent_types::user::{Consent, User, UserChange, UserProfile};
use docent_types::{EventId, ItemId, UserId};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Default)]
pub(crate) struct ModelUser {
    pub(crate) attributes: BTreeMap<String, String>,
    pub(crate) consent: Consent,
    pub(crate) blocks: BTreeSet<ItemId>,
    pub(crate) events: BTreeMap<EventId, SequencedEvent>,
    erased_ms: Option<i64>,
    erased_ids: BTreeSet<EventId>,
    was_restored: bool,
}

/// A minimal reference model of a user shard.
#[derive(Default)]
pub(crate) struct Model {
    pub(crate) users: BTreeMap<UserId, ModelUser>,
    /// The state that erased users start with if they return.
    erased: BTreeMap<UserId, ModelUser>,
}

impl Model {
    /// Returns the number of stored events on each item.
    pub(crate) fn event_counts_by_item(&self) -> BTreeMap<String, u64> {
        let mut events = BTreeMap::new();
        for stored in self.users.values().flat_map(|user| user.events.values()) {
            *events.entry(stored.event.item_id.to_string()).or_default() += 1;
        }
        events
    }

    /// Returns a user's current state, or the state with which an unknown user starts.
    fn user(&self, user_id: &UserId) -> ModelUser {
        self.users.get(user_id).or_else(|| self.erased.get(user_id)).cloned().unwrap_or_default()
    }

    fn change(&mut self, user_id: UserId, change: impl FnOnce(&mut ModelUser)) {
        let mut user = self.user(&user_id);
        change(&mut user);
        self.users.insert(user_id, user);
    }

    pub(crate) fn apply(&mut self, log_index: u64, command: UserCommand) -> UserOutcome {
        match command {
            UserCommand::Append { events, .. } => {
                self.apply_to_each_event(log_index, events, |model, sequence, event| {
                    model.append(sequence, event, false)
                })
            }
            UserCommand::ReplaceEvents { events, .. } => self.apply_to_each_event(log_index, events, Model::correct),
            UserCommand::ImportEvents { events, .. } => {
                self.apply_to_each_event(log_index, events, |model, sequence, event| {
                    model.append(sequence, event, true)
                })
            }
            UserCommand::PutProfiles { profiles, .. } => {
                for profile in profiles {
                    self.change(profile.user_id, |user| user.attributes = profile.attributes);
                }
                UserOutcome::Done
            }
            UserCommand::ImportUsers { users, restore_deleted, .. } => {
                let mut skipped = Vec::new();
                for (position, imported) in (0..).zip(users) {
                    let user_id = imported.user_id;
                    let is_erased = self.erased.contains_key(&user_id) && !self.user(&user_id).was_restored;
                    if is_erased && !restore_deleted {
                        if let Some(user) = self.users.get_mut(&user_id) {
                            user.consent = user.consent.intersect(imported.consent);
                        }
                        skipped.push(position);
                        continue;
                    }
                    self.change(user_id, |user| {
                        user.was_restored |= is_erased;
                        user.attributes = imported.attributes;
                        user.consent = user.consent.intersect(imported.consent);
                        user.blocks.extend(imported.blocks);
                    });
                }
                if skipped.is_empty() {
                    UserOutcome::Done
                } else {
                    UserOutcome::Partial { erased: skipped, redirected: Vec::new() }
                }
            }
            UserCommand::SetConsent { user_id, consent, .. } => {
                self.change(user_id, |user| user.consent = consent);
                UserOutcome::Done
            }
            UserCommand::SetBlocks { user_id, blocks, .. } => {
                self.change(user_id, |user| user.blocks = blocks.into_iter().collect());
                UserOutcome::Done
            }
            UserCommand::Change { user_id, change, .. } => {
                self.change(user_id, |user| {
                    change.apply_to(&mut user.attributes, &mut user.consent);
                    user.blocks.retain(|item| !change.unblock.contains(item));
                    user.blocks.extend(change.block);
                });
                UserOutcome::Done
            }
            UserCommand::DeleteEvents { user_id, events, .. } => self.delete_events(&user_id, &events),
            UserCommand::DeleteUser { user_id, erased_ms, .. } => {
                let ModelUser { consent, events, erased_ms: previous_erasure_ms, mut erased_ids, .. } =
                    self.user(&user_id);
                let previous_erasure_ms = previous_erasure_ms
                    .map(|previous_erasure_ms| previous_erasure_ms + i64::from(self.users.contains_key(&user_id)));
                let times = events
                    .values()
                    .map(|stored| stored.event.timestamp_ms)
                    .chain(previous_erasure_ms)
                    .chain([erased_ms]);
                let erased_ms = times.max();
                erased_ids.extend(events.keys().cloned());
                let mark = ModelUser { consent, erased_ms, erased_ids, ..ModelUser::default() };
                self.erased.insert(user_id.clone(), mark);
                if self.users.remove(&user_id).is_some() { UserOutcome::Done } else { UserOutcome::NotFound }
            }
            UserCommand::RefundOrder { .. } | UserCommand::PutVectors { .. } | UserCommand::RemoveVectors { .. } => {
                unreachable!("these commands are tested on a cluster")
            }
            UserCommand::CountServedLists(_) | UserCommand::KeepResults { .. } => {
                unreachable!("these commands are tested in results.rs")
            }
            UserCommand::RegisterOrders(_) => unreachable!("this command is tested in order_owners.rs"),
            UserCommand::ImportUpdates { .. } => unreachable!("this command is tested in imports.rs"),
            UserCommand::Digest => UserOutcome::Done,
            UserCommand::MarkPurge { .. } | UserCommand::StoreReceipt { .. } | UserCommand::ExpireEvents { .. } => {
                unreachable!("these commands are tested beside their module")
            }
            UserCommand::Split(_) => unreachable!("this command is tested in splits.rs"),
            UserCommand::AppendEvents { .. }
            | UserCommand::FoldEvents(_)
            | UserCommand::UndoEvents { .. }
            | UserCommand::WriteOrders(_)
            | UserCommand::CorrectErasedOrders(_)
            | UserCommand::RestoreReplaced { .. } => {
                unreachable!("these commands are tested in blocks.rs")
            }
            UserCommand::Idempotent { command, .. } => self.apply(log_index, *command),
            UserCommand::IfRevision { .. } => unreachable!("this command is tested in users.rs"),
            UserCommand::Merge { .. } | UserCommand::Forwarded { .. } | UserCommand::ImportErasures { .. } => {
                unreachable!("these commands are tested in merges.rs")
            }
            UserCommand::StoreRecommendations { .. } | UserCommand::ExpireRecommendations { .. } => {
                unreachable!("these commands are tested in recommendation_store.rs")
            }
            UserCommand::Enroll { .. } | UserCommand::RemoveEnrollments { .. } => {
                unreachable!("these commands are tested with experiments on a cluster")
            }
            UserCommand::RestoreErasureList { .. } | UserCommand::Restore(_) | UserCommand::RestoreDone(_) => {
                unreachable!("these commands are tested in restore.rs")
            }
        }
    }

    fn delete_events(&mut self, user_id: &UserId, events: &EventSelector) -> UserOutcome {
        let is_selected = |stored: &SequencedEvent| match events {
            EventSelector::Ids(ids) => ids.contains(&stored.event.event_id),
            EventSelector::Item(item_id) => stored.event.item_id == *item_id,
        };
        let Some(user) = self.users.get_mut(user_id) else { return UserOutcome::Deleted(0) };
        let deleted: Vec<SequencedEvent> = user.events.values().filter(|stored| is_selected(stored)).cloned().collect();
        for stored in &deleted {
            user.events.remove(&stored.event.event_id);
        }
        UserOutcome::Deleted(deleted.len() as u64)
    }

    fn apply_to_each_event(
        &mut self,
        log_index: u64,
        events: Vec<Event>,
        apply_event: impl Fn(&mut Model, EventSequence, Event) -> EventOutcome,
    ) -> UserOutcome {
        let outcomes =
            (0u32..).zip(events).map(|(offset, event)| apply_event(self, EventSequence { log_index, offset }, event));
        UserOutcome::Events(outcomes.collect())
    }

    fn correct(&mut self, sequence: EventSequence, event: Event) -> EventOutcome {
        match self.append(sequence, event.clone(), false) {
            EventOutcome::ValueDiffers if !self.user(&event.user_id).consent.collect => EventOutcome::NotCollected,
            EventOutcome::ValueDiffers => {
                self.change(event.user_id.clone(), |user| {
                    user.events.entry(event.event_id.clone()).and_modify(|stored| {
                        stored.event = Event { import: stored.event.import, ..event };
                    });
                });
                EventOutcome::Accepted
            }
            outcome => outcome,
        }
    }

    fn append(&mut self, sequence: EventSequence, event: Event, is_import: bool) -> EventOutcome {
        let user = self.user(&event.user_id);
        if user.erased_ms >= Some(event.timestamp_ms) || user.erased_ids.contains(&event.event_id) {
            return EventOutcome::Erased;
        }
        if let Some(SequencedEvent { event: old, .. }) = user.events.get(&event.event_id) {
            let is_same = (&old.item_id, &old.event_type) == (&event.item_id, &event.event_type);
            let differs = !is_import && is_same && old.value != event.value;
            return if differs { EventOutcome::ValueDiffers } else { EventOutcome::Duplicate };
        }
        let may_collect = if is_import { self.users.contains_key(&event.user_id) } else { user.consent.collect };
        if !may_collect {
            return EventOutcome::NotCollected;
        }
        self.change(event.user_id.clone(), |user| {
            user.events.insert(event.event_id.clone(), SequencedEvent { sequence, event });
        });
        EventOutcome::Accepted
    }
}

pub(crate) fn any_command() -> impl Strategy<Value = UserCommand> {
    let append =
        proptest::collection::vec(any_event(), 0..8).prop_map(|events| UserCommand::Append { events, received_ms: 0 });
    let correct = proptest::collection::vec(any_event(), 0..8).prop_map(|events| UserCommand::ReplaceEvents { events });
    let profiles = proptest::collection::vec((any::<u8>(), "[ab]{0,2}"), 0..3).prop_map(|profiles| {
        let to_profile = |(user, value): (u8, String)| UserProfile {
            user_id: user_id(user),
            attributes: BTreeMap::from([("k".to_owned(), value)]),
        };
        UserCommand::PutProfiles { profiles: profiles.into_iter().map(to_profile).collect() }
    });
    let consent = (any::<u8>(), any::<[bool; 3]>()).prop_map(|(user, [collect, recommend, train])| {
        let consent = Consent { collect, recommend, train };
        UserCommand::SetConsent { user_id: user_id(user), consent, changed_ms: None }
    });
    let blocks = (any::<u8>(), proptest::collection::vec(0u8..8, 0..4)).prop_map(|(user, blocks)| {
        let blocks = blocks.into_iter().map(item_id).collect();
        UserCommand::SetBlocks { user_id: user_id(user), blocks }
    });
    let items = || proptest::collection::vec(0u8..8, 0..3).prop_map(|items| items.into_iter().map(item_id).collect());
    let value = proptest::option::of("[ab]{0,2}");
    let change = (any::<u8>(), value, any::<[Option<bool>; 3]>(), items(), items()).prop_map(
        |(user, value, [collect, recommend, train], block, unblock)| {
            let attributes = BTreeMap::from([("k".to_owned(), value)]);
            let change = UserChange { attributes, collect, recommend, train, block, unblock, changed_ms: None };
            UserCommand::Change { user_id: user_id(user), change }
        },
    );
    let selector = prop_oneof![
        proptest::collection::vec(any_event(), 0..4)
            .prop_map(|events| EventSelector::Ids(events.into_iter().map(|event| event.event_id).collect())),
        (0u8..8).prop_map(|item| EventSelector::Item(item_id(item))),
    ];
    let delete_events = (any::<u8>(), selector).prop_map(|(user, events)| UserCommand::DeleteEvents {
        reason: None,
        user_id: user_id(user),
        events,
    });
    let import_events =
        proptest::collection::vec(any_event(), 0..8).prop_map(|events| UserCommand::ImportEvents { events });
    let user = (any::<u8>(), any::<[bool; 3]>(), proptest::collection::vec(0u8..8, 0..3));
    let import_users = (proptest::collection::vec(user, 0..3), any::<bool>()).prop_map(|(users, restore_deleted)| {
        let to_user = |(user, [collect, recommend, train], blocks): (u8, [bool; 3], Vec<u8>)| User {
            user_id: user_id(user),
            attributes: BTreeMap::new(),
            consent: Consent { collect, recommend, train },
            blocks: blocks.into_iter().map(item_id).collect(),
            events: 3,
            merged_into: None,
            merged: Vec::new(),
            last_erased_ms: None,
            opt_out_periods: Default::default(),
        };
        UserCommand::ImportUsers { users: users.into_iter().map(to_user).collect(), restore_deleted }
    });
    let delete = (any::<u8>(), 0i64..9).prop_map(|(user, erased_ms)| erase(user, erased_ms));
    prop_oneof![
        6 => append,
        2 => correct,
        1 => profiles,
        1 => consent,
        1 => blocks,
        2 => change,
        2 => delete_events,
        1 => delete,
        2 => import_events,
        1 => import_users,
    ]
}

pub(crate) fn erase(user: u8, erased_ms: i64) -> UserCommand {
    UserCommand::DeleteUser { user_id: user_id(user), erased_ms, max_valid_time_ms: None }
}
