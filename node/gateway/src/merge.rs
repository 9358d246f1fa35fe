//! A visitor turns out to be a user: what is kept of the one becomes the other's, once.
//!
//! First the user takes in what the visitor refused and blocked, and knows of the visitor from then on: an erasure finds both. Then the visitor's id
//! becomes another name of the user: events under it go to the user, so that nothing is added to what is to be moved. Then the events are moved, page by
//! page, each taken from the visitor once the user has it. A merge that broke off is finished by asking again. No event counts twice: it has an id that
//! follows from the visitor's.

use crate::batch;
use crate::gateway::Gateway;
use crate::users::unfitting;
use docent_placement::hash::fingerprint;
use docent_types::command::{UserCommand, UserOutcome, Which};
use docent_types::event::{Event, EventOutcome};
use docent_types::user::{Consent, User};
use docent_types::{Error, EventId, Kind, Result, UserId};
use std::collections::BTreeMap;

/// A user who was merged into one who was merged, and so on, is followed so far: merges point earlier names at the last one.
pub(crate) const MERGES_MAX: usize = 4;
/// Events that are moved at a time.
const PAGE: u32 = 1_000;
/// ID prefix of events moved from a visitor.
const MOVED: &str = "merged:";

/// The result of merging a visitor's events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Merged {
    /// The user has them now, or had them before.
    pub events: u64,
    /// The user does not allow them to be kept.
    pub not_collected: u64,
}

pub(crate) fn merged_too_often() -> Error {
    Error::new(Kind::Conflict, format!("the user was merged into others more than {MERGES_MAX} times in a row"))
}

/// The id of a visitor's event with the user: two visitors may both have an event "1".
fn moved_id(visitor: &UserId, event_id: &EventId) -> Result<EventId> {
    if event_id.as_str().starts_with(MOVED) {
        return Ok(event_id.clone());
    }
    EventId::new(format!("{MOVED}{:016x}", fingerprint(&format!("{visitor}\0{event_id}"))))
}

/// A visitor's event as the user's.
pub(crate) fn moved(event: Event, user: &UserId) -> Result<Event> {
    Ok(Event { event_id: moved_id(&event.user_id, &event.event_id)?, user_id: user.clone(), ..event })
}

impl Gateway {
    /// Makes a visitor's history a user's.
    ///
    /// # Errors
    /// `Invalid` for one id, `Conflict` where either was merged into somebody else before; the shards'. After an error it is asked for again.
    pub async fn merge_user(&self, visitor: UserId, user: UserId) -> Result<Merged> {
        self.admit_write("merge_user", self.merge_admitted(visitor, user)).await
    }

    async fn merge_admitted(&self, visitor: UserId, user: UserId) -> Result<Merged> {
        if visitor == user {
            return Err(Error::invalid("from", "the visitor and the user are already the same"));
        }
        let known = self.find_user(&visitor).await?.unwrap_or_else(|| nobody(visitor.clone()));
        if known.merged_into.as_ref().is_some_and(|into| *into != user) {
            return Err(Error::new(Kind::Conflict, "the visitor was merged into another user before"));
        }
        let (tenant, names) = (self.tenant(), known.merged.clone());
        let take_in = UserCommand::TakeIn { tenant: tenant.clone(), user_id: user.clone(), visitor: known };
        self.write_user(&user, take_in).await?;
        let name = |user_id: &UserId, instead_of: Option<UserId>| {
            let (tenant, user_id, into) = (tenant.clone(), user_id.clone(), user.clone());
            UserCommand::MergeInto { tenant, user_id, into, instead_of }
        };
        self.write_user(&visitor, name(&visitor, None)).await?;
        for earlier in names.iter().filter(|earlier| **earlier != user) {
            match self.write_user(earlier, name(earlier, Some(visitor.clone()))).await {
                // It was merged into somebody else by now.
                Err(error) if error.kind == Kind::Conflict => {}
                written => written?,
            }
        }
        let mut merged = Merged::default();
        loop {
            let (events, _) = self.read_events(&visitor, None, PAGE, self.write_deadline()).await?;
            if events.is_empty() {
                break;
            }
            self.move_events(&visitor, &user, events, &mut merged).await?;
        }
        self.move_answers(&visitor, &user).await?;
        if self.find_user(&user).await?.is_none_or(|user| !user.merged.contains(&visitor)) {
            self.erase(visitor).await?;
            return Err(Error::new(Kind::Conflict, "the user was erased meanwhile, and the visitor with them"));
        }
        Ok(merged)
    }

    async fn move_events(
        &self,
        visitor: &UserId,
        user: &UserId,
        events: Vec<Event>,
        merged: &mut Merged,
    ) -> Result<()> {
        let (tenant, deadline) = (self.tenant(), self.write_deadline());
        let ids = events.iter().map(|event| event.event_id.clone()).collect();
        let events: Vec<Event> = events.into_iter().map(|event| moved(event, user)).collect::<Result<_>>()?;
        let shard = self.view()?.user_shard(&tenant, user)?;
        for events in batch::split(events) {
            let received_ms = self.shared.clock.now_ms();
            let append = UserCommand::Append { tenant: tenant.clone(), events, received_ms };
            let UserOutcome::Events(outcomes) = self.write_user_shard(shard, append, deadline).await? else {
                return Err(unfitting(shard));
            };
            for outcome in outcomes {
                match outcome {
                    EventOutcome::Accepted | EventOutcome::Duplicate | EventOutcome::Differs => merged.events += 1,
                    // Erased: the user was, after the event.
                    EventOutcome::NotCollected | EventOutcome::Erased => merged.not_collected += 1,
                    EventOutcome::Rejected(error) => return Err(error),
                    EventOutcome::Merged(_) => return Err(merged_too_often()),
                }
            }
        }
        let shard = self.view()?.user_shard(&tenant, visitor)?;
        let taken = UserCommand::TakeBack { tenant, user_id: visitor.clone(), events: Which::Ids(ids) };
        self.write_user_shard(shard, taken, deadline).await.map(drop)
    }

    /// Events that a visitor's id names, of the user whom it was merged into; `None` where it was not.
    pub(crate) async fn of_merged(&self, visitor: &UserId, events: &Which) -> Result<Option<(UserId, Which)>> {
        let Some(into) = self.find_user(visitor).await?.and_then(|user| user.merged_into) else { return Ok(None) };
        let events = match events {
            Which::Ids(ids) => Which::Ids(ids.iter().map(|id| moved_id(visitor, id)).collect::<Result<_>>()?),
            Which::Item(item) => Which::Item(item.clone()),
        };
        Ok(Some((into, events)))
    }

    /// Erases a user under every name.
    pub(crate) async fn erase_all(&self, user_id: UserId) -> Result<()> {
        let known = self.find_user(&user_id).await?;
        if known.as_ref().is_some_and(|user| user.merged_into.is_some()) {
            let message =
                "the user was merged into another one, which GET /v1/users/{id} names as merged_into: erase that one";
            return Err(Error::new(Kind::Conflict, message));
        }
        for visitor in known.map(|user| user.merged).unwrap_or_default() {
            // Somebody else may have the id by now.
            if self.find_user(&visitor).await?.is_some_and(|visitor| visitor.merged_into.as_ref() == Some(&user_id)) {
                self.erase(visitor).await?;
            }
        }
        self.erase(user_id).await
    }

    async fn erase(&self, user_id: UserId) -> Result<()> {
        let (tenant, erased_ms) = (self.tenant(), self.shared.clock.now_ms());
        self.write_user(&user_id, UserCommand::DeleteUser { tenant, user_id: user_id.clone(), erased_ms }).await
    }
}

/// A visitor of whom nothing is kept yet.
fn nobody(user_id: UserId) -> User {
    User {
        user_id,
        attributes: BTreeMap::new(),
        consent: Consent::default(),
        blocks: Vec::new(),
        events: 0,
        merged_into: None,
        merged: Vec::new(),
    }
}
