//! Translates the messages of a request into a plan. This reads no clock and no stored data.
//!
//! An `anonymousId` always means the user `publishable:ID`, whichever key it comes with. A page and a server thereby
//! mean the same visitor, and no id that a browser has chosen can name a known user, even if a server passes it on.

use super::body::{self, BodyKind};
use super::track::{self, MAX_PRODUCTS, OrderCall, TrackedEvent};
use super::traits::{self, AttributeChanges};
use super::unused::{UnusedCounts, UnusedInMessage};
use crate::event_mappings::EventMappings;
use docent_api::collector::UnusedReason;
use docent_types::api_key::VISITOR_ID_PREFIX;
use docent_types::limits::{MAX_BATCH_SIZE, MAX_ID_BYTES};
use docent_types::schema::Schema;
use docent_types::schema::attribute::parse_time_ms;
use docent_types::{Error, Result};
use serde_json::Value;

/// The longest message. The SDKs refuse to send one of more than 32 KiB.
const MAX_MESSAGE_BYTES: usize = 128 << 10;
/// The most messages in a browser's request.
const MAX_BROWSER_MESSAGES: usize = 100;
/// The most events that a request may lead to.
const MAX_EVENTS: usize = 100 * MAX_PRODUCTS;
const MAX_BROWSER_EVENTS: usize = 2 * MAX_PRODUCTS;
/// A number below this one, in March 1973, is probably a time in seconds instead of milliseconds.
const MIN_NUMERIC_TIMESTAMP_MS: i64 = 100_000_000_000;

/// The kind of credential that came with a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CollectorCaller<'a> {
    /// A secret key, or none on a port that needs none.
    Server,
    /// A token for the user with this id.
    UserToken(&'a str),
    PublishableKey,
}

/// What a request asks for. User ids are as the caller would name them in any other request.
#[derive(Debug, Default)]
pub struct CollectorPlan {
    pub message_count: usize,
    pub merges: Vec<VisitorMerge>,
    pub trait_updates: Vec<TraitUpdate>,
    pub tracked_events: Vec<TrackedEvent>,
    pub unused: UnusedCounts,
}

impl CollectorPlan {
    /// Returns true if the plan merges a visitor or sets attributes.
    pub fn changes_users(&self) -> bool {
        !self.merges.is_empty() || !self.trait_updates.is_empty()
    }
}

/// A visitor who has turned out to be a user.
#[derive(Debug, PartialEq, Eq)]
pub struct VisitorMerge {
    pub(super) message_index: u32,
    pub timestamp_ms: i64,
    /// The visitor's id as the SDK knows it, without a prefix.
    pub anonymous_id: String,
    pub user_id: String,
    /// Whether an `alias` call asks for the merge. Its sender may have meant a user instead of a visitor.
    pub(super) is_alias_call: bool,
}

/// The attributes that one `identify` call changes.
#[derive(Debug, PartialEq, Eq)]
pub struct TraitUpdate {
    pub(super) message_index: u32,
    pub timestamp_ms: i64,
    pub user_id: String,
    pub changes: AttributeChanges,
}

/// A decoded message.
pub(super) struct CollectorMessage<'a> {
    /// Its index in the request.
    pub(super) index: u32,
    pub(super) text: &'a str,
    pub(super) fields: Value,
    /// The time that the message states, in milliseconds since 1970.
    pub(super) timestamp_ms: Option<i64>,
}

/// The reason why a whole message is not used, with the name of what it concerns.
struct SkippedMessage(UnusedReason, Option<String>);

impl SkippedMessage {
    fn named(reason: UnusedReason, name: &str) -> SkippedMessage {
        SkippedMessage(reason, Some(name.to_owned()))
    }

    fn malformed(field: &str) -> SkippedMessage {
        SkippedMessage::named(UnusedReason::MalformedMessage, field)
    }
}

/// Translates the body of a request that arrived at `now_ms`.
///
/// # Errors
/// `Invalid` if the body is not a message or a batch, or has too many messages. No single message causes an error.
pub fn translate(
    body: &[u8],
    kind: BodyKind,
    caller: CollectorCaller<'_>,
    schema: &Schema,
    now_ms: i64,
) -> Result<CollectorPlan> {
    let json = body::to_strict_json(body)?;
    let messages = body::split_messages(&json, kind)?;
    let (max_messages, max_events) = match caller {
        CollectorCaller::Server => (MAX_BATCH_SIZE, MAX_EVENTS),
        CollectorCaller::UserToken(_) | CollectorCaller::PublishableKey => (MAX_BROWSER_MESSAGES, MAX_BROWSER_EVENTS),
    };
    if messages.len() > max_messages {
        let message = format!("the batch has {} messages; send at most {max_messages} at a time", messages.len());
        return Err(Error::invalid("batch", message));
    }

    let mut translator = MessageTranslator {
        caller,
        schema,
        mappings: EventMappings::new(schema),
        now_ms,
        remaining_event_count: max_events,
        plan: CollectorPlan { message_count: messages.len(), ..CollectorPlan::default() },
    };
    for (index, text) in (0..).zip(messages) {
        if let Err(SkippedMessage(reason, name)) = translator.translate_message(index, text, kind) {
            translator.plan.unused.for_message(index).add_count(reason, name.as_deref(), 1);
        }
    }
    Ok(translator.plan)
}

struct MessageTranslator<'a> {
    caller: CollectorCaller<'a>,
    schema: &'a Schema,
    mappings: EventMappings<'a>,
    now_ms: i64,
    /// The number of events that the request may still lead to.
    remaining_event_count: usize,
    plan: CollectorPlan,
}

impl MessageTranslator<'_> {
    fn translate_message(&mut self, index: u32, text: &str, kind: BodyKind) -> Result<(), SkippedMessage> {
        if text.len() > MAX_MESSAGE_BYTES {
            return Err(SkippedMessage::named(UnusedReason::OverLimit, "message"));
        }
        let Ok(fields @ Value::Object(_)) = serde_json::from_str(text) else {
            return Err(SkippedMessage::malformed("message"));
        };
        let message = CollectorMessage { index, text, timestamp_ms: read_timestamp(&fields)?, fields };
        let call = match kind {
            BodyKind::Call(call) => call,
            BodyKind::Batch => message.fields["type"].as_str().ok_or_else(|| SkippedMessage::malformed("type"))?,
        };
        match call {
            "track" => self.translate_track(&message),
            "identify" => self.translate_identify(&message),
            "alias" => self.translate_alias(&message),
            other => Err(SkippedMessage::named(UnusedReason::UnsupportedCall, other)),
        }
    }

    fn translate_track(&mut self, message: &CollectorMessage<'_>) -> Result<(), SkippedMessage> {
        let name = message.fields["event"].as_str().ok_or_else(|| SkippedMessage::malformed("event"))?;
        let is_server = self.caller == CollectorCaller::Server;
        let update = self.mappings.find_order_update(name).filter(|_| is_server && track::has_order(message));
        let mapping = update.or_else(|| self.mappings.find(name));
        let mapping = mapping.ok_or_else(|| SkippedMessage::named(UnusedReason::UnmappedEvent, name))?;
        if mapping.event_type.is_none() {
            return Err(SkippedMessage::named(UnusedReason::IgnoredEvent, name));
        }
        let user_id = self.find_subject(message)?;

        let mut unused = self.plan.unused.for_message(message.index);
        // A browser's call is a claim, which changes no order.
        let mut order_call = track::find_order_call(message, mapping, self.schema).filter(|_| is_server);
        if order_call.is_some() && track::is_refund_of_whole_order(message, mapping) {
            let tracked = track::translate_without_items(message, user_id, mapping, &mut unused);
            self.plan.tracked_events.push(tracked.with_order_call(order_call));
            return Ok(());
        }
        let max_events = self.remaining_event_count.min(MAX_PRODUCTS);
        let tracked = track::translate(message, user_id, mapping, self.schema, max_events, &mut unused);
        if update.is_some() {
            // It replaces the order, and so must have all of it.
            if order_call != Some(OrderCall::Completed) || !tracked.has_whole_list {
                return Err(SkippedMessage::named(UnusedReason::IgnoredEvent, name));
            }
            order_call = Some(OrderCall::Updated);
        }
        if tracked.event_count() > 0 {
            self.remaining_event_count -= tracked.event_count();
            self.plan.tracked_events.push(tracked.with_order_call(order_call));
        }
        Ok(())
    }

    fn translate_identify(&mut self, message: &CollectorMessage<'_>) -> Result<(), SkippedMessage> {
        // RudderStack's SDK for Python sends the traits only in the context.
        let candidates = [&message.fields["traits"], &message.fields["context"]["traits"]];
        let traits = candidates.into_iter().filter_map(Value::as_object).find(|traits| !traits.is_empty());
        if self.caller == CollectorCaller::PublishableKey {
            let mut unused = self.unused(message);
            if !is_unset(&message.fields["userId"]) {
                unused.add_named(UnusedReason::PublishableKey, "userId");
            }
            unused.add_count(UnusedReason::PublishableKey, Some("traits"), traits.map_or(0, |traits| traits.len()));
            return Ok(());
        }

        let user_id = self.find_subject(message)?;
        if self.schema.is_guest_id(&user_id) {
            return Err(SkippedMessage(UnusedReason::NoUser, None));
        }
        if candidates.iter().any(|traits| !traits.is_null() && !traits.is_object()) {
            self.unused(message).add_named(UnusedReason::MalformedMessage, "traits");
        }
        if let Some(traits) = traits {
            let mut unused = self.plan.unused.for_message(message.index);
            let changes = traits::to_attribute_changes(traits, &self.schema.attributes.users, &mut unused);
            if !changes.is_empty() {
                let timestamp_ms = self.time_of(message);
                self.plan.trait_updates.push(TraitUpdate {
                    message_index: message.index,
                    timestamp_ms,
                    user_id,
                    changes,
                });
            }
        }
        if let (Some(user_id), Some(anonymous_id)) = (read_id(message, "userId")?, read_id(message, "anonymousId")?) {
            self.plan_merge(message, anonymous_id, user_id, false);
        }
        Ok(())
    }

    fn translate_alias(&mut self, message: &CollectorMessage<'_>) -> Result<(), SkippedMessage> {
        if self.caller == CollectorCaller::PublishableKey {
            return Err(SkippedMessage::named(UnusedReason::PublishableKey, "alias"));
        }
        let previous_id = read_id(message, "previousId")?.ok_or_else(|| SkippedMessage::malformed("previousId"))?;
        let user_id = read_id(message, "userId")?.ok_or_else(|| SkippedMessage::malformed("userId"))?;
        self.plan_merge(message, previous_id, user_id, true);
        Ok(())
    }

    fn plan_merge(
        &mut self,
        message: &CollectorMessage<'_>,
        anonymous_id: String,
        user_id: String,
        is_alias_call: bool,
    ) {
        // Anybody can send events for the visitor who has the id of a user, so that visitor is never merged.
        if anonymous_id == user_id {
            return;
        }
        if self.schema.is_guest_id(&user_id) {
            self.unused(message).add_named(UnusedReason::MalformedMessage, "userId");
            return;
        }
        if self.caller != CollectorCaller::Server {
            self.unused(message).add(UnusedReason::MergeNeedsSecretKey);
            return;
        }
        let timestamp_ms = self.time_of(message);
        let message_index = message.index;
        self.plan.merges.push(VisitorMerge { message_index, timestamp_ms, anonymous_id, user_id, is_alias_call });
    }

    /// Returns the id of the user or visitor whom a message is about.
    fn find_subject(&mut self, message: &CollectorMessage<'_>) -> Result<String, SkippedMessage> {
        let no_user = || SkippedMessage(UnusedReason::NoUser, None);
        match self.caller {
            CollectorCaller::Server => match read_id(message, "userId")? {
                Some(user_id) if !self.schema.is_guest_id(&user_id) => Ok(user_id),
                // Without a visitor, the gateway gives the events to the guest of their order.
                guest_id => {
                    read_id(message, "anonymousId")?.as_deref().map(visitor_user_id).or(guest_id).ok_or_else(no_user)
                }
            },
            CollectorCaller::UserToken(token_user_id) => match read_id(message, "userId")? {
                Some(user_id) if user_id != token_user_id => Err(SkippedMessage(UnusedReason::OtherUser, None)),
                _ => Ok(token_user_id.to_owned()),
            },
            CollectorCaller::PublishableKey => {
                if !is_unset(&message.fields["userId"]) {
                    self.unused(message).add_named(UnusedReason::PublishableKey, "userId");
                }
                // The gateway adds the prefix to every id that a publishable key sends.
                read_id(message, "anonymousId")?.ok_or_else(no_user)
            }
        }
    }

    /// Returns the time by which a call is ordered, and compared with an erasure.
    fn time_of(&self, message: &CollectorMessage<'_>) -> i64 {
        message.timestamp_ms.map_or(self.now_ms, |timestamp_ms| timestamp_ms.min(self.now_ms))
    }

    fn unused(&mut self, message: &CollectorMessage<'_>) -> UnusedInMessage<'_> {
        self.plan.unused.for_message(message.index)
    }
}

/// Returns the id under which the visitor with this `anonymousId` is stored.
pub(super) fn visitor_user_id(anonymous_id: &str) -> String {
    format!("{VISITOR_ID_PREFIX}{anonymous_id}")
}

/// Returns true for a field that is absent, `null` or an empty text.
pub(super) fn is_unset(value: &Value) -> bool {
    value.is_null() || value.as_str() == Some("")
}

/// Returns the text of an id, which may be given as a whole number. Returns `None` if `value` is not a valid id.
pub(super) fn id_text(value: &Value) -> Option<String> {
    /// Above this, a floating-point number may have lost digits.
    const MAX_EXACT_INTEGER: f64 = (1_u64 << 53) as f64;
    match value {
        Value::String(text) if (1..=MAX_ID_BYTES).contains(&text.len()) => Some(text.clone()),
        Value::Number(number) if !number.is_f64() => Some(number.to_string()),
        // A data frame turns a column of integers with gaps into numbers such as `42.0`.
        Value::Number(number) => {
            let whole = number.as_f64().filter(|number| number.fract() == 0.0 && number.abs() < MAX_EXACT_INTEGER)?;
            Some((whole as i64).to_string())
        }
        _ => None,
    }
}

/// Reads an optional id at the top of a message.
fn read_id(message: &CollectorMessage<'_>, field: &str) -> Result<Option<String>, SkippedMessage> {
    let value = &message.fields[field];
    if is_unset(value) {
        return Ok(None);
    }
    id_text(value).map(Some).ok_or_else(|| SkippedMessage::malformed(field))
}

/// Reads the time of a message. `originalTimestamp` is that of the SDK's call, so it counts only without `timestamp`.
fn read_timestamp(fields: &Value) -> Result<Option<i64>, SkippedMessage> {
    for field in ["timestamp", "originalTimestamp"] {
        let value = &fields[field];
        if is_unset(value) {
            continue;
        }
        let number = value.as_i64().or_else(|| value.as_str()?.parse().ok());
        let timestamp_ms = match number {
            Some(number) => Some(number).filter(|number| *number >= MIN_NUMERIC_TIMESTAMP_MS),
            None => value.as_str().and_then(parse_time_ms),
        };
        return timestamp_ms.map(Some).ok_or_else(|| SkippedMessage::malformed(field));
    }
    Ok(None)
}
