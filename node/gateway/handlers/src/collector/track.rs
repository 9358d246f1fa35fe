//! Turns a tracked event into one event for each of its items, or into an order.
//!
//! The order's id becomes the session id, because items count as bought together if their purchases have one session.
//! What was paid for a line, after its share of the order's discount, becomes the event's value.

use super::translate::{CollectorMessage, id_text, is_unset};
use super::unused::UnusedInMessage;
use crate::event_mappings::is_purchase_type;
use docent_api::collector::UnusedReason;
use docent_gateway::data::events::EventInput;
use docent_proto::convert::order::{UNKNOWN_TIME, extent_name, status_name};
use docent_proto::v1;
use docent_types::checkout::CHECKOUT_TYPE;
use docent_types::currency::{CURRENCY_KEY, CurrencyCode};
use docent_types::event::Event;
use docent_types::experiment::{DEFAULT_REFUND_TYPES, SESSION_IS_ORDER};
use docent_types::limits::{MAX_ID_BYTES, MAX_NAME_BYTES};
use docent_types::order::{Extent, OrderStatus};
use docent_types::order_line::{CANCELLATION_TYPE, REFUND_ID_KEY};
use docent_types::schema::attribute::parse_number;
use docent_types::schema::collector::CollectorMapping;
use docent_types::schema::{EventType, Schema};
use serde_json::Value;
use std::collections::BTreeMap;

/// The most products of one message.
pub(super) const MAX_PRODUCTS: usize = 1_000;
/// The longest `messageId` that is used as it is. With the number of a product and the prefix for browsers, it still
/// fits into an event id.
const MAX_PLAIN_MESSAGE_ID_BYTES: usize = 48;
/// The hexadecimal digits of the hash that replaces any other `messageId`.
const HASHED_ID_DIGITS: usize = 32;

// The properties that hold a field, in order of preference.
const ITEM_KEYS: &[&str] = &["product_id", "productId", "item_id", "sku"];
/// Outside a list of products, `id` could be that of an order.
const LISTED_ITEM_KEYS: &[&str] = &["product_id", "productId", "item_id", "sku", "id"];
const ORDER_KEYS: &[&str] = &["order_id", "orderId"];
const SESSION_KEYS: &[&str] = &["session_id", "sessionId"];
const RECOMMENDATION_KEYS: &[&str] = &["recommendation_id", "recommendationId"];
const REFUND_KEYS: &[&str] = &["refund_id", "refundId"];
const ORDER_AMOUNT_KEYS: &[&str] = &["revenue", "subtotal", "total"];

/// Amounts that differ by less than this are equal, because shops round each of them.
const AMOUNT_TOLERANCE: f64 = 0.015;
/// The id of the refund that stands for the cancellation of a whole order.
const CANCELLATION_ID: &str = "cancellation";
/// The feed of the messages that complete an order, whose lines add up. Updates and cancellations have the feed 0, so
/// their lines replace those of the same product.
const COMPLETION_FEED: u32 = 1;

/// What a server's call says about its order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OrderCall {
    Completed,
    Updated,
    Cancelled,
    Refunded,
}

/// The events of one message. What they share is kept once, so that a plan is no larger than its request.
#[derive(Debug)]
pub struct TrackedEvent {
    pub(super) message_index: u32,
    /// The fields that all events share. The event id is that of the message.
    pub(super) shared: EventInput,
    items: Vec<TrackedItem>,
    /// Whether the message has a list of items, all of which are in `items`.
    pub(super) has_whole_list: bool,
    /// Set if the session is an order's number, and the message is stored as that order.
    pub order_call: Option<OrderCall>,
    /// The amount of a refund that names an order but no item.
    pub(super) refunded_amount: Option<f64>,
}

#[derive(Debug)]
struct TrackedItem {
    /// The item's number in the message's list, from 1, or `None` if the message has no list.
    list_number: Option<u32>,
    item_id: String,
    value: Option<f32>,
    /// The value before the order's discount.
    listed_value: Option<f32>,
    position: Option<u32>,
    recommendation_id: Option<String>,
}

impl TrackedEvent {
    pub(super) fn event_count(&self) -> usize {
        self.items.len()
    }

    pub(super) fn user_id(&self) -> &str {
        &self.shared.user_id
    }

    pub(super) fn with_order_call(self, order_call: Option<OrderCall>) -> TrackedEvent {
        TrackedEvent { order_call, ..self }
    }

    pub fn session_id(&self) -> Option<&str> {
        self.shared.session_id.as_deref()
    }

    /// Replaces the items by those of stored events, with their values.
    pub(super) fn with_items_of(self, events: Vec<Event>) -> TrackedEvent {
        let items = (1..).zip(events).map(|(list_number, event)| TrackedItem {
            list_number: Some(list_number),
            item_id: event.item_id.into(),
            value: event.value,
            listed_value: event.value,
            position: None,
            recommendation_id: None,
        });
        TrackedEvent { items: items.collect(), ..self }
    }

    /// Returns the events. Their ids differ from each other, and are the same for each repetition of the message.
    pub fn to_inputs(&self) -> impl Iterator<Item = EventInput> {
        self.items.iter().map(|item| {
            let mut input = self.shared.clone();
            if let (Some(event_id), Some(list_number)) = (&mut input.event_id, item.list_number) {
                event_id.push_str(&format!(":{list_number}"));
            }
            input.item_id.clone_from(&item.item_id);
            input.value = item.value;
            input.position = item.position;
            input.recommendation_id = item.recommendation_id.clone().or(input.recommendation_id);
            input
        })
    }

    /// Returns what tells the parts of an order apart. A `messageId` does not, because a reloaded page or a repeated
    /// webhook sends the same part under a new one.
    fn hash_items(&self) -> String {
        let mut items =
            Vec::from_iter(self.items.iter().map(|item| (&item.item_id, item.listed_value.map(f32::to_bits))));
        items.sort_unstable();
        let mut hasher = blake3::Hasher::new();
        for (item_id, value_bits) in items {
            hasher.update(&(item_id.len() as u64).to_le_bytes()).update(item_id.as_bytes());
            hasher.update(&value_bits.unwrap_or(0).to_le_bytes());
        }
        hasher.finalize().to_hex()[..HASHED_ID_DIGITS].to_owned()
    }

    /// Returns what a message with an `order_call` says about its order. `new_id` names a refund that has no id.
    pub fn to_order(&self, now_ms: i64, new_id: impl FnOnce() -> String) -> v1::Order {
        let EventInput { user_id, session_id, timestamp_ms, event_id, event_type, .. } = &self.shared;
        let mut context = self.shared.context.clone();
        context.remove(SESSION_IS_ORDER.0);
        let mut order = v1::Order {
            order_id: session_id.clone().unwrap_or_default(),
            user_id: user_id.clone(),
            time_ms: Some(timestamp_ms.unwrap_or(now_ms)),
            time_kind: UNKNOWN_TIME.to_owned(),
            changed_ms: *timestamp_ms,
            currency: context.remove(CURRENCY_KEY).unwrap_or_default(),
            extent: extent_name(Extent::Partial),
            is_report: true,
            ..v1::Order::default()
        };
        let lines = self.items.iter().map(|item| v1::OrderLine {
            item_id: item.item_id.clone(),
            paid: item.value,
            recommendation_id: item
                .recommendation_id
                .clone()
                .or_else(|| self.shared.recommendation_id.clone())
                .unwrap_or_default(),
            position: item.position,
            context: context.clone(),
            ..v1::OrderLine::default()
        });
        // It also cancels lines that other sources have, or that are still to come.
        let cancellation = |status| v1::OrderRefund {
            refund_id: CANCELLATION_ID.to_owned(),
            status: status_name(status),
            ..v1::OrderRefund::default()
        };
        match self.order_call {
            None | Some(OrderCall::Completed) => {
                order.time_kind.clear();
                order.event_type = event_type.clone().unwrap_or_default();
                order.feed = COMPLETION_FEED;
                let list_hash = self.hash_items();
                let with_id =
                    |line: v1::OrderLine| v1::OrderLine { line_id: format!("{list_hash}:{}", line.item_id), ..line };
                order.lines = lines.map(with_id).collect();
                order.refunds.push(cancellation(OrderStatus::Removed));
            }
            Some(OrderCall::Updated) => {
                order.extent = extent_name(Extent::Whole);
                order.event_type = event_type.clone().unwrap_or_default();
                order.lines = lines.collect();
            }
            Some(OrderCall::Cancelled) => {
                order.status = status_name(OrderStatus::Cancelled);
                order.lines = lines.collect();
                order.refunds.extend(self.items.is_empty().then(|| cancellation(OrderStatus::Cancelled)));
            }
            Some(OrderCall::Refunded) => {
                let message_id = event_id.clone().unwrap_or_else(new_id);
                let refund = |list_number: Option<u32>, item_id: &str, amount| v1::OrderRefund {
                    event_id: list_number.map_or_else(|| message_id.clone(), |number| format!("{message_id}:{number}")),
                    item_id: item_id.to_owned(),
                    amount,
                    time_ms: order.time_ms,
                    context: self.shared.context.clone(),
                    ..v1::OrderRefund::default()
                };
                let mut refunds =
                    Vec::from_iter(self.items.iter().map(|item| refund(item.list_number, &item.item_id, item.value)));
                if refunds.is_empty() {
                    let amount = self.refunded_amount.filter(|amount| *amount > 0.0);
                    refunds.push(refund(Some(1), "", amount.map(|amount| amount as f32)));
                }
                order.refunds = refunds;
            }
        }
        order
    }
}

/// Where the items of a message are.
struct ItemLocation<'a> {
    /// The entries of the list of items, or only the message's properties if there is no list.
    entries: &'a [Value],
    /// The keys that lead from the properties to the list.
    list_path: Option<Vec<&'a str>>,
    /// The keys that lead from an entry to the item's id. By default, the e-commerce properties are tried.
    id_path: Option<Vec<&'a str>>,
}

impl<'a> ItemLocation<'a> {
    fn find(properties: &'a Value, item_path: Option<&'a str>) -> ItemLocation<'a> {
        let only_properties = std::slice::from_ref(properties);
        let Some(item_path) = item_path else {
            return match properties["products"].as_array().filter(|products| !products.is_empty()) {
                Some(products) => ItemLocation { entries: products, list_path: Some(vec!["products"]), id_path: None },
                None => ItemLocation { entries: only_properties, list_path: None, id_path: None },
            };
        };
        let keys: Vec<&str> = item_path.split('.').collect();
        for key_count in 1..=keys.len() {
            let (list_path, id_path) = keys.split_at(key_count);
            if let Some(entries) = follow_path(properties, list_path).as_array().filter(|entries| !entries.is_empty()) {
                return ItemLocation { entries, list_path: Some(list_path.to_vec()), id_path: Some(id_path.to_vec()) };
            }
        }
        ItemLocation { entries: only_properties, list_path: None, id_path: Some(keys) }
    }

    fn item_id(&self, entry: &Value) -> Option<String> {
        match &self.id_path {
            Some(id_path) => id_text(follow_path(entry, id_path)),
            None if self.list_path.is_none() => id_text(first_set(entry, ITEM_KEYS)?.1),
            None if entry.is_object() => id_text(first_set(entry, LISTED_ITEM_KEYS)?.1),
            None => id_text(entry),
        }
    }
}

/// Where the value of an event comes from.
enum ValueSource<'a> {
    Nothing,
    /// The property at these keys within the item's entry.
    InEntry(Vec<&'a str>),
    /// The same number for all items.
    Shared(Option<f64>),
    /// The item's price times its quantity.
    LineAmount,
    /// This amount times the item's quantity, for an order that has a total but no prices.
    AmountPerUnit(f64),
}

/// Reads optional properties, and counts those that are set but cannot be read.
struct PropertyReader<'a, 'b>(&'a mut UnusedInMessage<'b>);

impl PropertyReader<'_, '_> {
    fn read<T>(&mut self, object: &Value, keys: &[&str], parse: fn(&Value) -> Option<T>) -> Option<T> {
        let (key, value) = first_set(object, keys)?;
        self.parse(key, value, parse)
    }

    fn read_number_at(&mut self, object: &Value, path: &[&str]) -> Option<f64> {
        let value = Some(follow_path(object, path)).filter(|value| !is_unset(value))?;
        self.parse(path.last().unwrap_or(&"value"), value, to_number)
    }

    fn parse<T>(&mut self, key: &str, value: &Value, parse: fn(&Value) -> Option<T>) -> Option<T> {
        let parsed = parse(value);
        if parsed.is_none() {
            self.0.add_named(UnusedReason::InvalidProperty, key);
        }
        parsed
    }

    fn read_quantity(&mut self, entry: &Value) -> f64 {
        self.read(entry, &["quantity"], to_number).unwrap_or(1.0)
    }

    fn read_value(&mut self, entry: &Value, source: &ValueSource<'_>) -> Option<f64> {
        match source {
            ValueSource::Nothing => None,
            ValueSource::InEntry(path) => self.read_number_at(entry, path),
            ValueSource::Shared(value) => *value,
            ValueSource::LineAmount => Some(self.read(entry, &["price"], to_number)? * self.read_quantity(entry)),
            ValueSource::AmountPerUnit(amount) => Some(amount * self.read_quantity(entry)),
        }
    }
}

/// Translates a message of the user `user_id` into at most `max_events` events. `mapping` must have a type.
pub(super) fn translate(
    message: &CollectorMessage<'_>,
    user_id: String,
    mapping: &CollectorMapping,
    schema: &Schema,
    max_events: usize,
    unused: &mut UnusedInMessage<'_>,
) -> TrackedEvent {
    let properties = &message.fields["properties"];
    let location = ItemLocation::find(properties, mapping.item.as_deref());
    let has_list = location.list_path.is_some();
    let mut reader = PropertyReader(unused);
    let value_source = find_value_source(properties, &location, mapping, schema, &mut reader);

    let mut items = Vec::new();
    let mut missing_id_count = 0;
    let paid_share =
        if matches!(value_source, ValueSource::LineAmount) { paid_share(properties, location.entries) } else { 1.0 };
    for (list_number, entry) in (1..).zip(location.entries).take(max_events) {
        let Some(item_id) = location.item_id(entry) else {
            missing_id_count += 1;
            continue;
        };
        let listed_value = reader.read_value(entry, &value_source);
        items.push(TrackedItem {
            list_number: has_list.then_some(list_number),
            item_id,
            value: listed_value.map(|value| (value * paid_share) as f32),
            listed_value: listed_value.map(|value| value as f32),
            position: reader.read(entry, &["position"], to_position),
            recommendation_id: if has_list { reader.read(entry, RECOMMENDATION_KEYS, id_text) } else { None },
        });
    }
    items.shrink_to_fit();

    unused.add_count(UnusedReason::NoItem, message.fields["event"].as_str(), missing_id_count);
    unused.add_count(UnusedReason::OverLimit, Some("products"), location.entries.len().saturating_sub(max_events));
    let has_whole_list = has_list && location.entries.len() <= max_events;
    let mut tracked =
        TrackedEvent { items, has_whole_list, ..translate_without_items(message, user_id, mapping, unused) };
    if let Some(currency) = properties["currency"].as_str().and_then(CurrencyCode::parse)
        && tracked.items.iter().any(|item| item.value.is_some())
    {
        tracked.shared.context.insert(CURRENCY_KEY.to_owned(), currency.as_str().to_owned());
    }
    tracked
}

/// Translates what all events of a message share.
pub(super) fn translate_without_items(
    message: &CollectorMessage<'_>,
    user_id: String,
    mapping: &CollectorMapping,
    unused: &mut UnusedInMessage<'_>,
) -> TrackedEvent {
    let properties = &message.fields["properties"];
    let context = &message.fields["context"];
    let mut reader = PropertyReader(unused);
    // RudderStack's SDKs put their session into the context.
    let session_id = reader
        .read(properties, ORDER_KEYS, id_text)
        .or_else(|| reader.read(properties, SESSION_KEYS, id_text))
        .or_else(|| reader.read(context, SESSION_KEYS, id_text));
    let mut shared = EventInput {
        event_id: message_event_id(message),
        user_id,
        event_type: mapping.event_type.clone(),
        timestamp_ms: message.timestamp_ms,
        session_id,
        recommendation_id: reader.read(properties, RECOMMENDATION_KEYS, id_text),
        context: event_context(context),
        ..EventInput::default()
    };
    if is_refund_with_order(message, mapping) {
        let (key, value) = SESSION_IS_ORDER;
        shared.context.insert(key.to_owned(), value.to_owned());
        if let Some(refund_id) = reader.read(properties, REFUND_KEYS, id_text).filter(|id| id.len() <= MAX_ID_BYTES) {
            shared.context.insert(REFUND_ID_KEY.to_owned(), refund_id);
        }
    }
    // A cancellation takes back the whole order, also if a discount has made its total less than its lines.
    let mut refunded_amount = None;
    if is_refund_of_whole_order(message, mapping) && mapping.event_type.as_deref() != Some(CANCELLATION_TYPE) {
        refunded_amount = reader.read(properties, ORDER_AMOUNT_KEYS, to_number).map(f64::abs);
    }
    TrackedEvent {
        message_index: message.index,
        shared,
        items: Vec::new(),
        has_whole_list: false,
        order_call: None,
        refunded_amount,
    }
}

/// Returns what is left of the prices of a message's items after its coupons and discounts, from 0 to 1.
fn paid_share(properties: &Value, entries: &[Value]) -> f64 {
    let amount = |key: &str| to_number(&properties[key]).map(f64::abs);
    let price = |entry: &Value| Some(to_number(&entry["price"])? * to_number(&entry["quantity"]).unwrap_or(1.0));
    let listed: f64 = entries.iter().filter_map(price).sum();
    let tax = amount("tax").unwrap_or(0.0);
    let total = amount("total").map(|total| total - amount("shipping").unwrap_or(0.0));
    // Prices may or may not include the tax.
    let is_total =
        |goods: f64| total.is_some_and(|total| is_same_amount(total, goods) || is_same_amount(total - tax, goods));
    let paid = match amount("discount").filter(|discount| *discount > 0.0) {
        // The prices are already net of the discount.
        Some(discount) if is_total(listed) && !is_total(listed - discount) => None,
        Some(discount) => Some(listed - discount),
        None => {
            let stated = [amount("subtotal"), amount("revenue"), total.map(|total| total - tax)];
            stated
                .into_iter()
                .flatten()
                .find(|&paid| paid < listed - AMOUNT_TOLERANCE && !is_same_amount(paid + tax, listed))
        }
    };
    paid.filter(|_| listed > 0.0).map_or(1.0, |paid| (paid / listed).clamp(0.0, 1.0))
}

fn is_same_amount(a: f64, b: f64) -> bool {
    (a - b).abs() < AMOUNT_TOLERANCE
}

/// Returns `None` unless the message is a purchase or a refund that names its order.
pub(super) fn find_order_call(
    message: &CollectorMessage<'_>,
    mapping: &CollectorMapping,
    schema: &Schema,
) -> Option<OrderCall> {
    match mapping.event_type.as_deref().filter(|_| has_order(message))? {
        CANCELLATION_TYPE => Some(OrderCall::Cancelled),
        name if DEFAULT_REFUND_TYPES.contains(&name) => Some(OrderCall::Refunded),
        // Whether a checkout is a sale depends on what else the shop reports.
        name => (name != CHECKOUT_TYPE && is_purchase_type(schema, name)).then_some(OrderCall::Completed),
    }
}

fn is_refund_with_order(message: &CollectorMessage<'_>, mapping: &CollectorMapping) -> bool {
    let is_refund = mapping.event_type.as_deref().is_some_and(|name| DEFAULT_REFUND_TYPES.contains(&name));
    is_refund && has_order(message)
}

pub(super) fn has_order(message: &CollectorMessage<'_>) -> bool {
    first_set(&message.fields["properties"], ORDER_KEYS).is_some_and(|(_, order_id)| id_text(order_id).is_some())
}

/// Returns true for a refund or a cancellation that names an order but no item.
pub(super) fn is_refund_of_whole_order(message: &CollectorMessage<'_>, mapping: &CollectorMapping) -> bool {
    if !is_refund_with_order(message, mapping) {
        return false;
    }
    let properties = &message.fields["properties"];
    let location = ItemLocation::find(properties, mapping.item.as_deref());
    location.list_path.is_none() && location.item_id(properties).is_none()
}

/// Chooses the mapping's own path, or else what events of its type usually hold.
fn find_value_source<'a>(
    properties: &Value,
    location: &ItemLocation<'_>,
    mapping: &'a CollectorMapping,
    schema: &Schema,
    reader: &mut PropertyReader<'_, '_>,
) -> ValueSource<'a> {
    if let Some(value_path) = &mapping.value {
        let keys: Vec<&str> = value_path.split('.').collect();
        return match &location.list_path {
            Some(list_path) if keys.starts_with(list_path) => ValueSource::InEntry(keys[list_path.len()..].to_vec()),
            _ => ValueSource::Shared(reader.read_number_at(properties, &keys)),
        };
    }

    let event_type = mapping.event_type.as_deref().unwrap_or_default();
    if is_purchase_type(schema, event_type) {
        let has_prices = location.entries.iter().any(|entry| !is_unset(&entry["price"]));
        if !has_prices && let Some(order_amount) = reader.read(properties, ORDER_AMOUNT_KEYS, to_number) {
            let units: f64 = location.entries.iter().map(|entry| to_number(&entry["quantity"]).unwrap_or(1.0)).sum();
            return ValueSource::AmountPerUnit(order_amount / units.max(1.0));
        }
        return ValueSource::LineAmount;
    }
    // A refund without a value refunds its whole purchase, which is more exact than a share of the total.
    if DEFAULT_REFUND_TYPES.contains(&event_type) {
        return ValueSource::LineAmount;
    }
    if schema.types.get(event_type).is_some_and(EventType::is_conditional) {
        return ValueSource::InEntry(vec!["rating"]);
    }
    ValueSource::Nothing
}

/// Returns an event id that is the same for each repetition of a message, or `None` if a repetition cannot be told from
/// a second call.
fn message_event_id(message: &CollectorMessage<'_>) -> Option<String> {
    let message_id = &message.fields["messageId"];
    if is_unset(message_id) {
        return message.timestamp_ms.map(|_| hashed_id(message.text));
    }
    let message_id = message_id.as_str().map_or_else(|| message_id.to_string(), str::to_owned);
    // Without a colon, an id cannot collide with that of a product, a hash, or an id with one of Docent's prefixes.
    let is_plain = message_id.len() <= MAX_PLAIN_MESSAGE_ID_BYTES && !message_id.contains(':');
    Some(if is_plain { message_id } else { hashed_id(&message_id) })
}

fn hashed_id(text: &str) -> String {
    format!("message:{}", &blake3::hash(text.as_bytes()).to_hex()[..HASHED_ID_DIGITS])
}

/// Selects the parts of a message's context that a model can use, and that do not point to a person.
fn event_context(context: &Value) -> BTreeMap<String, String> {
    let browser_device = context["userAgentData"]["mobile"].as_bool();
    let browser_device = browser_device.map(|is_mobile| if is_mobile { "mobile" } else { "desktop" });
    let device = context["device"]["type"].as_str().or(browser_device);

    let mut selected = BTreeMap::new();
    for (key, value) in [("device", device), ("locale", context["locale"].as_str())] {
        if let Some(value) = value.filter(|value| (1..=MAX_NAME_BYTES).contains(&value.len())) {
            selected.insert(key.to_owned(), value.to_owned());
        }
    }
    selected
}

/// Returns the first of `keys` that is set in `object`, with its value.
fn first_set<'k, 'v>(object: &'v Value, keys: &[&'k str]) -> Option<(&'k str, &'v Value)> {
    keys.iter().map(|key| (*key, &object[*key])).find(|(_, value)| !is_unset(value))
}

/// Returns the value to which `keys` lead, or `null`.
fn follow_path<'v>(root: &'v Value, keys: &[&str]) -> &'v Value {
    keys.iter().fold(root, |value, key| &value[*key])
}

/// Reads a finite number, which may be given as text.
fn to_number(value: &Value) -> Option<f64> {
    value.as_f64().or_else(|| parse_number(value.as_str()?))
}

fn to_position(value: &Value) -> Option<u32> {
    let number = to_number(value).filter(|number| number.fract() == 0.0)?;
    (1.0..=f64::from(u32::MAX)).contains(&number).then_some(number as u32)
}
