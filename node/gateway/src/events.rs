//! Events in: validate, fill in, then one proposal a user shard (more only where it would be too large), and stubs for items that came with
//! them. Each event has its own outcome; one that is not kept leaves nothing behind.

use crate::batch;
use crate::catalog::CatalogView;
use crate::gateway::Gateway;
use crate::ids::Ids;
use crate::merge::{self, MERGES_MAX, merged_too_often};
use crate::route::Repeat;
use crate::warnings::{Doubts, Warning};
use docent_proto::internal::shard::{Request, Response};
use docent_runtime::Deadline;
use docent_types::command::{ItemCommand, UserCommand, UserOutcome};
use docent_types::event::{Event, EventOutcome};
use docent_types::sabotage::{Bug, is};
use docent_types::{Error, EventId, ItemId, Kind, Position, Result, ShardId, TenantId, UserId};
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum time a response waits for the stubs of new items.
const ENSURE_WAIT_MAX: Duration = Duration::from_secs(1);

/// An event as a client sends it: what may be left out is `None`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Draft {
    /// Made by the gateway when absent; a repeat cannot be recognised then.
    pub event_id: Option<String>,
    pub user_id: String,
    pub item_id: String,
    /// `view` when absent.
    pub event_type: Option<String>,
    /// Must be finite.
    pub value: Option<f32>,
    /// The node's clock when absent.
    pub timestamp_ms: Option<i64>,
    /// The client's session.
    pub session_id: Option<String>,
    /// The answer that showed the item.
    pub recommendation_id: Option<String>,
    /// The item's zero-based position in that answer.
    pub position: Option<u32>,
    /// Free-form key-value pairs.
    pub context: BTreeMap<String, String>,
    /// The import that it is of.
    pub import: Option<u32>,
}

/// The result of ingesting one event, as reported to the client.
#[derive(Clone, Debug, PartialEq)]
pub struct EventResult {
    pub outcome: Outcome,
    /// The shard and log index at which the outcome was decided.
    pub position: Option<Position>,
}

/// The result of ingesting a batch.
#[derive(Clone, Debug, PartialEq)]
pub struct Ingested {
    /// One an event, in order.
    pub results: Vec<EventResult>,
    /// Warnings about events that were stored.
    pub warnings: Vec<Warning>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    /// Durable on a quorum, counted once.
    Accepted,
    /// Was there already under its id.
    Duplicate,
    /// The user's `collect` consent is off.
    NotCollected,
    /// It is from before the erasure of its user.
    Erased,
    /// Nothing was kept.
    Rejected(Error),
    /// It may have been kept; send it again under the same id.
    Unknown(Error),
}

impl Outcome {
    /// The name on the wire and in JSON.
    pub fn name(&self) -> &'static str {
        match self {
            Outcome::Accepted => "accepted",
            Outcome::Duplicate => "duplicate",
            Outcome::NotCollected => "not_collected",
            Outcome::Erased => "erased",
            Outcome::Rejected(_) => "rejected",
            Outcome::Unknown(_) => "unknown",
        }
    }

    /// The error of a rejected or unknown outcome.
    pub fn error(&self) -> Option<&Error> {
        match self {
            Outcome::Rejected(error) | Outcome::Unknown(error) => Some(error),
            _ => None,
        }
    }

    fn of(error: Error) -> Outcome {
        if error.kind == Kind::Unknown { Outcome::Unknown(error) } else { Outcome::Rejected(error) }
    }
}

impl From<EventOutcome> for Outcome {
    fn from(outcome: EventOutcome) -> Outcome {
        match outcome {
            EventOutcome::Accepted => Outcome::Accepted,
            EventOutcome::Duplicate | EventOutcome::Differs => Outcome::Duplicate,
            EventOutcome::NotCollected => Outcome::NotCollected,
            EventOutcome::Erased => Outcome::Erased,
            // Sent on by [`Gateway::append`].
            EventOutcome::Merged(_) => Outcome::Unknown(merged_too_often()),
            EventOutcome::Rejected(error) => Outcome::Rejected(error),
        }
    }
}

impl Draft {
    /// The event, checked. `now_ms` is this node's clock.
    fn complete(self, ids: &Ids, now_ms: i64) -> Result<Event> {
        let event = Event {
            event_id: EventId::new(self.event_id.unwrap_or_else(|| ids.next()))?,
            user_id: UserId::new(self.user_id)?,
            item_id: ItemId::new(self.item_id)?,
            event_type: self.event_type.map_or_else(|| "view".into(), Into::into),
            value: self.value,
            timestamp_ms: self.timestamp_ms.unwrap_or(now_ms),
            session_id: self.session_id.map(Into::into),
            recommendation_id: self.recommendation_id.map(Into::into),
            position: self.position,
            context: self.context,
            import: self.import,
        };
        event.validate(now_ms)?;
        Ok(event)
    }
}

/// The ingestion mode of a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Intake {
    New,
    /// New, or with a corrected value.
    Correcting,
    /// Of an export.
    Export,
}

/// Parameters shared by all writes of a batch.
#[derive(Clone, Copy)]
struct Writing {
    intake: Intake,
    /// This node's clock.
    received_ms: i64,
}

/// Events of a batch on their way, each with its place in the client's order.
type Placed = Vec<(usize, Event)>;
/// Outcomes by place.
type Settled = Vec<(usize, EventResult)>;

/// The same error for each of `places`, each naming its own.
fn all_as(places: &[usize], error: &Error) -> Settled {
    let result = |place: usize| EventResult {
        outcome: Outcome::of(error.clone().at(&format!("events[{place}]"))),
        position: None,
    };
    places.iter().map(|place| (*place, result(*place))).collect()
}

/// Converts the outcomes of `apply` into results for the events at `places`.
fn settled(places: &[usize], outcomes: Vec<EventOutcome>, position: Position) -> Settled {
    let result = |place: usize, outcome: EventOutcome| EventResult {
        outcome: match Outcome::from(outcome) {
            Outcome::Rejected(error) => Outcome::Rejected(error.at(&format!("events[{place}]"))),
            other => other,
        },
        position: Some(position),
    };
    places.iter().zip(outcomes).map(|(place, outcome)| (*place, result(*place, outcome))).collect()
}

impl Gateway {
    /// Takes a batch in. An event that is there under its id is a duplicate; where the batch `replaces`, one with another value takes its place.
    ///
    /// # Errors
    /// `Invalid` for more than 10,000 events. `Overloaded` or `Unavailable` when that is what happened to every event: nothing was done.
    pub async fn ingest(&self, drafts: Vec<Draft>, replaces: bool) -> Result<Ingested> {
        let intake = if replaces { Intake::Correcting } else { Intake::New };
        self.admit_write("ingest_events", self.ingest_admitted(drafts, intake)).await
    }

    /// Takes in events of an export, after its users and items.
    ///
    /// # Errors
    /// As [`Gateway::ingest`].
    pub async fn import_events(&self, drafts: Vec<Draft>) -> Result<Ingested> {
        self.admit_write("import_events", self.ingest_admitted(drafts, Intake::Export)).await
    }

    async fn ingest_admitted(&self, drafts: Vec<Draft>, intake: Intake) -> Result<Ingested> {
        batch::check("events", drafts.len())?;
        let view = self.view()?;
        let deadline = self.write_deadline();
        let mut results: Vec<Option<EventResult>> = vec![None; drafts.len()];
        let now_ms = self.shared.clock.now_ms();
        let mut valid: Placed = Vec::with_capacity(drafts.len());
        for (place, draft) in drafts.into_iter().enumerate() {
            match draft.complete(&self.shared.ids, now_ms) {
                Ok(event) => valid.push((place, event)),
                Err(error) => {
                    let outcome = Outcome::Rejected(error.at(&format!("events[{place}]")));
                    results[place] = Some(EventResult { outcome, position: None });
                }
            }
        }
        let doubts = Doubts::of(&view.catalog.schema, &valid);
        doubts.undeclared().for_each(|name| self.shared.hits.note_type(name));
        let unknown = self.new_items(&valid);
        if intake == Intake::Export && !unknown.is_empty() {
            // An item that the export does not have was deleted there. Remembered before its first count can make it a stub.
            let item_ids = unknown.values().cloned().collect();
            self.ensure_items(&view, item_ids, deadline, |tenant, item_ids| ItemCommand::EnsureDeleted {
                tenant,
                item_ids,
            })
            .await?;
        }
        let sample = valid.last().map(|(place, event)| (*place, event.user_id.clone()));
        let mut new = BTreeSet::new();
        for (place, result) in self.append(&view, valid, Writing { intake, received_ms: now_ms }, deadline).await? {
            if result.outcome == Outcome::Accepted && intake != Intake::Export {
                new.extend(unknown.get(&place).cloned());
            }
            results[place] = Some(result);
        }
        if !new.is_empty() {
            let by = deadline.at_most(ENSURE_WAIT_MAX);
            let ensured =
                self.ensure_items(&view, new, by, |tenant, item_ids| ItemCommand::Ensure { tenant, item_ids }).await;
            // No event waits for an item shard without a leader: the item comes with its first count.
            ensured.unwrap_or_else(|error| tracing::debug!(%error, "new items wait for their first count"));
        }
        let results: Vec<EventResult> = results
            .into_iter()
            .map(|result| result.ok_or_else(|| Error::new(Kind::Internal, "an event of the batch was lost on its way")))
            .collect::<Result<_>>()?;
        results.iter().for_each(|result| {
            metrics::counter!("docent_events_total", "outcome" => result.outcome.name()).increment(1)
        });
        if let Some((_, user_id)) = sample.filter(|(place, _)| results[*place].outcome == Outcome::Accepted) {
            self.shared.freshness.events.offer(user_id);
        }
        let warnings = doubts.warnings(&view.catalog.schema, &results);
        refused_as_a_whole(&results).map_or(Ok(Ingested { results, warnings }), Err)
    }

    /// Items that this node has not seen before, by the places of their events.
    fn new_items(&self, events: &Placed) -> BTreeMap<usize, ItemId> {
        let items = events.iter().map(|(_, event)| &event.item_id);
        let unknown = self.shared.known.unknown(items);
        let new = events.iter().filter(|(_, event)| unknown.contains(&event.item_id));
        new.map(|(place, event)| (*place, event.item_id.clone())).collect()
    }

    /// Has the item shards know these items, as `command` says.
    async fn ensure_items(
        &self,
        view: &CatalogView,
        item_ids: BTreeSet<ItemId>,
        deadline: Deadline,
        command: fn(TenantId, Vec<ItemId>) -> ItemCommand,
    ) -> Result<()> {
        let tenant = self.tenant();
        let writes = view.by_item_shard(&tenant, item_ids, |id| id)?.into_iter().map(|(shard, item_ids)| {
            let tenant = tenant.clone();
            async move {
                for item_ids in batch::split(item_ids) {
                    let request = Request::WriteItems { shard, command: command(tenant.clone(), item_ids.clone()) };
                    self.shared.route.leader(shard, &request, Repeat::Deduplicated, deadline).await?;
                    self.shared.known.insert(&item_ids);
                }
                Ok(())
            }
        });
        join_all(writes).await.into_iter().collect()
    }

    /// All user shards at once. A share that is too large for one proposal goes in several, one after the other: a user's events keep
    /// their order, and of two with one id the first is the one that counts.
    async fn append(
        &self,
        view: &CatalogView,
        mut events: Placed,
        writing: Writing,
        deadline: Deadline,
    ) -> Result<Settled> {
        let mut all = Settled::with_capacity(events.len());
        // One more for those that are corrected.
        for round in 0..=MERGES_MAX + 1 {
            let (settled, moved) = self.append_once(view, events, (writing, round), deadline).await?;
            all.extend(settled);
            events = moved;
            if events.is_empty() {
                return Ok(all);
            }
        }
        let places: Vec<usize> = events.into_iter().map(|(place, _)| place).collect();
        all.extend(all_as(&places, &merged_too_often()));
        Ok(all)
    }

    /// Also gives events for another round: those whose users were merged into others, as events of those, and those that are to be corrected.
    async fn append_once(
        &self,
        view: &CatalogView,
        events: Placed,
        (writing, round): (Writing, usize),
        deadline: Deadline,
    ) -> Result<(Settled, Placed)> {
        let tenant = self.tenant();
        let mut groups: BTreeMap<ShardId, Placed> = BTreeMap::new();
        for (place, event) in events {
            groups.entry(view.user_shard(&tenant, &event.user_id)?).or_default().push((place, event));
        }
        let writes = groups.into_iter().map(|(shard, events)| {
            let (places, events): (Vec<usize>, Vec<Event>) = events.into_iter().unzip();
            let tenant = tenant.clone();
            async move {
                let (mut settled, mut moved) = (Settled::with_capacity(places.len()), Placed::new());
                let mut places = places.as_slice();
                for events in batch::split(events) {
                    let (these, rest) = places.split_at(events.len());
                    let command = self.append_command(writing, round, tenant.clone(), events);
                    let part = (command, these);
                    settled.extend(self.append_part(shard, part, writing.intake, &mut moved, deadline).await);
                    places = rest;
                }
                (settled, moved)
            }
        });
        let (settled, moved): (Vec<Settled>, Vec<Placed>) = join_all(writes).await.into_iter().unzip();
        Ok((settled.into_iter().flatten().collect(), moved.into_iter().flatten().collect()))
    }

    fn append_command(
        &self,
        Writing { intake, received_ms }: Writing,
        round: usize,
        tenant: TenantId,
        events: Vec<Event>,
    ) -> UserCommand {
        match intake {
            Intake::Export => UserCommand::ImportEvents { tenant, events },
            Intake::Correcting if round > 0 => {
                let correct = UserCommand::Correct { tenant, events };
                UserCommand::Once { write: self.shared.ids.salt(), command: Box::new(correct) }
            }
            Intake::Correcting | Intake::New => UserCommand::Append { tenant, events, received_ms },
        }
    }

    /// One proposal, which may be repeated because events are known by their ids.
    async fn write_events(&self, shard: ShardId, request: &Request, deadline: Deadline) -> Result<Response> {
        let renewed = is(Bug::UnknownRetriedWithNewId).then(|| renewed(request, &self.shared.ids));
        let Some(renewed) = renewed else {
            return self.shared.route.leader(shard, request, Repeat::Deduplicated, deadline).await;
        };
        match self.shared.route.leader(shard, request, Repeat::Never, deadline.at_most(deadline.remaining() / 2)).await
        {
            Err(error) if error.kind == Kind::Unknown => {
                self.shared.route.leader(shard, &renewed, Repeat::Deduplicated, deadline).await
            }
            outcome => outcome,
        }
    }

    /// One proposal: what became of its events, which are those of `places`. Those that belong to others by now are `moved`, and those
    /// that are to be corrected.
    async fn append_part(
        &self,
        shard: ShardId,
        (command, places): (UserCommand, &[usize]),
        intake: Intake,
        moved: &mut Placed,
        deadline: Deadline,
    ) -> Settled {
        let request = Request::WriteUsers { shard, command };
        match self.write_events(shard, &request, deadline).await {
            Ok(Response::WroteUsers { position, outcome: UserOutcome::Events(outcomes) })
                if outcomes.len() == places.len() =>
            {
                let (mut kept, mut settling) = (Vec::with_capacity(places.len()), Vec::with_capacity(places.len()));
                for (at, outcome) in outcomes.into_iter().enumerate() {
                    match (outcome, event_of(&request, at)) {
                        (EventOutcome::Merged(into), Some(event)) => match merge::moved(event.clone(), &into) {
                            Ok(event) => moved.push((places[at], event)),
                            Err(error) => {
                                kept.push(places[at]);
                                settling.push(EventOutcome::Rejected(error));
                            }
                        },
                        (EventOutcome::Differs, Some(event)) if intake == Intake::Correcting => {
                            moved.push((places[at], event.clone()));
                        }
                        (outcome, _) => {
                            kept.push(places[at]);
                            settling.push(outcome);
                        }
                    }
                }
                settled(&kept, settling, position)
            }
            Ok(_) => {
                let message = format!("shard {shard} gave an answer that does not match its events");
                all_as(places, &Error::new(Kind::Unknown, message))
            }
            Err(error) => all_as(places, &error),
        }
    }
}

/// An event of a proposal.
fn event_of(request: &Request, at: usize) -> Option<&Event> {
    let Request::WriteUsers { command, .. } = request else { return None };
    let command = if let UserCommand::Once { command, .. } = command { command } else { command };
    match command {
        UserCommand::Append { events, .. }
        | UserCommand::Correct { events, .. }
        | UserCommand::ImportEvents { events, .. } => events.get(at),
        _ => None,
    }
}

/// The same events under new ids, for [`Bug::UnknownRetriedWithNewId`].
fn renewed(request: &Request, ids: &Ids) -> Request {
    let mut renewed = request.clone();
    if let Request::WriteUsers { command: UserCommand::Append { events, .. }, .. } = &mut renewed {
        events.iter_mut().for_each(|event| event.event_id = EventId::new(ids.next()).unwrap_or(event.event_id.clone()));
    }
    renewed
}

/// Returns an error for the whole request if every event met the same overload or missing leader, so that the client
/// backs off.
fn refused_as_a_whole(results: &[EventResult]) -> Option<Error> {
    let kind = |result: &EventResult| match &result.outcome {
        Outcome::Rejected(error) if matches!(error.kind, Kind::Overloaded | Kind::Unavailable) => Some(error.kind),
        _ => None,
    };
    let first = results.first()?;
    kind(first).filter(|first| results.iter().all(|result| kind(result) == Some(*first)))?;
    first.outcome.error().map(|error| Error { field: None, ..error.clone() })
}
