//! Ingests batches of events.
//!
//! The gateway validates each event and fills in its defaults. It then sends one Raft proposal to each user shard (more
//! if one would be too large), and finally creates stubs for items that it has not seen before. Each event has its own
//! outcome, and a rejected event has no side effects.

mod browser;
pub mod collected;
mod guests;
mod impressions;
mod json;
mod order_owners;
mod order_visitors;
mod replacement;

use crate::data::deferred_writes::defer_append;
use crate::data::merge::ClusterUserShards;
use crate::data::merge::protocol::{self, CONCURRENT_OPERATIONS, waiting_for_merge};
use crate::data::products::replace_with_variants;
use crate::data::recommendation_store::RecommendationStore;
use crate::data::warnings::{EventWarning, FlaggedEvents};
use crate::gateway::Gateway;
use crate::id_generator::IdGenerator;
use crate::identity::pseudonyms::IdTranslator;
use crate::routing::batch;
use crate::routing::concurrent::join_all;
use crate::routing::metadata_view::MetadataView;
use crate::routing::router::RetryPolicy;
use crate::routing::shard_map::ShardMap;
use crate::routing::splits::WrittenProposal;
use crate::state::freshness::SampledWrite;
use crate::state::known_items::LocalItems;
use docent_api::operations::Operation;
use docent_proto::convert::absent_if_empty;
use docent_proto::internal::shard::{ShardRequest, ShardResponse};
use docent_proto::v1;
use docent_runtime::Deadline;
use docent_types::api_key::BrowserScope;
use docent_types::command::{ItemCommand, SOURCE_APPEND_FORMAT, SOURCE_APPEND_RECEIVED_MS, UserCommand, UserOutcome};
use docent_types::context::UNDATED_KEY;
use docent_types::event::{Event, EventOutcome};
use docent_types::event_source::{BrowserMark, LATER_IMPORTS_KEY};
use docent_types::experiment::{DEFAULT_REFUND_TYPES, ORDER_ID_KEY};
use docent_types::id::user_or_visitor;
use docent_types::merge::{MAX_REDIRECTS, MergeLink, too_many_redirects};
use docent_types::order_line::{
    NO_PRODUCT_ID_KEY, ORDER_SESSION_KEY, ORDER_SOURCES_FORMAT, UNKNOWN_PRODUCT_ID, VISITOR_KEY,
};
use docent_types::pseudonym::parse_exported;
use docent_types::retention::EventRetention;
use docent_types::schema::Schema;
use docent_types::{Error, ErrorKind, ItemId, Keyspace, LogPosition, Result, ShardId, UserId};
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Maximum time a response waits for the stubs of new items.
const MAX_STUB_CREATION_WAIT: Duration = Duration::from_secs(1);
/// The type of an event that has none.
const DEFAULT_EVENT_TYPE: &str = "view";

/// An event as a client sends it, before validation. Omitted fields are `None`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EventInput {
    /// The event's id. If it is absent the gateway generates one, and a retry cannot be recognized as a duplicate.
    pub event_id: Option<String>,
    /// Empty for a visitor who is known only by `session_id`.
    pub user_id: String,
    pub item_id: String,
    /// The event's type. The default is `view`.
    pub event_type: Option<String>,
    /// The event's value, which must be finite.
    pub value: Option<f32>,
    /// The event's time in milliseconds since 1970. The default is the node's current time.
    pub timestamp_ms: Option<i64>,
    /// The id of the client's session.
    pub session_id: Option<String>,
    /// The id of the response that recommended the item.
    pub recommendation_id: Option<String>,
    /// The item's position in that response, counted from 1.
    pub position: Option<u32>,
    /// Free-form key-value pairs.
    pub context: BTreeMap<String, String>,
    /// The number of the import that the event belongs to.
    pub import: Option<u32>,
}

impl From<v1::Event> for EventInput {
    fn from(event: v1::Event) -> EventInput {
        EventInput {
            event_id: absent_if_empty(event.event_id),
            user_id: event.user_id,
            item_id: event.item_id,
            event_type: absent_if_empty(event.r#type),
            value: event.value,
            timestamp_ms: event.timestamp_ms,
            session_id: absent_if_empty(event.session_id),
            recommendation_id: absent_if_empty(event.recommendation_id),
            position: event.position,
            context: event.context,
            import: (event.import != 0).then_some(event.import),
        }
    }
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
    /// One result for each event, in the order of the batch.
    pub results: Vec<EventResult>,
    /// Warnings about events that were stored.
    pub warnings: Vec<EventWarning>,
}

/// What happened to one event of a batch.
#[derive(Clone, Debug, PartialEq)]
pub enum IngestOutcome {
    /// The event is durable on a quorum of replicas.
    Accepted,
    /// An event with the same id was already stored.
    Duplicate,
    /// The user's `collect` consent is off, or was when the event happened.
    NotCollected,
    /// The event predates the erasure of its user.
    Erased,
    /// The event was not stored, because it is older than its type's retention period.
    Expired,
    /// The event was not stored.
    Rejected(Error),
    /// The event may have been stored. The client should send it again with the same id.
    Unknown(Error),
}

impl IngestOutcome {
    /// Returns the outcome's name in gRPC, JSON and metrics.
    pub fn name(&self) -> &'static str {
        match self {
            IngestOutcome::Accepted => "accepted",
            IngestOutcome::Duplicate => "duplicate",
            IngestOutcome::NotCollected => "not_collected",
            IngestOutcome::Erased => "erased",
            IngestOutcome::Expired => "expired",
            IngestOutcome::Rejected(_) => "rejected",
            IngestOutcome::Unknown(_) => "unknown",
        }
    }

    /// Returns the error of a rejected or unknown outcome.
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
            // `EventIngester::append_events` normally retries these, so they get here only if it has given up.
            EventOutcome::Alias(_) | EventOutcome::MergePending => IngestOutcome::Rejected(too_many_redirects()),
            EventOutcome::Rejected(error) => IngestOutcome::Rejected(error),
        }
    }
}

/// Turns the inputs of one batch into validated events whose ids are pseudonyms.
///
/// Neighbours in a batch often have the same user, type or session. They then share the text, which saves an
/// encryption, an allocation, and a cache miss in each later pass over the batch.
struct EventConverter<'a> {
    view: &'a MetadataView,
    ids: IdTranslator,
    id_generator: &'a IdGenerator,
    /// The limits of the caller, if that is a browser.
    browser_scope: Option<&'a BrowserScope>,
    schema: Arc<Schema>,
    /// This node's clock.
    now_ms: i64,
    can_store_order_session: bool,
    previous_user: LastConversion<UserId>,
    previous_session: LastConversion<Arc<str>>,
    previous_type: Arc<str>,
    /// Whether ids that stand for guests are kept, because an export must arrive as it was stored.
    is_from_export: bool,
    /// The number of events of each type whose user was a placeholder.
    placeholder_counts: BTreeMap<String, u64>,
}

/// The latest text that was converted, with the result.
struct LastConversion<T>(Option<(String, T)>);

impl<T: Clone> LastConversion<T> {
    /// Returns the previous result if `text` is the previous text, and otherwise calls `convert`.
    fn get_or_convert(&mut self, text: String, convert: impl FnOnce(&str) -> Result<T>) -> Result<T> {
        if let Some((previous_text, converted)) = &self.0
            && *previous_text == text
        {
            return Ok(converted.clone());
        }
        let converted = convert(&text)?;
        self.0 = Some((text, converted.clone()));
        Ok(converted)
    }
}

impl<'a> EventConverter<'a> {
    fn new(gateway: &'a Gateway, view: &'a MetadataView, now_ms: i64) -> EventConverter<'a> {
        EventConverter {
            view,
            ids: gateway.id_translator(),
            id_generator: gateway.id_generator(),
            browser_scope: gateway.principal().browser_key().map(|key| &key.scope),
            schema: gateway.current_schema(),
            now_ms,
            can_store_order_session: gateway.newest_metadata().format() >= ORDER_SOURCES_FORMAT,
            previous_user: LastConversion(None),
            previous_session: LastConversion(None),
            previous_type: DEFAULT_EVENT_TYPE.into(),
            is_from_export: false,
            placeholder_counts: BTreeMap::new(),
        }
    }

    /// Returns the session of an event that names only its order. Imports and the collector store an order as a
    /// session, so a refund finds its purchase whichever way each has arrived. Exported events stay as they were.
    fn order_as_session(&mut self, input: &EventInput) -> Option<Arc<str>> {
        let order_id = input.context.get(ORDER_ID_KEY)?;
        let is_exported = input.event_id.iter().chain([order_id]).any(|id| parse_exported(id).is_some());
        if input.session_id.is_some() || is_exported {
            return None;
        }
        self.ids.pseudonymize_session_id(order_id).ok()
    }

    /// Fills in the defaults, replaces the ids, validates the event and records who reported it.
    fn convert(&mut self, mut input: EventInput) -> Result<Event> {
        self.assign_guest(&mut input)?;
        let order_session_id = self.order_as_session(&input);
        let event_id =
            self.ids.pseudonymize_event_id(&input.event_id.unwrap_or_else(|| self.id_generator.next_id()))?;
        let named_user = match absent_if_empty(input.user_id) {
            None => user_or_visitor(None, input.session_id.as_deref())?,
            named => named,
        };
        let user_id =
            self.previous_user.get_or_convert(named_user.unwrap_or_default(), |named| self.ids.identify_user(named))?;
        let session_id = input
            .session_id
            .map(|named| self.previous_session.get_or_convert(named, |named| self.ids.pseudonymize_session_id(named)))
            .transpose()?;
        let event_type = input.event_type.as_deref().unwrap_or(DEFAULT_EVENT_TYPE);
        if *self.previous_type != *event_type {
            self.previous_type = event_type.into();
        }
        let mut event = Event {
            event_id,
            user_id,
            item_id: ItemId::new(input.item_id)?,
            event_type: self.previous_type.clone(),
            value: input.value,
            timestamp_ms: input.timestamp_ms.unwrap_or(self.now_ms),
            session_id: session_id.or(order_session_id),
            recommendation_id: input.recommendation_id.filter(|id| !self.view.has_foreign_mark(id)).map(Into::into),
            position: input.position,
            context: input.context,
            import: input.import,
        };
        for key in [LATER_IMPORTS_KEY, ORDER_SESSION_KEY, VISITOR_KEY] {
            event.context.remove(key);
        }
        event.validate(self.now_ms)?;
        if self.browser_scope.is_some() || event.is_relayed_from_browser() {
            event.set_browser_mark(self.browser_mark(&event));
        }
        self.rename_unless_packable(&mut event)?;
        // The event's own session may be a visit, and a shard cannot compare a plain order id with a pseudonym.
        if self.can_store_order_session
            && let Some(order_id) = event.context.get(ORDER_ID_KEY)
            && let Ok(session_id) = self.ids.pseudonymize_session_id(order_id)
        {
            event.context.insert(ORDER_SESSION_KEY.to_owned(), session_id.to_string());
        }
        Ok(event)
    }

    fn browser_mark(&self, event: &Event) -> BrowserMark {
        let signer = self.view.list_signer(&event.user_id);
        BrowserMark {
            is_dislike: self.schema.signal(&event.event_type, event.value) < 0.0,
            is_listed: event.recommendation_id.as_ref().is_some_and(|id| signer.has_listed(id, &event.item_id)),
            // A backend or an import may pass an event on much later, and answers for its time.
            arrival_ms: if self.browser_scope.is_some() { self.now_ms } else { event.timestamp_ms },
        }
    }
}

/// The ingestion mode of a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IngestMode {
    Append,
    /// Like `Append`, but replaces a stored event that has the same id and another item, type, value or time.
    Replace,
    /// The events come from another cluster's export.
    FromExport,
}

/// Parameters shared by all writes of a batch.
#[derive(Clone, Copy)]
struct IngestParams {
    mode: IngestMode,
    /// The time at which this node received the batch.
    received_ms: i64,
}

/// Events, each with its index in the client's batch.
type IndexedEvents = Vec<(usize, Event)>;
/// Results, each with its event's index in the client's batch.
type IndexedResults = Vec<(usize, EventResult)>;

/// Returns the result of an event that failed before a shard decided its outcome.
fn failed_result(batch_index: usize, error: Error) -> EventResult {
    let error = error.with_field_prefix(&format!("events[{batch_index}]"));
    EventResult { outcome: IngestOutcome::from_error(error), log_position: None }
}

/// Fails the events at all `batch_indexes` with the same error.
fn fail_all(batch_indexes: &[usize], error: &Error) -> IndexedResults {
    batch_indexes.iter().map(|&batch_index| (batch_index, failed_result(batch_index, error.clone()))).collect()
}

/// Converts the outcome that a shard decided for the event at `batch_index`.
fn to_indexed_result(batch_index: usize, outcome: EventOutcome, position: LogPosition) -> (usize, EventResult) {
    let outcome = match IngestOutcome::from(outcome) {
        IngestOutcome::Rejected(error) => {
            IngestOutcome::Rejected(error.with_field_prefix(&format!("events[{batch_index}]")))
        }
        other => other,
    };
    (batch_index, EventResult { outcome, log_position: Some(position) })
}

/// If an import's event was stored already, returns the copy that makes its shard record this import too. Only
/// duplicates pay for that, and the commands of older releases keep their effect.
fn repeat_to_record_import(event: &Event, outcome: &EventOutcome, mode: IngestMode) -> Option<Event> {
    let import = event.import?;
    // The shard has recorded the import of an order line at once. A copy could overtake the line's next state.
    if mode == IngestMode::Replace && event.is_line_state() {
        return None;
    }
    let is_stored = matches!(outcome, EventOutcome::Duplicate | EventOutcome::ValueDiffers);
    if !is_stored || event.context.contains_key(LATER_IMPORTS_KEY) {
        return None;
    }
    let mut repeated = event.clone();
    repeated.context.insert(LATER_IMPORTS_KEY.to_owned(), import.to_string());
    Some(repeated)
}

/// An event that has no final outcome yet.
struct PendingEvent {
    /// Its index in the client's batch.
    batch_index: usize,
    /// The event as the client sent it.
    event: Event,
    route: EventRoute,
}

/// The shard to which an event is sent next.
enum EventRoute {
    /// The event goes to the shard of its own user id.
    Direct,
    /// The event goes to the account that its user id is an alias of.
    Forwarded(Box<MergeLink>),
    /// The event goes to the shard of its own user id once that user's merge has ended.
    AfterMerge,
    /// The account no longer has this merge. The event goes to the shard of its own user id once the merge has been
    /// removed there too.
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

/// Validates and stores events, whether a client, an upload or the collector sent them.
#[derive(Clone, Copy)]
pub struct EventIngester<'a> {
    gateway: &'a Gateway,
    can_defer: bool,
}

impl<'a> EventIngester<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway, can_defer: false }
    }

    /// Sets whether events may wait up to a second to share a log entry. Their results still follow the commit.
    #[must_use]
    pub fn with_deferral(self, can_defer: bool) -> Self {
        Self { can_defer, ..self }
    }

    /// Ingests a batch of events.
    ///
    /// An event whose id is already stored is a duplicate. With `should_replace`, it replaces the stored event if its
    /// item, type, value or time differs. Stricter rules apply to browsers, which get no results.
    ///
    /// # Errors
    /// `Invalid` for more than 10,000 events. `Overloaded` or `Unavailable` if every event failed that way, in which
    /// case nothing was stored.
    pub fn ingest_events(self, inputs: Vec<EventInput>, should_replace: bool) -> BoxFuture<'a, Result<IngestResponse>> {
        Box::pin(async move {
            let mode = if should_replace { IngestMode::Replace } else { IngestMode::Append };
            if self.gateway.principal().is_browser() {
                return self.gateway.admit(Operation::IngestEvents, self.ingest_from_browser(inputs, mode)).await;
            }
            self.gateway.admit(Operation::IngestEvents, self.ingest_admitted(inputs, mode)).await
        })
    }

    /// Ingests the events of an export. The export's users and items must have been imported first.
    ///
    /// # Errors
    /// The same as [`EventIngester::ingest_events`].
    pub fn import_events(self, inputs: Vec<EventInput>) -> BoxFuture<'a, Result<IngestResponse>> {
        Box::pin(async move {
            self.gateway.principal().authorize(Operation::OverrideConsent)?;
            self.gateway.admit(Operation::ImportEvents, self.ingest_admitted(inputs, IngestMode::FromExport)).await
        })
    }

    async fn ingest_admitted(self, inputs: Vec<EventInput>, mode: IngestMode) -> Result<IngestResponse> {
        batch::check_size("events", inputs.len())?;
        let view = self.gateway.metadata_view()?;
        let schema = &view.collection.schema;
        let deadline = self.gateway.write_deadline();
        let now_ms = self.gateway.arrival_ms();

        let mut results: Vec<Option<EventResult>> = vec![None; inputs.len()];
        let mut valid_events = IndexedEvents::with_capacity(inputs.len());
        let retention = EventRetention::from_schema(schema);
        let mut converter = EventConverter::new(self.gateway, &view, now_ms);
        converter.is_from_export = mode == IngestMode::FromExport;
        let order_visitors = order_visitors::find_in(&inputs, now_ms);
        for (batch_index, input) in inputs.into_iter().enumerate() {
            match converter.convert(input) {
                Ok(event) if retention.is_expired(&event.event_type, event.timestamp_ms, now_ms) => {
                    results[batch_index] = Some(EventResult { outcome: IngestOutcome::Expired, log_position: None });
                }
                Ok(event) => valid_events.push((batch_index, event)),
                Err(error) => results[batch_index] = Some(failed_result(batch_index, error)),
            }
        }

        if mode != IngestMode::FromExport {
            self.replace_product_ids(&mut valid_events, deadline).await;
        }

        let flagged_events = FlaggedEvents::from_events(schema, &valid_events);
        for event_type in flagged_events.undeclared_types() {
            self.gateway.record_undeclared_type(event_type);
        }

        let import = valid_events.first().and_then(|(_, event)| event.import);
        if let Some(import) = import {
            self.gateway.known_items().clear_for_new_import(import);
        }
        let mut unknown_items = self.find_new_items(&valid_events);
        if mode == IngestMode::Replace {
            for (batch_index, _) in valid_events.iter().filter(|(_, event)| event.is_line_removal()) {
                unknown_items.remove(batch_index);
            }
        }
        if mode == IngestMode::FromExport && !unknown_items.is_empty() {
            // An item that has events but is missing from the export was deleted in the source cluster. Its tombstone
            // must be written first, or counting these events would recreate it as a stub.
            let item_ids = unknown_items.values().cloned().collect();
            let create_tombstones = |item_ids| ItemCommand::CreateTombstones { item_ids };
            self.register_items(item_ids, None, deadline, create_tombstones).await?;
        }

        let freshness_sample = valid_events.last().map(|(batch_index, event)| (*batch_index, event.user_id.clone()));
        let params = IngestParams { mode, received_ms: now_ms };
        for (_, event) in &mut valid_events {
            if event.context.contains_key(NO_PRODUCT_ID_KEY) && event.is_line_state() {
                self.add_replacement_rules(event, params);
            }
        }
        let mut new_items = BTreeSet::new();
        for (batch_index, result) in self.append_with_one_owner(valid_events, params, deadline).await? {
            if result.outcome == IngestOutcome::Accepted && mode != IngestMode::FromExport {
                new_items.extend(unknown_items.get(&batch_index).cloned());
            }
            results[batch_index] = Some(result);
        }
        if !new_items.is_empty() {
            self.create_stubs(new_items, import.is_some(), deadline.at_most(MAX_STUB_CREATION_WAIT)).await;
        }

        let Some(mut results) = results.into_iter().collect::<Option<Vec<EventResult>>>() else {
            return Err(Error::new(ErrorKind::Internal, "an event of the batch has no result"));
        };
        let merge_warning = self.merge_order_visitors(order_visitors, &mut results, deadline).await;
        for run in results.chunk_by(|a, b| a.outcome.name() == b.outcome.name()) {
            metrics::counter!("docent_events_total", "outcome" => run[0].outcome.name()).increment(run.len() as u64);
        }
        let stored_count = results.iter().filter(|result| result.outcome == IngestOutcome::Accepted).count();
        self.gateway.traffic().record_stored_events(stored_count);
        if let Some((batch_index, user_id)) = freshness_sample
            && results[batch_index].outcome == IngestOutcome::Accepted
        {
            self.gateway.sample_freshness(SampledWrite::Event(user_id));
        }

        if let Some(error) = whole_batch_error(&results) {
            return Err(error);
        }
        let mut warnings = flagged_events.to_warnings(schema, &results);
        converter.add_placeholder_warnings(&mut warnings);
        warnings.extend(merge_warning);
        Ok(IngestResponse { results, warnings })
    }

    /// Moves the events that name a product to one of its variants. Those of a sale keep their item, because its other
    /// copies and its refunds must find it whatever has become of the catalog. So do those of a list, which is signed.
    async fn replace_product_ids(self, events: &mut IndexedEvents, deadline: Deadline) {
        let schema = self.gateway.current_schema();
        if schema.product_attribute.is_none() {
            return;
        }
        let mut item_ids = Vec::new();
        for (_, event) in events {
            let is_of_sale = event.context.contains_key(ORDER_ID_KEY)
                || event.is_line_state()
                || schema.is_purchase(&event.event_type)
                || DEFAULT_REFUND_TYPES.contains(&&*event.event_type);
            if !is_of_sale && event.recommendation_id.is_none() {
                item_ids.push(&mut event.item_id);
            }
        }
        Box::pin(replace_with_variants(self.gateway, item_ids, deadline)).await;
    }

    /// Returns the items that are not in this node's cache of known items, keyed by the batch index of their events.
    fn find_new_items(self, events: &IndexedEvents) -> BTreeMap<usize, ItemId> {
        let is_known = self.gateway.known_items().contains_each(events.iter().map(|(_, event)| &event.item_id));
        events
            .iter()
            .zip(is_known)
            .filter(|((_, event), is_known)| !is_known && event.item_id.as_str() != UNKNOWN_PRODUCT_ID)
            .map(|((batch_index, event), _)| (*batch_index, event.item_id.clone()))
            .collect()
    }

    /// Creates stubs for new items, so that they can be recommended before their metadata arrives.
    ///
    /// A failure is only logged, because events must not fail when an item shard has no leader. The item then gets its
    /// stub when its events are first counted.
    async fn create_stubs(self, item_ids: BTreeSet<ItemId>, is_import: bool, deadline: Deadline) {
        // An import may follow the undo of another, and only the leaders are sure to know which stubs that released.
        let local_items = if is_import { None } else { self.gateway.local_items() };
        let create_stubs = |item_ids| ItemCommand::CreateStubs { item_ids };
        if let Err(error) = self.register_items(item_ids, local_items.as_deref(), deadline, create_stubs).await {
            tracing::debug!(%error, "could not create stubs for new items; they will be created when their events are counted");
        }
    }

    /// Sends each item shard the command that `build_command` makes for its items, unless `local_items` knows them
    /// all, and caches the items as known.
    async fn register_items(
        self,
        item_ids: BTreeSet<ItemId>,
        local_items: Option<&dyn LocalItems>,
        deadline: Deadline,
        build_command: fn(Vec<ItemId>) -> ItemCommand,
    ) -> Result<()> {
        let write = |shard, item_ids: Vec<ItemId>| async move {
            let are_known = local_items.is_some_and(|items| items.knows_all(shard, &item_ids));
            if !are_known {
                let request = ShardRequest::WriteItems { shard, command: build_command(item_ids.clone()) };
                self.gateway.router().call_leader(shard, &request, RetryPolicy::Deduplicated, deadline).await?;
            }
            self.gateway.known_items().insert(&item_ids);
            Ok(WrittenProposal::whole(()))
        };
        self.gateway
            .write_in_proposals(Keyspace::Items, item_ids.into_iter().collect(), ItemId::as_str, write)
            .await
            .map(drop)
    }

    /// Writes events to their users' shards. Most events need one round. Those of aliases, of users who are being
    /// merged or whose shard is split, and those that correct a stored value need more.
    async fn append_events(
        self,
        events: IndexedEvents,
        params: IngestParams,
        deadline: Deadline,
    ) -> Result<IndexedResults> {
        let mut finished = IndexedResults::with_capacity(events.len());
        let mut round_result = self.append_round(events, Vec::new(), params, 0, deadline).await?;
        for round in 1..=MAX_REDIRECTS {
            finished.append(&mut round_result.finished);
            if round_result.pending.is_empty() {
                return Ok(finished);
            }
            let blocked_users = self.finish_blocking_merges(&round_result.pending, deadline).await;
            let mut direct = IndexedEvents::new();
            let mut forwarded = Vec::new();
            for mut pending in round_result.pending {
                self.add_replacement_rules(&mut pending.event, params);
                if let Some(error) = blocked_users.get(&pending.event.user_id) {
                    finished.extend(fail_all(&[pending.batch_index], error));
                } else if matches!(pending.route, EventRoute::Forwarded(_)) {
                    forwarded.push(pending);
                } else {
                    direct.push((pending.batch_index, pending.event));
                }
            }
            round_result = self.append_round(direct, forwarded, params, round, deadline).await?;
        }
        finished.append(&mut round_result.finished);
        let batch_indexes: Vec<usize> = round_result.pending.iter().map(|pending| pending.batch_index).collect();
        finished.extend(fail_all(&batch_indexes, &too_many_redirects()));
        Ok(finished)
    }

    /// Finishes the merges and erasures that events wait for. Returns the users for whom that failed.
    async fn finish_blocking_merges(self, events: &[PendingEvent], deadline: Deadline) -> BTreeMap<UserId, Error> {
        let mut waiting: BTreeMap<&UserId, Option<&MergeLink>> = BTreeMap::new();
        for pending in events {
            match &pending.route {
                EventRoute::AfterMerge => waiting.insert(&pending.event.user_id, None),
                EventRoute::AfterLinkEnds(link) => waiting.insert(&pending.event.user_id, Some(link)),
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
        self,
        user_id: &UserId,
        ended_link: Option<&MergeLink>,
        deadline: Deadline,
    ) -> Result<()> {
        let shards = ClusterUserShards::new(self.gateway, deadline);
        match ended_link {
            Some(link) => protocol::end_link(&shards, link).await.map_err(waiting_for_merge),
            None => protocol::resolve_alias(&shards, user_id).await.map(drop),
        }
    }

    /// Sends each event to its shard once, writing to all shards concurrently.
    async fn append_round(
        self,
        direct: IndexedEvents,
        forwarded: Vec<PendingEvent>,
        params: IngestParams,
        round: usize,
        deadline: Deadline,
    ) -> Result<AppendRoundResult> {
        let view = self.gateway.metadata_view()?;
        let mut direct_by_shard: ShardMap<IndexedEvents> = ShardMap::default();
        for (batch_index, event) in direct {
            direct_by_shard.push(view.user_shard(&event.user_id)?, (batch_index, event));
        }
        let mut forwarded_by_shard: ShardMap<Vec<ForwardedEvent>> = ShardMap::default();
        for PendingEvent { batch_index, event, route } in forwarded {
            let EventRoute::Forwarded(link) = route else { continue };
            let moved =
                protocol::moved_event(&ClusterUserShards::new(self.gateway, deadline), event.clone(), &link.account)?;
            let shard = view.user_shard(&link.account)?;
            forwarded_by_shard.push(shard, ForwardedEvent { batch_index, original: event, moved, link });
        }

        let direct_writes = direct_by_shard
            .into_iter()
            .map(|(shard, events)| self.append_direct(shard, events, params, round, deadline));
        let forwarded_writes = forwarded_by_shard
            .into_iter()
            .map(|(shard, events)| self.append_forwarded(shard, events, params, deadline));
        let (direct_results, forwarded_results) = futures::join!(join_all(direct_writes), join_all(forwarded_writes));
        let mut result = AppendRoundResult::default();
        for shard_result in direct_results.into_iter().chain(forwarded_results) {
            result.extend(shard_result);
        }
        Ok(result)
    }

    /// Writes events under their own user ids. If they need several proposals, these are sent sequentially, so that a
    /// user's events keep their order and the first of two events with the same id wins.
    async fn append_direct(
        self,
        shard: ShardId,
        events: IndexedEvents,
        params: IngestParams,
        round: usize,
        deadline: Deadline,
    ) -> AppendRoundResult {
        let (batch_indexes, events): (Vec<usize>, Vec<Event>) = events.into_iter().unzip();
        let mut remaining_indexes = batch_indexes.as_slice();
        let mut result = AppendRoundResult::default();
        result.finished.reserve(events.len());
        let mut proposals = batch::split_into_proposals(events).into_iter();
        while let Some(events) = proposals.next() {
            let (batch_indexes, rest) = remaining_indexes.split_at(events.len());
            remaining_indexes = rest;
            let command = self.append_command(params, round == 0, events, Vec::new());
            let request = ShardRequest::WriteUsers { shard, command };
            let can_defer = self.can_defer && round == 0 && params.mode == IngestMode::Append;
            let deferred_write = if can_defer { defer_append(self.gateway, &request, deadline) } else { None };
            let is_deferred = deferred_write.is_some();
            let response = match deferred_write {
                Some(write) => write.await,
                None => self.write_events(shard, &request, deadline).await,
            };
            let (position, outcomes) = match response {
                Ok(ShardResponse::WroteUsers { position, outcome: UserOutcome::Events(outcomes) })
                    if outcomes.len() == batch_indexes.len() =>
                {
                    (position, outcomes)
                }
                // The later proposals wait for the next round too, so that they do not overtake this one.
                Err(error) if error.is_shard_retired() => {
                    let unwritten = proposed_events(&request).iter().cloned().chain(proposals.flatten());
                    for (&batch_index, event) in batch_indexes.iter().chain(rest).zip(unwritten) {
                        result.pending.push(PendingEvent { batch_index, event, route: EventRoute::Direct });
                    }
                    break;
                }
                other => {
                    result.finished.extend(fail_all(batch_indexes, &append_error(shard, other)));
                    continue;
                }
            };
            for ((&batch_index, event), outcome) in batch_indexes.iter().zip(proposed_events(&request)).zip(outcomes) {
                self.store_referenced_list(shard, event, &outcome);
                if let Some(event) = repeat_to_record_import(event, &outcome, params.mode) {
                    result.pending.push(PendingEvent { batch_index, event, route: EventRoute::Direct });
                    continue;
                }
                let route = match outcome {
                    EventOutcome::Alias(_) if !self.gateway.principal().follows_merges() => {
                        result.finished.push(to_indexed_result(batch_index, EventOutcome::NotCollected, position));
                        continue;
                    }
                    EventOutcome::Alias(link) => EventRoute::Forwarded(Box::new(link)),
                    EventOutcome::MergePending => EventRoute::AfterMerge,
                    // In a shared append, the shard cannot see that a deleted event has come back with its own time.
                    EventOutcome::Erased if is_deferred && event.timestamp_ms != params.received_ms => {
                        EventRoute::Direct
                    }
                    EventOutcome::ValueDiffers if params.mode == IngestMode::Replace => EventRoute::Direct,
                    // The shard has compared only the values so far.
                    EventOutcome::Duplicate
                        if !event.is_line_state() && self.lacks_replacement_rules(event, params) =>
                    {
                        EventRoute::Direct
                    }
                    outcome => {
                        result.finished.push(to_indexed_result(batch_index, outcome, position));
                        continue;
                    }
                };
                result.pending.push(PendingEvent { batch_index, event: event.clone(), route });
            }
        }
        result
    }

    /// Writes events that came under aliases to the accounts on one shard.
    async fn append_forwarded(
        self,
        shard: ShardId,
        events: Vec<ForwardedEvent>,
        params: IngestParams,
        deadline: Deadline,
    ) -> AppendRoundResult {
        let mut result = AppendRoundResult::default();
        let mut proposals = batch::split_into_proposals(events).into_iter();
        while let Some(events) = proposals.next() {
            let batch_indexes: Vec<usize> = events.iter().map(|event| event.batch_index).collect();
            let moved = events.iter().map(|event| event.moved.clone()).collect();
            let links_by_id: BTreeMap<u64, &MergeLink> =
                events.iter().map(|event| (event.link.merge_id, &*event.link)).collect();
            let links: Vec<MergeLink> = links_by_id.into_values().cloned().collect();
            let command = self.append_command(params, false, moved, links.clone());

            match self.write_events(shard, &ShardRequest::WriteUsers { shard, command }, deadline).await {
                Ok(ShardResponse::WroteUsers { position, outcome: UserOutcome::Events(outcomes) })
                    if outcomes.len() == batch_indexes.len() =>
                {
                    for (ForwardedEvent { batch_index, original, moved, link }, outcome) in
                        events.into_iter().zip(outcomes)
                    {
                        self.store_referenced_list(shard, &moved, &outcome);
                        match repeat_to_record_import(&original, &outcome, params.mode) {
                            Some(event) => result.pending.push(PendingEvent {
                                batch_index,
                                event,
                                route: EventRoute::Forwarded(link),
                            }),
                            None => result.finished.push(to_indexed_result(batch_index, outcome, position)),
                        }
                    }
                }
                Ok(ShardResponse::WroteUsers { outcome: UserOutcome::LinksEnded(ended), .. }) => {
                    let ended: BTreeSet<u64> =
                        batch::select_by_index(&links, &ended).iter().map(|link| link.merge_id).collect();
                    for ForwardedEvent { batch_index, original, link, .. } in events {
                        let has_ended = ended.contains(&link.merge_id);
                        let route =
                            if has_ended { EventRoute::AfterLinkEnds(link) } else { EventRoute::Forwarded(link) };
                        result.pending.push(PendingEvent { batch_index, event: original, route });
                    }
                }
                Err(error) if error.is_shard_retired() => {
                    for ForwardedEvent { batch_index, original, link, .. } in
                        events.into_iter().chain(proposals.flatten())
                    {
                        result.pending.push(PendingEvent {
                            batch_index,
                            event: original,
                            route: EventRoute::Forwarded(link),
                        });
                    }
                    break;
                }
                other => result.finished.extend(fail_all(&batch_indexes, &append_error(shard, other))),
            }
        }
        result
    }

    /// Stores the list that a stored event refers to, if a gateway still holds it. A duplicate counts too, because a
    /// write that was retried during a failover reports one.
    fn store_referenced_list(self, shard: ShardId, event: &Event, outcome: &EventOutcome) {
        if matches!(outcome, EventOutcome::Accepted | EventOutcome::Duplicate) {
            RecommendationStore::new(self.gateway).store_referenced_list(shard, event);
        }
    }

    /// Builds the command that stores `events`. `links` is empty unless the events are forwarded from aliases.
    ///
    /// A batch that may replace events is first sent as a plain append, because few of its events need the more
    /// expensive command. That would reorder the states of an order line, so they get that command at once.
    fn append_command(
        self,
        params: IngestParams,
        is_first_round: bool,
        events: Vec<Event>,
        links: Vec<MergeLink>,
    ) -> UserCommand {
        let is_correction =
            params.mode == IngestMode::Replace && (!is_first_round || events.iter().any(Event::is_line_state));
        // An event without a time has got that of its receipt, which after a pause may be later than an erasure that
        // the client asked for afterwards. Only such appends pay for the shard's check.
        let may_be_postdated = self.gateway.request_timing().is_late()
            && events.iter().any(|event| event.timestamp_ms == params.received_ms);
        let mut command = if is_correction {
            UserCommand::ReplaceEvents { events }
        } else if params.mode == IngestMode::FromExport {
            UserCommand::ImportEvents { events }
        } else if self.is_source_append(params, &events) {
            UserCommand::Append { events, received_ms: SOURCE_APPEND_RECEIVED_MS }
        } else {
            UserCommand::Append { events, received_ms: params.received_ms }
        };
        if !links.is_empty() {
            command = UserCommand::Forwarded { links, command: Box::new(command) };
        }
        if is_correction || may_be_postdated {
            command = UserCommand::Idempotent {
                idempotency_key: self.gateway.id_generator().next_u64(),
                command: Box::new(command),
                timing: Some(self.gateway.write_timing()),
            };
        }
        command
    }

    /// Returns true if the shard is told that the events are rows of a source. Imports and connectors always ask to
    /// replace, and fill in missing times themselves.
    fn is_source_append(self, params: IngestParams, events: &[Event]) -> bool {
        params.mode == IngestMode::Replace
            && self.gateway.newest_metadata().format() >= SOURCE_APPEND_FORMAT
            && events
                .iter()
                .all(|event| event.timestamp_ms != params.received_ms || event.context.contains_key(UNDATED_KEY))
    }

    /// Sends one proposal of events. It is safe to retry, because shards deduplicate events by id.
    async fn write_events(self, shard: ShardId, request: &ShardRequest, deadline: Deadline) -> Result<ShardResponse> {
        self.gateway.router().call_leader(shard, request, RetryPolicy::Deduplicated, deadline).await
    }
}

/// An event that was sent under an alias. It is serializable so that [`batch::split_into_proposals`] can measure it.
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
pub(super) fn append_error(shard: ShardId, response: Result<ShardResponse>) -> Error {
    match response {
        Ok(_) => {
            Error::new(ErrorKind::Unknown, format!("shard {shard} sent a response that does not match the events"))
        }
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

/// Returns an error for the whole request if every event met the same overload or missing leader, so that the client
/// backs off.
fn whole_batch_error(results: &[EventResult]) -> Option<Error> {
    let first_error = rejection(results.first()?)?;
    if !matches!(first_error.kind, ErrorKind::Overloaded | ErrorKind::Unavailable) {
        return None;
    }
    let all_failed_alike =
        results.iter().all(|result| rejection(result).is_some_and(|error| error.kind == first_error.kind));
    all_failed_alike.then(|| Error { field: None, ..first_error.clone() })
}

fn rejection(result: &EventResult) -> Option<&Error> {
    match &result.outcome {
        IngestOutcome::Rejected(error) => Some(error),
        _ => None,
    }
}
