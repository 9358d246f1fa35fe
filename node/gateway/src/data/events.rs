//! Events in: validate, fill in, then one proposal a user shard (more only where it would be too large), and stubs for items that came with
//! them. Each event has its own outcome; one that is not kept leaves nothing behind.

use crate::data::merge::protocol::{self, CONCURRENT_OPERATIONS, MAX_REDIRECTS, too_many_redirects, waiting_for_merge};
use crate::data::warnings::{EventWarning, FlaggedEvents};
use crate::gateway::Gateway;
use crate::id_generator::IdGenerator;
use crate::routing::batch;
use crate::routing::metadata_view::MetadataView;
use crate::routing::router::RetryPolicy;
use docent_proto::internal::shard::{ShardRequest, ShardResponse};
use docent_runtime::Deadline;
use docent_types::command::{ItemCommand, UserCommand, UserOutcome};
use docent_types::event::{Event, EventOutcome};
use docent_types::merge::MergeLink;
use docent_types::sabotage::{Bug, is_active};
use docent_types::{Error, ErrorKind, EventId, ItemId, LogPosition, Result, ShardId, TenantId, UserId};
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum time a response waits for the stubs of new items.
const MAX_STUB_CREATION_WAIT: Duration = Duration::from_secs(1);

/// An event as a client sends it: what may be left out is `None`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EventInput {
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
    pub outcome: IngestOutcome,
    /// The shard and log index at which the outcome was decided.
    pub log_position: Option<LogPosition>,
}

/// The result of ingesting a batch.
#[derive(Clone, Debug, PartialEq)]
pub struct IngestResponse {
    /// One an event, in order.
    pub results: Vec<EventResult>,
    /// Warnings about events that were stored.
    pub warnings: Vec<EventWarning>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum IngestOutcome {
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

impl IngestOutcome {
    /// The name on the wire and in JSON.
    pub fn name(&self) -> &'static str {
        match self {
            IngestOutcome::Accepted => "accepted",
            IngestOutcome::Duplicate => "duplicate",
            IngestOutcome::NotCollected => "not_collected",
            IngestOutcome::Erased => "erased",
            IngestOutcome::Rejected(_) => "rejected",
            IngestOutcome::Unknown(_) => "unknown",
        }
    }

    /// The error of a rejected or unknown outcome.
    pub fn error(&self) -> Option<&Error> {
        match self {
            IngestOutcome::Rejected(error) | IngestOutcome::Unknown(error) => Some(error),
            _ => None,
        }
    }

    fn from_error(error: Error) -> IngestOutcome {
        if error.kind == ErrorKind::Unknown { IngestOutcome::Unknown(error) } else { IngestOutcome::Rejected(error) }
    }
}

impl From<EventOutcome> for IngestOutcome {
    fn from(outcome: EventOutcome) -> IngestOutcome {
        match outcome {
            EventOutcome::Accepted => IngestOutcome::Accepted,
            EventOutcome::Duplicate | EventOutcome::ValueDiffers => IngestOutcome::Duplicate,
            EventOutcome::NotCollected => IngestOutcome::NotCollected,
            EventOutcome::Erased => IngestOutcome::Erased,
            // `Gateway::append` sends these again.
            EventOutcome::Alias(_) | EventOutcome::MergePending => IngestOutcome::Rejected(too_many_redirects()),
            EventOutcome::Rejected(error) => IngestOutcome::Rejected(error),
        }
    }
}

impl EventInput {
    /// The event, checked. `now_ms` is this node's clock.
    fn into_event(self, ids: &IdGenerator, now_ms: i64) -> Result<Event> {
        let event = Event {
            event_id: EventId::new(self.event_id.unwrap_or_else(|| ids.next_id()))?,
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
enum IngestMode {
    Append,
    /// New, or with a corrected value.
    Replace,
    /// Of an export.
    FromExport,
}

/// Parameters shared by all writes of a batch.
#[derive(Clone, Copy)]
struct IngestParams {
    mode: IngestMode,
    /// This node's clock.
    received_ms: i64,
}

/// Events of a batch on their way, each with its place in the client's order.
type IndexedEvents = Vec<(usize, Event)>;
/// Outcomes by place.
type IndexedResults = Vec<(usize, EventResult)>;

/// The same error for each of `places`, each naming its own.
fn fail_all(places: &[usize], error: &Error) -> IndexedResults {
    let result = |place: usize| EventResult {
        outcome: IngestOutcome::from_error(error.clone().with_field_prefix(&format!("events[{place}]"))),
        log_position: None,
    };
    places.iter().map(|place| (*place, result(*place))).collect()
}

/// Converts the outcome that a shard gave the event at `place`.
fn to_indexed_result(place: usize, outcome: EventOutcome, position: LogPosition) -> (usize, EventResult) {
    let outcome = match IngestOutcome::from(outcome) {
        IngestOutcome::Rejected(error) => IngestOutcome::Rejected(error.with_field_prefix(&format!("events[{place}]"))),
        other => other,
    };
    (place, EventResult { outcome, log_position: Some(position) })
}

/// An event that has no final outcome yet.
struct PendingEvent {
    /// Its index in the client's batch.
    batch_index: usize,
    /// The event as the client sent it.
    event: Event,
    route: EventRoute,
}

/// Where an event goes next.
enum EventRoute {
    /// To the shard of its own user id.
    Direct,
    /// To the account that its user id is an alias of.
    Forwarded(Box<MergeLink>),
    /// To the shard of its own user id, once that user's merge has ended.
    AfterMerge,
    /// To the shard of its own user id, once this link, which the account no longer has, is removed there too.
    AfterLinkEnds(Box<MergeLink>),
}

/// The result of sending events to their shards once.
#[derive(Default)]
struct AppendRoundResult {
    finished: IndexedResults,
    pending: Vec<PendingEvent>,
}

impl AppendRoundResult {
    fn extend(&mut self, other: AppendRoundResult) {
        self.finished.extend(other.finished);
        self.pending.extend(other.pending);
    }
}

impl Gateway {
    /// Takes a batch in. An event that is there under its id is a duplicate; where the batch `replaces`, one with another value takes its place.
    ///
    /// # Errors
    /// `Invalid` for more than 10,000 events. `Overloaded` or `Unavailable` when that is what happened to every event: nothing was done.
    pub async fn ingest_events(&self, drafts: Vec<EventInput>, replaces: bool) -> Result<IngestResponse> {
        let intake = if replaces { IngestMode::Replace } else { IngestMode::Append };
        self.admit_write("ingest_events", self.ingest_admitted(drafts, intake)).await
    }

    /// Takes in events of an export, after its users and items.
    ///
    /// # Errors
    /// As [`Gateway::ingest`].
    pub async fn import_events(&self, drafts: Vec<EventInput>) -> Result<IngestResponse> {
        self.admit_write("import_events", self.ingest_admitted(drafts, IngestMode::FromExport)).await
    }

    async fn ingest_admitted(&self, drafts: Vec<EventInput>, intake: IngestMode) -> Result<IngestResponse> {
        batch::check_size("events", drafts.len())?;
        let view = self.metadata_view()?;
        let deadline = self.write_deadline();
        let mut results: Vec<Option<EventResult>> = vec![None; drafts.len()];
        let now_ms = self.inner.clock.now_ms();
        let mut valid: IndexedEvents = Vec::with_capacity(drafts.len());
        for (place, draft) in drafts.into_iter().enumerate() {
            match draft.into_event(&self.inner.id_generator, now_ms) {
                Ok(event) => valid.push((place, event)),
                Err(error) => {
                    let outcome = IngestOutcome::Rejected(error.with_field_prefix(&format!("events[{place}]")));
                    results[place] = Some(EventResult { outcome, log_position: None });
                }
            }
        }
        let doubts = FlaggedEvents::from_events(&view.cluster_metadata.schema, &valid);
        doubts.undeclared_types().for_each(|name| self.inner.recent_alerts.record_undeclared_type(name));
        let unknown = self.find_new_items(&valid);
        if intake == IngestMode::FromExport && !unknown.is_empty() {
            // An item that the export does not have was deleted there. Remembered before its first count can make it a stub.
            let item_ids = unknown.values().cloned().collect();
            self.register_items(&view, item_ids, deadline, |tenant, item_ids| ItemCommand::CreateTombstones {
                tenant,
                item_ids,
            })
            .await?;
        }
        let sample = valid.last().map(|(place, event)| (*place, event.user_id.clone()));
        let mut new = BTreeSet::new();
        for (place, result) in
            self.append_events(&view, valid, IngestParams { mode: intake, received_ms: now_ms }, deadline).await?
        {
            if result.outcome == IngestOutcome::Accepted && intake != IngestMode::FromExport {
                new.extend(unknown.get(&place).cloned());
            }
            results[place] = Some(result);
        }
        if !new.is_empty() {
            let by = deadline.at_most(MAX_STUB_CREATION_WAIT);
            let ensured = self
                .register_items(&view, new, by, |tenant, item_ids| ItemCommand::CreateStubs { tenant, item_ids })
                .await;
            // No event waits for an item shard without a leader: the item comes with its first count.
            ensured.unwrap_or_else(|error| tracing::debug!(%error, "new items wait for their first count"));
        }
        let results: Vec<EventResult> = results
            .into_iter()
            .map(|result| {
                result.ok_or_else(|| Error::new(ErrorKind::Internal, "an event of the batch was lost on its way"))
            })
            .collect::<Result<_>>()?;
        results.iter().for_each(|result| {
            metrics::counter!("docent_events_total", "outcome" => result.outcome.name()).increment(1)
        });
        if let Some((_, user_id)) = sample.filter(|(place, _)| results[*place].outcome == IngestOutcome::Accepted) {
            self.inner.freshness.events.offer(user_id);
        }
        let warnings = doubts.to_warnings(&view.cluster_metadata.schema, &results);
        whole_batch_error(&results).map_or(Ok(IngestResponse { results, warnings }), Err)
    }

    /// Items that this node has not seen before, by the places of their events.
    fn find_new_items(&self, events: &IndexedEvents) -> BTreeMap<usize, ItemId> {
        let items = events.iter().map(|(_, event)| &event.item_id);
        let unknown = self.inner.known_items.filter_unknown(items);
        let new = events.iter().filter(|(_, event)| unknown.contains(&event.item_id));
        new.map(|(place, event)| (*place, event.item_id.clone())).collect()
    }

    /// Has the item shards know these items, as `command` says.
    async fn register_items(
        &self,
        view: &MetadataView,
        item_ids: BTreeSet<ItemId>,
        deadline: Deadline,
        command: fn(TenantId, Vec<ItemId>) -> ItemCommand,
    ) -> Result<()> {
        let tenant = self.tenant();
        let writes = view.group_by_item_shard(&tenant, item_ids, |id| id)?.into_iter().map(|(shard, item_ids)| {
            let tenant = tenant.clone();
            async move {
                for item_ids in batch::split_into_proposals(item_ids) {
                    let request =
                        ShardRequest::WriteItems { shard, command: command(tenant.clone(), item_ids.clone()) };
                    self.inner.router.call_leader(shard, &request, RetryPolicy::Deduplicated, deadline).await?;
                    self.inner.known_items.insert(&item_ids);
                }
                Ok(())
            }
        });
        join_all(writes).await.into_iter().collect()
    }

    /// Writes events to their users' shards. Most events need one round. Those of aliases, of users who are being
    /// merged, and those that correct a stored value need more.
    async fn append_events(
        &self,
        view: &MetadataView,
        events: IndexedEvents,
        writing: IngestParams,
        deadline: Deadline,
    ) -> Result<IndexedResults> {
        let mut settled = IndexedResults::with_capacity(events.len());
        let mut round_result = self.append_round(view, events, Vec::new(), writing, 0, deadline).await?;
        for round in 1..=MAX_REDIRECTS {
            settled.append(&mut round_result.finished);
            if round_result.pending.is_empty() {
                return Ok(settled);
            }
            let blocked_users = self.finish_blocking_merges(&round_result.pending, deadline).await;
            let mut direct = IndexedEvents::new();
            let mut forwarded = Vec::new();
            for unsettled in round_result.pending {
                if let Some(error) = blocked_users.get(&unsettled.event.user_id) {
                    settled.extend(fail_all(&[unsettled.batch_index], error));
                } else if matches!(unsettled.route, EventRoute::Forwarded(_)) {
                    forwarded.push(unsettled);
                } else {
                    direct.push((unsettled.batch_index, unsettled.event));
                }
            }
            round_result = self.append_round(view, direct, forwarded, writing, round, deadline).await?;
        }
        settled.append(&mut round_result.finished);
        let places: Vec<usize> = round_result.pending.iter().map(|unsettled| unsettled.batch_index).collect();
        settled.extend(fail_all(&places, &too_many_redirects()));
        Ok(settled)
    }

    /// Finishes the merges and erasures that events wait for. Returns the users for whom that failed.
    async fn finish_blocking_merges(&self, events: &[PendingEvent], deadline: Deadline) -> BTreeMap<UserId, Error> {
        let mut waiting: BTreeMap<&UserId, Option<&MergeLink>> = BTreeMap::new();
        for unsettled in events {
            match &unsettled.route {
                EventRoute::AfterMerge => waiting.insert(&unsettled.event.user_id, None),
                EventRoute::AfterLinkEnds(link) => waiting.insert(&unsettled.event.user_id, Some(link)),
                EventRoute::Direct | EventRoute::Forwarded(_) => None,
            };
        }
        let waiting: Vec<_> = waiting.into_iter().collect();
        let mut failures = BTreeMap::new();
        for users in waiting.chunks(CONCURRENT_OPERATIONS) {
            let mut calls = Vec::new();
            for (user_id, ended_link) in users {
                calls.push(self.finish_blocking_merge(user_id, *ended_link, deadline));
            }
            for ((user_id, _), result) in users.iter().zip(join_all(calls).await) {
                if let Err(error) = result {
                    failures.insert((*user_id).clone(), error);
                }
            }
        }
        failures
    }

    async fn finish_blocking_merge(
        &self,
        user_id: &UserId,
        ended_link: Option<&MergeLink>,
        deadline: Deadline,
    ) -> Result<()> {
        let shards = self.user_shards(deadline);
        match ended_link {
            Some(link) => protocol::end_link(&shards, link).await.map_err(waiting_for_merge),
            None => protocol::resolve_alias(&shards, user_id).await.map(drop),
        }
    }

    /// Writes to all user shards at once.
    async fn append_round(
        &self,
        view: &MetadataView,
        direct: IndexedEvents,
        forwarded: Vec<PendingEvent>,
        writing: IngestParams,
        round: usize,
        deadline: Deadline,
    ) -> Result<AppendRoundResult> {
        let tenant = self.tenant();
        let mut direct_by_shard: BTreeMap<ShardId, IndexedEvents> = BTreeMap::new();
        for (place, event) in direct {
            direct_by_shard.entry(view.user_shard(&tenant, &event.user_id)?).or_default().push((place, event));
        }
        let mut forwarded_by_shard: BTreeMap<ShardId, Vec<ForwardedEvent>> = BTreeMap::new();
        for PendingEvent { batch_index: place, event, route } in forwarded {
            let EventRoute::Forwarded(link) = route else { continue };
            let moved = protocol::moved_event(event.clone(), &link.account)?;
            let shard = view.user_shard(&tenant, &link.account)?;
            forwarded_by_shard.entry(shard).or_default().push(ForwardedEvent {
                batch_index: place,
                original: event,
                moved,
                link,
            });
        }

        let direct_writes = direct_by_shard
            .into_iter()
            .map(|(shard, events)| self.append_direct(shard, events, writing, round, deadline));
        let forwarded_writes = forwarded_by_shard
            .into_iter()
            .map(|(shard, events)| self.append_forwarded(shard, events, writing, deadline));
        let (direct_results, forwarded_results) = futures::join!(join_all(direct_writes), join_all(forwarded_writes));
        let mut result = AppendRoundResult::default();
        for shard_result in direct_results.into_iter().chain(forwarded_results) {
            result.extend(shard_result);
        }
        Ok(result)
    }

    /// Writes events under their own user ids. If they are too many for one proposal, the parts go one after the other,
    /// so that a user's events keep their order and the first of two with the same id is the one that counts.
    async fn append_direct(
        &self,
        shard: ShardId,
        events: IndexedEvents,
        writing: IngestParams,
        round: usize,
        deadline: Deadline,
    ) -> AppendRoundResult {
        let (places, events): (Vec<usize>, Vec<Event>) = events.into_iter().unzip();
        let mut remaining_places = places.as_slice();
        let mut result = AppendRoundResult::default();
        for events in batch::split_into_proposals(events) {
            let (places, rest) = remaining_places.split_at(events.len());
            remaining_places = rest;
            let command = self.append_command(writing, round == 0, events, Vec::new());
            let request = ShardRequest::WriteUsers { shard, command };
            let (position, outcomes) = match self.write_events(shard, &request, deadline).await {
                Ok(ShardResponse::WroteUsers { position, outcome: UserOutcome::Events(outcomes) })
                    if outcomes.len() == places.len() =>
                {
                    (position, outcomes)
                }
                other => {
                    result.finished.extend(fail_all(places, &append_error(shard, other)));
                    continue;
                }
            };
            for ((&place, event), outcome) in places.iter().zip(proposed_events(&request)).zip(outcomes) {
                let route = match outcome {
                    EventOutcome::Alias(link) => EventRoute::Forwarded(Box::new(link)),
                    EventOutcome::MergePending => EventRoute::AfterMerge,
                    EventOutcome::ValueDiffers if writing.mode == IngestMode::Replace => EventRoute::Direct,
                    outcome => {
                        result.finished.push(to_indexed_result(place, outcome, position));
                        continue;
                    }
                };
                result.pending.push(PendingEvent { batch_index: place, event: event.clone(), route });
            }
        }
        result
    }

    /// Writes events that came under aliases to the accounts on one shard.
    async fn append_forwarded(
        &self,
        shard: ShardId,
        events: Vec<ForwardedEvent>,
        writing: IngestParams,
        deadline: Deadline,
    ) -> AppendRoundResult {
        let mut result = AppendRoundResult::default();
        for events in batch::split_into_proposals(events) {
            let places: Vec<usize> = events.iter().map(|event| event.batch_index).collect();
            let moved = events.iter().map(|event| event.moved.clone()).collect();
            let links_by_id: BTreeMap<u64, &MergeLink> =
                events.iter().map(|event| (event.link.merge_id, &*event.link)).collect();
            let links: Vec<MergeLink> = links_by_id.into_values().cloned().collect();
            let command = self.append_command(writing, false, moved, links.clone());

            match self.write_events(shard, &ShardRequest::WriteUsers { shard, command }, deadline).await {
                Ok(ShardResponse::WroteUsers { position, outcome: UserOutcome::Events(outcomes) })
                    if outcomes.len() == places.len() =>
                {
                    let outcomes = places.into_iter().zip(outcomes);
                    result
                        .finished
                        .extend(outcomes.map(|(place, outcome)| to_indexed_result(place, outcome, position)));
                }
                Ok(ShardResponse::WroteUsers { outcome: UserOutcome::LinksEnded(ended), .. }) => {
                    let ended: BTreeSet<u64> =
                        batch::select_by_index(&links, &ended).iter().map(|link| link.merge_id).collect();
                    for ForwardedEvent { batch_index: place, original, link, .. } in events {
                        let has_ended = ended.contains(&link.merge_id);
                        let route =
                            if has_ended { EventRoute::AfterLinkEnds(link) } else { EventRoute::Forwarded(link) };
                        result.pending.push(PendingEvent { batch_index: place, event: original, route });
                    }
                }
                other => result.finished.extend(fail_all(&places, &append_error(shard, other))),
            }
        }
        result
    }

    /// Builds the command that stores `events`. `links` is empty unless the events are forwarded from aliases.
    ///
    /// A correcting batch is first sent as a plain append, because few of its events need the more expensive command.
    fn append_command(
        &self,
        writing: IngestParams,
        is_first_round: bool,
        events: Vec<Event>,
        links: Vec<MergeLink>,
    ) -> UserCommand {
        let tenant = self.tenant();
        let is_correction = writing.mode == IngestMode::Replace && !is_first_round;
        let mut command = if is_correction {
            UserCommand::ReplaceEvents { tenant, events }
        } else if writing.mode == IngestMode::FromExport {
            UserCommand::ImportEvents { tenant, events }
        } else {
            UserCommand::Append { tenant, events, received_ms: writing.received_ms }
        };
        if !links.is_empty() {
            command = UserCommand::Forwarded { tenant: self.tenant(), links, command: Box::new(command) };
        }
        if is_correction {
            command = UserCommand::Idempotent {
                idempotency_key: self.inner.id_generator.next_u64(),
                command: Box::new(command),
            };
        }
        command
    }

    /// One proposal, which may be repeated because events are known by their ids.
    async fn write_events(&self, shard: ShardId, request: &ShardRequest, deadline: Deadline) -> Result<ShardResponse> {
        let renewed =
            is_active(Bug::UnknownRetriedWithNewId).then(|| with_new_event_ids(request, &self.inner.id_generator));
        let Some(renewed) = renewed else {
            return self.inner.router.call_leader(shard, request, RetryPolicy::Deduplicated, deadline).await;
        };
        match self
            .inner
            .router
            .call_leader(shard, request, RetryPolicy::Never, deadline.at_most(deadline.remaining() / 2))
            .await
        {
            Err(error) if error.kind == ErrorKind::Unknown => {
                self.inner.router.call_leader(shard, &renewed, RetryPolicy::Deduplicated, deadline).await
            }
            outcome => outcome,
        }
    }
}

/// An event that came under an alias. It is serializable so that [`batch::split`] can measure it.
#[derive(serde::Serialize)]
struct ForwardedEvent {
    batch_index: usize,
    /// The event as the client sent it.
    #[serde(skip)]
    original: Event,
    /// The event as the account stores it.
    moved: Event,
    link: Box<MergeLink>,
}

/// Returns the error for events whose proposal did not give each of them an outcome.
fn append_error(shard: ShardId, response: Result<ShardResponse>) -> Error {
    match response {
        Ok(_) => Error::new(ErrorKind::Unknown, format!("shard {shard} gave an answer that does not match its events")),
        Err(error) => error,
    }
}

/// Returns the events of a proposal.
fn proposed_events(request: &ShardRequest) -> &[Event] {
    let ShardRequest::WriteUsers { command, .. } = request else { return &[] };
    match command.innermost() {
        UserCommand::Append { events, .. }
        | UserCommand::ReplaceEvents { events, .. }
        | UserCommand::ImportEvents { events, .. } => events,
        _ => &[],
    }
}

/// The same events under new ids, for [`Bug::UnknownRetriedWithNewId`].
fn with_new_event_ids(request: &ShardRequest, ids: &IdGenerator) -> ShardRequest {
    let mut renewed = request.clone();
    if let ShardRequest::WriteUsers { command: UserCommand::Append { events, .. }, .. } = &mut renewed {
        events
            .iter_mut()
            .for_each(|event| event.event_id = EventId::new(ids.next_id()).unwrap_or(event.event_id.clone()));
    }
    renewed
}

/// Returns an error for the whole request if every event met the same overload or missing leader, so that the client
/// backs off.
fn whole_batch_error(results: &[EventResult]) -> Option<Error> {
    let kind = |result: &EventResult| match &result.outcome {
        IngestOutcome::Rejected(error) if matches!(error.kind, ErrorKind::Overloaded | ErrorKind::Unavailable) => {
            Some(error.kind)
        }
        _ => None,
    };
    let first = results.first()?;
    kind(first).filter(|first| results.iter().all(|result| kind(result) == Some(*first)))?;
    first.outcome.error().map(|error| Error { field: None, ..error.clone() })
}
