//! Keeps a source that is imported again and again from sending the records that would change nothing.
//!
//! An item is compared with the stored one, so nothing has to survive a restart, and a change from elsewhere is
//! corrected. Other records are compared with the previous round. Only hashes of 64 bits are kept.

use crate::import::sender::{BatchSender, SendAttempt};
use docent_ingest::batch::{BatchResult, RecordOutcome};
use docent_ingest::row::EntityUpdate;
use docent_proto::convert::order::UNKNOWN_TIME;
use docent_proto::v1;
use docent_shard::left_catalog_expiry_ms;
use docent_types::Error;
use docent_types::legacy::reserved_keys::UNDATED_KEY;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};

/// The hashes of what identifies a record, and of its values.
#[derive(Clone, Copy, Debug, Hash)]
pub struct RecordFingerprint {
    key: u64,
    content: u64,
}

/// A record that a [`ChangeFilter`] can compare.
pub trait ComparableRecord: Clone + Send + Sync {
    /// Hashes the record. An update's removals need no hash, because with fixed columns they follow from its values.
    fn fingerprint(&self, hasher: &RandomState) -> RecordFingerprint;
}

fn item_fingerprint(item: &v1::Item, store_code: Option<&str>, hasher: &RandomState) -> RecordFingerprint {
    let texts = (&item.title, &item.categories, &item.description, &item.attributes);
    let times = (item.published_ms, item.available_from_ms, item.expires_ms);
    RecordFingerprint {
        key: hasher.hash_one(("item", &item.item_id, store_code)),
        content: hasher.hash_one((texts, times, item.is_taken_down)),
    }
}

impl ComparableRecord for EntityUpdate<v1::Item> {
    fn fingerprint(&self, hasher: &RandomState) -> RecordFingerprint {
        item_fingerprint(&self.record, self.store_code.as_deref(), hasher)
    }
}

impl ComparableRecord for EntityUpdate<v1::User> {
    fn fingerprint(&self, hasher: &RandomState) -> RecordFingerprint {
        RecordFingerprint {
            key: hasher.hash_one(("user", &self.record.user_id)),
            // The text covers every field, including the consent.
            content: hasher.hash_one(format!("{:?}", self.record)),
        }
    }
}

impl ComparableRecord for v1::Event {
    fn fingerprint(&self, hasher: &RandomState) -> RecordFingerprint {
        let texts = (&self.item_id, &self.r#type, &self.session_id, &self.recommendation_id, &self.context);
        // A row without a time gets that of each poll.
        let stated_ms = self.timestamp_ms.filter(|_| !self.context.contains_key(UNDATED_KEY));
        let numbers = (self.value.map(f32::to_bits), stated_ms, self.position);
        RecordFingerprint {
            key: hasher.hash_one(("event", &self.user_id, &self.event_id)),
            content: hasher.hash_one((texts, numbers)),
        }
    }
}

impl ComparableRecord for v1::Order {
    fn fingerprint(&self, hasher: &RandomState) -> RecordFingerprint {
        let first_id =
            self.lines.first().map(|line| &line.event_id).or(self.refunds.first().map(|refund| &refund.event_id));
        // An order without a time gets that of each poll.
        let stated_ms = self.time_ms.filter(|_| self.time_kind != UNKNOWN_TIME);
        let header = (&self.user_id, &self.visitor_id, &self.currency, &self.time_kind, stated_ms);
        RecordFingerprint {
            key: hasher.hash_one(("order", &self.order_id, &self.store, first_id)),
            content: hasher.hash_one((header, format!("{:?} {:?}", self.lines, self.refunds))),
        }
    }
}

/// What one round knows to be stored. After a round that has failed, the next one must start with a new filter, because
/// some writes have an unknown outcome.
#[derive(Default)]
pub struct ChangeFilter {
    hasher: RandomState,
    /// The `settled_writes` of the previous round.
    previous_writes: HashMap<u64, u64>,
    round: Mutex<RoundState>,
}

#[derive(Default)]
struct RoundState {
    /// The content of the cluster's items by key, if the round has read them.
    stored_items: HashMap<u64, u64>,
    /// By key, a hash of the last acknowledged record and the stored item that it met.
    /// An item that has further fields never equals its update, but meeting the same item again shows
    /// that the update changes nothing.
    settled_writes: HashMap<u64, u64>,
    /// Once a key has been sent, its further records must follow, so that the last one wins.
    sent_keys: HashSet<u64>,
    sent_count: u64,
}

/// A record that has to be sent.
struct PendingWrite {
    batch_index: usize,
    key: u64,
    hash: u64,
}

impl ChangeFilter {
    /// Returns the filter of the next round, after this one has succeeded.
    pub fn into_next_round(self) -> ChangeFilter {
        let previous_writes = self.round.into_inner().settled_writes;
        ChangeFilter { hasher: self.hasher, previous_writes, round: Mutex::default() }
    }

    /// Returns the number of records that this round has sent, including retries.
    pub fn sent_count(&self) -> u64 {
        self.round.lock().sent_count
    }

    /// Notes an item as the cluster has it before the round's writes.
    pub fn add_stored_item(&self, item: &v1::Item) {
        let fingerprint = if item.expires_ms == Some(left_catalog_expiry_ms(item.available_from_ms)) {
            // The only update that leaves a hidden item as it is, is the one that hides it.
            let hiding = v1::Item { item_id: item.item_id.clone(), expires_ms: item.expires_ms, ..v1::Item::default() };
            item_fingerprint(&hiding, None, &self.hasher)
        } else {
            item_fingerprint(item, None, &self.hasher)
        };
        self.round.lock().stored_items.insert(fingerprint.key, fingerprint.content);
    }

    /// Sends the records of a batch that may change something, and reports the others as duplicates.
    pub fn send_changes<'a, T: ComparableRecord>(
        &'a self,
        sender: &'a dyn BatchSender<T>,
        attempt: SendAttempt,
        batch: &'a [T],
    ) -> BoxFuture<'a, Result<BatchResult, Error>> {
        let pending = self.select_changes(batch);
        let records: Vec<T> = pending.iter().map(|write| batch[write.batch_index].clone()).collect();
        let mut outcomes = vec![RecordOutcome::Duplicate; batch.len()];
        async move {
            if records.is_empty() {
                return Ok(BatchResult::from(outcomes));
            }
            let sent = sender.send_batch(attempt, &records).await?;
            for (write, outcome) in pending.into_iter().zip(sent.outcomes) {
                if !matches!(outcome, RecordOutcome::Retry { .. } | RecordOutcome::Rejected(_)) {
                    self.round.lock().settled_writes.insert(write.key, write.hash);
                }
                outcomes[write.batch_index] = outcome;
            }
            Ok(BatchResult { outcomes, warnings: sent.warnings, remembering_shards: sent.remembering_shards })
        }
        .boxed()
    }

    fn select_changes<T: ComparableRecord>(&self, batch: &[T]) -> Vec<PendingWrite> {
        let mut round = self.round.lock();
        let mut pending = Vec::new();
        for (batch_index, record) in batch.iter().enumerate() {
            let fingerprint = record.fingerprint(&self.hasher);
            let stored = round.stored_items.get(&fingerprint.key).copied();
            let hash = self.hasher.hash_one((fingerprint, stored));
            let is_unchanged =
                stored == Some(fingerprint.content) || self.previous_writes.get(&fingerprint.key) == Some(&hash);
            if is_unchanged && !round.sent_keys.contains(&fingerprint.key) {
                round.settled_writes.insert(fingerprint.key, hash);
                continue;
            }
            round.sent_keys.insert(fingerprint.key);
            round.sent_count += 1;
            pending.push(PendingWrite { batch_index, key: fingerprint.key, hash });
        }
        pending
    }
}
