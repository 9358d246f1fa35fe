//! The recommendation store: each user's latest answers, numbered in order of arrival (decision 0049).
//!
//! No write here reports its user as changed, so cached histories and queries stay valid.

use crate::history::Interaction;
use crate::key::{self, RecordKind};
use crate::record::{self, EventRecord, check_stored_id, decode, encode};
use crate::user::UserShard;
use crate::view::{StateView, Transaction};
use docent_types::limits::MAX_STORED_RECOMMENDATIONS;
use docent_types::recommendation_store::{
    AttributedEvent, ClickedRecommendation, RecommendationWithEvents, StoredRecommendation,
};
use docent_types::schema::Schema;
use docent_types::{EventId, ItemId, Result, Slot, SlotRange, TenantId, UserId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// Events that a history lists for one item of one answer.
const MAX_ATTRIBUTED_EVENTS: usize = 10;

/// The numbers of a user's answers. With it a write scans nothing, and a read skips the tombstones of older answers.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct RecommendationWindow {
    first: u64,
    end: u64,
    /// No answer is older.
    oldest_ms: i64,
    /// The newest schema revision under which an answer was stored.
    schema_revision: u64,
}

/// The stored answers of one user.
#[derive(Clone, Copy, Debug)]
pub struct UserRecommendationStore<'a> {
    shard: &'a UserShard,
    tenant: &'a TenantId,
    user_id: &'a UserId,
}

impl UserShard {
    /// The stored answers of a user.
    pub fn stored_recommendations<'a>(
        &'a self,
        tenant: &'a TenantId,
        user_id: &'a UserId,
    ) -> UserRecommendationStore<'a> {
        UserRecommendationStore { shard: self, tenant, user_id }
    }
}

impl UserRecommendationStore<'_> {
    fn key(&self, kind: RecordKind) -> Vec<u8> {
        self.shard.key(self.tenant, kind, self.user_id)
    }

    fn recommendation_key(&self, number: u64) -> Vec<u8> {
        [&self.key(RecordKind::StoredRecommendation)[..], &number.to_be_bytes()].concat()
    }

    fn window(&self, view: &dyn StateView) -> Result<Option<RecommendationWindow>> {
        view.get(&self.key(RecordKind::RecommendationWindow))?
            .map(|bytes| decode("window of answers", &bytes))
            .transpose()
    }

    fn scan(
        &self,
        view: &dyn StateView,
        window: RecommendationWindow,
        mut visit: impl FnMut(&[u8], StoredRecommendation),
    ) -> Result<()> {
        view.scan(
            &self.recommendation_key(window.first),
            Some(&self.recommendation_key(window.end)),
            &mut |key, value| {
                visit(key, decode("answer", value)?);
                Ok(ControlFlow::Continue(()))
            },
        )
    }

    /// An erasure, an opt-out or a merge may have overtaken the answer on its way here.
    fn can_store(&self, view: &dyn StateView, answer: &StoredRecommendation) -> Result<bool> {
        let Some(user) = self.shard.user_record(view, self.tenant, self.user_id)? else { return Ok(false) };
        let erased_ms = self.shard.last_erased_ms(view, self.tenant, self.user_id, &user)?;
        let is_erased = erased_ms.is_some_and(|erased_ms| answer.timestamp_ms <= erased_ms);
        Ok(user.consent.collect && user.consent.recommend && user.merged_into().is_none() && !is_erased)
    }

    pub(crate) fn store(&self, tx: &mut Transaction<'_>, answer: &StoredRecommendation, schema: u64) -> Result<()> {
        if !self.can_store(tx, answer)? {
            return Ok(());
        }
        let mut window = self.window(tx)?.unwrap_or(RecommendationWindow {
            first: 0,
            end: 0,
            oldest_ms: i64::MAX,
            schema_revision: schema,
        });
        tx.put(self.recommendation_key(window.end), encode(answer));
        window.end += 1;
        window.oldest_ms = window.oldest_ms.min(answer.timestamp_ms);
        window.schema_revision = window.schema_revision.max(schema);
        if window.end - window.first > u64::from(MAX_STORED_RECOMMENDATIONS) {
            tx.delete(self.recommendation_key(window.first));
            window.first += 1;
        }
        tx.put(self.key(RecordKind::RecommendationWindow), encode(&window));
        Ok(())
    }

    /// Removes the answers from before a time, and returns their number.
    pub(crate) fn expire(&self, tx: &mut Transaction<'_>, before_ms: i64) -> Result<u64> {
        let Some(window) = self.window(tx)? else { return Ok(0) };
        let (mut expired, mut times) = (Vec::new(), Vec::new());
        self.scan(tx, window, |key, answer| match answer.timestamp_ms < before_ms {
            true => expired.push(key.to_vec()),
            false => times.push(answer.timestamp_ms),
        })?;
        match times.into_iter().min() {
            Some(oldest_ms) => tx
                .put(self.key(RecordKind::RecommendationWindow), encode(&RecommendationWindow { oldest_ms, ..window })),
            None => tx.delete(self.key(RecordKind::RecommendationWindow)),
        }
        let count = expired.len() as u64;
        expired.into_iter().for_each(|key| tx.delete(key));
        Ok(count)
    }

    /// The answers from `since_ms` on, newest first. One that a retry stored twice is returned once.
    pub fn read_since(&self, view: &dyn StateView, since_ms: i64) -> Result<Vec<StoredRecommendation>> {
        let mut answers: Vec<StoredRecommendation> = Vec::new();
        if let Some(window) = self.window(view)? {
            self.scan(view, window, |_, answer| answers.extend((answer.timestamp_ms >= since_ms).then_some(answer)))?;
        }
        answers.sort_by(|a, b| (b.timestamp_ms, &b.recommendation_id).cmp(&(a.timestamp_ms, &a.recommendation_id)));
        answers.dedup_by(|a, b| a.recommendation_id == b.recommendation_id);
        Ok(answers)
    }

    /// Visits each event that names one of `answers` and one of its items, with the indexes of both and its id.
    pub(crate) fn join_events(
        &self,
        view: &dyn StateView,
        answers: &[StoredRecommendation],
        mut visit: impl FnMut((usize, usize), &str, &EventRecord<'_>) -> Result<()>,
    ) -> Result<()> {
        if answers.is_empty() {
            return Ok(());
        }
        let by_id: BTreeMap<&str, usize> = answers.iter().map(|answer| &*answer.recommendation_id).zip(0..).collect();
        let prefix = self.key(RecordKind::Event);
        view.scan_prefix(&prefix, &mut |key, value| {
            let event: EventRecord<'_> = decode("event", value)?;
            if let Some(&answer) = event.recommendation_id.and_then(|id| by_id.get(id))
                && let Some(item) = answers[answer].items.iter().position(|item| item.item_id.as_str() == event.item_id)
            {
                visit((answer, item), record::decode_event_id(&key[prefix.len()..])?, &event)?;
            }
            Ok(ControlFlow::Continue(()))
        })
    }

    /// The answers that led to a positive event, newest first. Scans all events of a user who has answers.
    pub fn read_clicked(&self, view: &dyn StateView, schema: &Schema) -> Result<Vec<ClickedRecommendation>> {
        let answers = self.read_since(view, i64::MIN)?;
        let mut clicks = vec![BTreeSet::new(); answers.len()];
        self.join_events(view, &answers, |(answer, item), _, event| {
            clicks[answer].extend((schema.signal(event.event_type, event.value) > 0.0).then_some(item));
            Ok(())
        })?;
        let all = answers
            .into_iter()
            .zip(clicks)
            .map(|(answer, items)| ClickedRecommendation { recommendation: answer, items });
        Ok(all.filter(|clicked| !clicked.items.is_empty()).collect())
    }

    /// The newest `n` answers from `since_ms` on, with the first events of each item. Scans all of the user's events.
    pub fn read_with_events(
        &self,
        view: &dyn StateView,
        since_ms: i64,
        n: usize,
    ) -> Result<Vec<RecommendationWithEvents>> {
        let mut answers = self.read_since(view, since_ms)?;
        answers.truncate(n);
        let mut reactions: Vec<Vec<Vec<AttributedEvent>>> =
            answers.iter().map(|answer| vec![Vec::new(); answer.items.len()]).collect();
        self.join_events(view, &answers, |(answer, item), event_id, event| {
            let (event_id, event_type) = (check_stored_id(EventId::new(event_id))?, event.event_type.to_owned());
            let list = &mut reactions[answer][item];
            list.push(AttributedEvent { event_id, event_type, value: event.value, timestamp_ms: event.timestamp_ms });
            list.sort_by_key(|reaction| reaction.timestamp_ms);
            list.truncate(MAX_ATTRIBUTED_EVENTS);
            Ok(())
        })?;
        Ok(answers
            .into_iter()
            .zip(reactions)
            .map(|(answer, reactions)| RecommendationWithEvents {
                recommendation: answer,
                attributed_events: reactions,
            })
            .collect())
    }
}

/// Visits the users of `slots` who have stored answers.
pub(crate) fn scan_windows(
    view: &dyn StateView,
    tenant: &TenantId,
    slots: SlotRange,
    mut visit: impl FnMut(UserId, RecommendationWindow) -> Result<()>,
) -> Result<()> {
    (slots.first..slots.end).try_for_each(|slot| {
        let prefix = key::prefix(Slot(slot), tenant, RecordKind::RecommendationWindow);
        view.scan_prefix(&prefix, &mut |key, value| {
            let (user_id, _) = key::split_id(&key[prefix.len()..])?;
            visit(check_stored_id(UserId::new(user_id))?, decode("window of answers", value)?)?;
            Ok(ControlFlow::Continue(()))
        })
    })
}

/// The users who may have answers from before a time. Those with an answer stored under a revision newer than
/// `schema` are left out: a node whose catalog lags must not apply an outdated retention.
pub fn users_due_for_expiry(
    view: &dyn StateView,
    tenant: &TenantId,
    slots: SlotRange,
    before_ms: i64,
    schema: u64,
) -> Result<Vec<UserId>> {
    let mut user_ids = Vec::new();
    scan_windows(view, tenant, slots, |user_id, window| {
        user_ids.extend((window.oldest_ms < before_ms && window.schema_revision <= schema).then_some(user_id));
        Ok(())
    })?;
    Ok(user_ids)
}

/// The items shown at least `threshold` times since their last positive event, with that count. `liked` is sorted by item.
pub fn fatigued_items(
    answers: &[StoredRecommendation],
    liked: &[Interaction],
    threshold: u32,
) -> BTreeMap<ItemId, u32> {
    let mut counts: BTreeMap<&ItemId, u32> = BTreeMap::new();
    for answer in answers {
        for item in &answer.items {
            let like = liked.binary_search_by(|like| like.item_id.cmp(&item.item_id)).ok();
            if like.is_none_or(|at| liked[at].last_ms < answer.timestamp_ms) {
                *counts.entry(&item.item_id).or_default() += 1;
            }
        }
    }
    counts.into_iter().filter(|(_, count)| *count >= threshold).map(|(id, count)| (id.clone(), count)).collect()
}
