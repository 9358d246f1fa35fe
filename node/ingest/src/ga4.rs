//! Reads the rows that Google Analytics 4 exports to BigQuery, as JSON Lines or Parquet.
//!
//! The fields are those of <https://support.google.com/analytics/answer/7029846>. Each row is recognized by itself, so
//! a file, a chunk of an upload and a message are read alike. A row becomes one event for each element of `items`.

use crate::columns;
use crate::currency_column::set_currency;
use crate::json::{self, JsonObject};
use crate::nested::{self, ListElement};
use crate::object_mapper::{MappedEvent, NOT_SET, ObjectMapper};
use crate::row::RejectReason;
use crate::time::{self, TimestampUnit};
use docent_types::currency::CurrencyCode;
use docent_types::guest::is_placeholder_id;
use docent_types::schema::attribute::parse_number;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

const PURCHASE: &str = "purchase";
const REFUND: &str = "refund";

/// GA4's e-commerce events, and the types of the default schema that they become. Other names are kept.
///
/// The steps of a checkout are not of the type `checkout`, which counts as a purchase.
const EVENT_TYPES: [(&str, &str); 11] = [
    ("view_item", "view"),
    ("select_item", "click"),
    ("select_promotion", "click"),
    ("view_item_list", "impression"),
    ("view_promotion", "impression"),
    ("view_search_results", "impression"),
    ("view_cart", "cart"),
    ("begin_checkout", "cart"),
    ("add_shipping_info", "cart"),
    ("add_payment_info", "cart"),
    ("ecommerce_purchase", PURCHASE),
];

/// The key that each field is read from, unless it is mapped. This is what the preview of an upload shows.
pub(crate) const FIELD_KEYS: [(&str, &str); 6] = [
    ("user_id", "user_pseudo_id"),
    ("item_id", ITEM_ID_PATH),
    ("type", "event_name"),
    ("timestamp", "event_timestamp"),
    ("session_id", "event_params"),
    ("context", "ecommerce"),
];
const ITEM_ID_PATH: &str = "items.item_id";

/// Describes how the rows are read.
pub(crate) const PLAN_NOTES: [&str; 3] = [
    "read as a Google Analytics 4 export, with one event for each of a row's items; --format plain turns this off",
    "unless mapped, the user is user_id, or else user_pseudo_id; the item is items.item_id, which must be the id in \
     your catalog; the session is ga_session_id; a purchase has its revenue as the value and order_id in its context; \
     other fields are not used",
    "what visitors did before they logged in stays under their user_pseudo_id, unless --merge-visitors is given",
];

/// The maximum number of visitors whose accounts are remembered. They take about 200 MB.
pub const MAX_LINKED_VISITORS: usize = 1_000_000;

/// Every row that [`is_export_row`] recognizes has one of these keys.
pub(crate) const MARKER_KEYS: [&str; 2] = ["user_pseudo_id", "event_params"];

/// Returns true if a record with these keys is a row of a GA4 export whose items are still in their list.
///
/// BigQuery omits null values from JSON, so few keys are certain. A table that was flattened to one item in each row is
/// an ordinary file.
pub(crate) fn is_export_row(record: &JsonObject, map: &[(String, String)]) -> bool {
    let has_event = record.contains_key("event_name") && record.contains_key("event_timestamp");
    if !has_event || !MARKER_KEYS.iter().any(|key| record.contains_key(*key)) {
        return false;
    }
    match map.iter().find(|(field, _)| field == "item_id") {
        Some((_, path)) => path.starts_with("items.") && !record.contains_key(path),
        None => record.contains_key("items") || !record.keys().any(|key| columns::is_item_id_name(key)),
    }
}

/// Converts a row to its events. The mapper's explicit pairs take precedence over GA4's own fields.
pub(crate) fn read_events(
    mapper: &ObjectMapper,
    row: &JsonObject,
) -> Result<Vec<Result<MappedEvent, RejectReason>>, RejectReason> {
    let mut map = mapper.map.clone();
    if !mapper.is_mapped("item_id") {
        map.push(("item_id".to_owned(), ITEM_ID_PATH.to_owned()));
    }
    let elements = nested::expand(row, &map)?;
    if !elements.iter().any(|element| element.value.is_some() || has_item_id(element)) {
        mapper.warnings.record("the event has no items, like page_view or session_start, and is left out");
        return Ok(Vec::new());
    }
    if is_consent_denied(row) {
        mapper.warnings.record("the visitor has denied analytics_storage, so the event is left out");
        return Ok(Vec::new());
    }
    let row_fields = read_row_fields(row)?;
    if !row_fields.contains_key("user_id") && !mapper.is_mapped("user_id") {
        mapper.warnings.record("the event has neither user_id nor user_pseudo_id, and is left out");
        return Ok(Vec::new());
    }

    let order_id = order_id(row);
    // A mapped value, such as `item_revenue_in_usd`, may be in another currency than the row's.
    let currency = parameter(row, "currency").filter(|_| !mapper.is_mapped("value"));
    let mut events: Vec<Result<MappedEvent, RejectReason>> = Vec::new();
    for (index, element) in elements.iter().enumerate() {
        if !has_item_id(element) {
            mapper
                .warnings
                .record("an item without an id is left out; --map item_id=items.item_name uses names as ids");
            continue;
        }
        let mut fields = row_fields.clone();
        fields.extend(element.to_fields());
        let mapped = mapper.convert_element(fields, element, index).transpose();
        events.extend(mapped.map(|mapped| Ok(complete_event(mapped?, element, order_id.as_deref()))));
    }
    for mapped in events.iter_mut().flatten() {
        set_currency(&mut mapped.event, currency.as_deref().and_then(CurrencyCode::parse));
    }
    Ok(events)
}

fn has_item_id(element: &ListElement<'_>) -> bool {
    let mut fields = element.shared_fields.iter().chain(&element.own_fields);
    fields.any(|(field, value)| *field == "item_id" && !value.is_null() && *value != "")
}

/// In Google's consent mode, the events of a visitor who has declined are still exported.
fn is_consent_denied(row: &JsonObject) -> bool {
    nested::get(row, "privacy_info.analytics_storage").is_some_and(|consent| consent == "No")
}

/// Returns the fields that all events of a row share.
fn read_row_fields(row: &JsonObject) -> Result<JsonObject, RejectReason> {
    let texts = [
        ("user_id", account_id(row).or_else(|| text(row.get("user_pseudo_id")))),
        ("type", text(row.get("event_name"))),
        ("session_id", parameter(row, "ga_session_id")),
        ("recommendation_id", parameter(row, "recommendation_id")),
    ];
    let mut fields = JsonObject::new();
    for (field, text) in texts {
        fields.extend(text.map(|text| (field.to_owned(), Value::String(text))));
    }
    if let Some(timestamp) = text(row.get("event_timestamp")) {
        // The time is passed on as text, because a number would be read in the unit that the user has given.
        let time_ms = time::parse(&timestamp, TimestampUnit::Us).ok();
        let Some(time) = time_ms.and_then(|time_ms| jiff::Timestamp::from_millisecond(time_ms).ok()) else {
            return Err(RejectReason::for_field("event_timestamp", "must be a number of microseconds since 1970"));
        };
        fields.insert("timestamp".to_owned(), json!(time.to_string()));
    }
    Ok(fields)
}

/// Translates an event's type, and adds the order and the revenue to a purchase or a refund.
fn complete_event(mapped: MappedEvent, element: &ListElement<'_>, order_id: Option<&str>) -> MappedEvent {
    let MappedEvent { mut event, element: index, .. } = mapped;
    if let Some((_, event_type)) = EVENT_TYPES.iter().find(|(name, _)| *name == event.r#type) {
        event.r#type = (*event_type).to_owned();
    }
    let is_purchase = event.r#type == PURCHASE;
    if is_purchase || event.r#type == REFUND {
        if event.value.is_none() {
            let total_key = if is_purchase { "item_revenue" } else { "item_refund" };
            event.value = element.value.and_then(|item| item_total(item, total_key));
        }
        if let Some(order_id) = order_id {
            event.context.insert("order_id".to_owned(), order_id.to_owned());
        }
    }
    if is_purchase && let Some(order_id) = order_id {
        // Items count as bought together if they have the same session. An order that a server has reported has none.
        if event.session_id.is_empty() {
            event.session_id = order_id.to_owned();
        }
        // A reloaded confirmation page reports its order again, with a later time.
        if event.event_id.is_empty() {
            event.event_id = nested::element_event_id(&format!("{order_id}/{}", event.item_id), index.unwrap_or(0));
        }
    }
    MappedEvent { event, is_rating: false, element: index }
}

/// Returns the amount under `total_key`, or else the item's price times its quantity.
fn item_total(item: &Value, total_key: &str) -> Option<f32> {
    let quantity = number(item.get("quantity")).unwrap_or(1.0);
    let total = number(item.get(total_key)).or_else(|| Some(number(item.get("price"))? * quantity))?;
    // Some shops report a refund as a negative amount.
    Some(total.abs() as f32)
}

fn account_id(row: &JsonObject) -> Option<String> {
    text(row.get("user_id")).filter(|id| !is_placeholder_id(id))
}

fn order_id(row: &JsonObject) -> Option<String> {
    text(nested::get(row, "ecommerce.transaction_id")).or_else(|| parameter(row, "transaction_id"))
}

/// Returns the value of an entry of `event_params`, which has the form `{"key": "k", "value": {"int_value": "7"}}`.
fn parameter(row: &JsonObject, key: &str) -> Option<String> {
    let entries = row.get("event_params")?.as_array()?;
    let value = entries.iter().find(|entry| entry.get("key").is_some_and(|name| name == key))?.get("value")?;
    ["string_value", "int_value", "double_value"].into_iter().find_map(|kind| text(value.get(kind)))
}

/// Returns a text or a whole number as text, unless it is one of GA4's forms of a missing value. A text that is too
/// long for any field is cut to a length that validation still rejects, because each element gets a copy.
fn text(value: Option<&Value>) -> Option<String> {
    const MAX_COPIED_BYTES: usize = 2 * docent_types::limits::MAX_ID_BYTES;
    match value? {
        Value::String(text) if text.is_empty() || text == NOT_SET => None,
        Value::String(text) => Some(text[..text.floor_char_boundary(MAX_COPIED_BYTES)].to_owned()),
        Value::Number(number) => json::integer_digits(number).ok(),
        _ => None,
    }
}

/// Reads a number, which BigQuery quotes in JSON if it is an integer.
fn number(value: Option<&Value>) -> Option<f64> {
    let value = value?;
    value.as_f64().or_else(|| parse_number(value.as_str()?))
}

/// The accounts with which the visitors of an export have logged in. Clones share the contents.
#[derive(Clone, Debug, Default)]
pub struct VisitorLinks(Arc<Mutex<LinkedVisitors>>);

/// What [`VisitorLinks`] has collected.
#[derive(Debug, Default)]
pub struct LinkedVisitors {
    /// The account of each visitor, or `None` if several accounts have used the visitor's browser.
    pub accounts: BTreeMap<String, Option<String>>,
    /// Whether further visitors were ignored because of [`MAX_LINKED_VISITORS`].
    pub is_truncated: bool,
}

impl VisitorLinks {
    /// Remembers the account of a row that has both ids. A log-in has no items, so every row counts.
    pub(crate) fn record(&self, row: &JsonObject) {
        let (Some(visitor), Some(account)) = (text(row.get("user_pseudo_id")), account_id(row)) else {
            return;
        };
        if visitor == account || is_consent_denied(row) {
            return;
        }
        let mut links = self.0.lock();
        let is_full = links.accounts.len() >= MAX_LINKED_VISITORS;
        match links.accounts.get_mut(&visitor) {
            Some(known) if known.as_ref() == Some(&account) => {}
            Some(known) => *known = None,
            None if is_full => links.is_truncated = true,
            None => {
                links.accounts.insert(visitor, Some(account));
            }
        }
    }

    /// Removes and returns everything that was collected.
    pub fn take(&self) -> LinkedVisitors {
        std::mem::take(&mut self.0.lock())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::JsonlEventSource;
    use crate::file::InputFile;
    use crate::object_mapper::EventFormat;
    use crate::parquet::tests::{TestValues, write_file};
    use crate::row::ImportSource;
    use crate::test_support::{event_defaults, owned_pairs, read_rows, temp_input};
    use docent_proto::v1::Event;
    use docent_types::schema::Schema;

    /// Returns a row of a visitor's session, in which `changes` replace the usual values.
    fn row(name: &str, changes: Value) -> Value {
        let mut row = json!({
            "event_date": "20240501", "event_timestamp": "1714564800123456", "event_name": name,
            "user_pseudo_id": "10.20", "device": {"category": "mobile"},
            "event_params": [
                {"key": "page_title", "value": {"string_value": "Tents"}},
                {"key": "ga_session_id", "value": {"string_value": null, "int_value": "1714564000"}},
            ],
            "items": [{"item_id": "tent", "price": 149.5}],
        });
        row.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        row
    }

    fn open(rows: &[Value], map: &[(&str, &str)]) -> (tempfile::TempDir, JsonlEventSource) {
        let (dir, input) = temp_input(rows.iter().map(|row| format!("{row}\n")).collect::<String>());
        (dir, JsonlEventSource::open(input, &owned_pairs(map), event_defaults()).unwrap())
    }

    fn accepted_events(source: &mut JsonlEventSource) -> Vec<Event> {
        read_rows(source).into_iter().map(|row| row.record.unwrap()).collect()
    }

    fn read(rows: &[Value], map: &[(&str, &str)]) -> Vec<Event> {
        accepted_events(&mut open(rows, map).1)
    }

    #[test]
    fn an_export_needs_no_mapping_and_is_announced() {
        let (_dir, mut source) = open(&[row("view_item", json!({})), row("view_item", json!({"user_id": "ada"}))], &[]);
        let events = accepted_events(&mut source);
        let view = &events[0];
        assert_eq!([&view.user_id, &view.item_id, &view.r#type], ["10.20", "tent", "view"]);
        assert_eq!(view.session_id, "1714564000");
        assert_eq!(view.timestamp_ms, Some(1_714_564_800_123));
        assert_eq!(view.value, None, "only purchases and refunds have a value");
        assert_eq!(events[1].user_id, "ada");
        assert!(source.plan_notes()[0].contains("Google Analytics 4"));
        assert_eq!(source.warnings().counts(), BTreeMap::new());
    }

    #[test]
    fn every_ecommerce_event_gets_a_type_of_the_default_schema() {
        let kept_names = ["add_to_cart", "remove_from_cart", "add_to_wishlist", PURCHASE, REFUND];
        for name in EVENT_TYPES.iter().map(|(name, _)| *name).chain(kept_names) {
            let event_type = &read(&[row(name, json!({}))], &[])[0].r#type;
            assert!(Schema::default().types.contains_key(event_type), "{name} became {event_type}");
        }
    }

    #[test]
    fn a_purchase_has_its_order_and_the_revenue_of_each_item() {
        let items = json!([
            {"item_id": "peg", "price": 2.5, "quantity": "4"},
            {"item_id": "tent", "price": 149.5, "quantity": "1", "item_revenue": 120},
        ]);
        let order = json!({"items": items, "ecommerce": {"transaction_id": "T1"}});
        let events = read(&[row(PURCHASE, order)], &[]);
        assert_eq!([events[0].value, events[1].value], [Some(10.0), Some(120.0)]);
        assert_eq!(events[0].context["order_id"], "T1");
        assert_eq!(events[0].session_id, events[1].session_id);

        let repeated = json!({
            "items": items, "ecommerce": {"transaction_id": "T1"}, "event_timestamp": "1714564900000000",
            "event_params": [],
        });
        let repeated = read(&[row(PURCHASE, repeated)], &[]);
        assert_eq!(repeated[1].event_id, events[1].event_id, "an order that is reported twice must count once");
        assert_eq!(repeated[1].session_id, "T1");

        let without_order = read(&[row(PURCHASE, json!({"ecommerce": {"transaction_id": NOT_SET}}))], &[]);
        assert!(without_order[0].context.is_empty());
    }

    #[test]
    fn rows_that_cannot_become_events_are_counted_and_not_rejected() {
        let rows = [
            row("session_start", json!({"items": []})),
            json!({"event_timestamp": "1714564800123456", "event_name": "page_view", "user_pseudo_id": "1.2"}),
            row("view_item", json!({"items": [{"item_id": NOT_SET}, {"item_name": "Tent"}]})),
            row("view_item", json!({"user_pseudo_id": null})),
            row("view_item", json!({"privacy_info": {"analytics_storage": "No"}})),
        ];
        let (_dir, mut source) = open(&rows, &[]);
        assert_eq!(read_rows(&mut source), []);
        let counts = source.warnings().counts();
        assert_eq!((counts.len(), counts.values().sum::<u64>()), (5, 6), "{counts:?}");
    }

    #[test]
    fn a_mapping_overrides_single_fields() {
        let items = json!([{"item_name": "Tent", "price": 1, "price_in_usd": 2}, {"item_name": "Peg"}]);
        let rows = [row(PURCHASE, json!({"user_id": "ada", "items": items}))];
        let map = [("user_id", "user_pseudo_id"), ("item_id", "items.item_name"), ("value", "items.price_in_usd")];
        let event = &read(&rows, &map)[0];
        assert_eq!([&event.user_id, &event.item_id, &event.session_id], ["10.20", "Tent", "1714564000"]);
        assert_eq!(event.value, Some(2.0));
        assert_eq!(read(&rows, &[("item_id", "items.0.item_name")]).len(), 1);
    }

    #[test]
    fn a_flattened_table_and_the_plain_format_are_read_as_ordinary_records() {
        let flat = json!({"event_timestamp": 5, "event_name": "view_item", "user_pseudo_id": "1.2", "item_id": "a"});
        let map = [("user_id", "user_pseudo_id"), ("type", "event_name")];
        assert_eq!(read(&[flat], &map)[0].r#type, "view_item");

        let (_dir, source) = open(&[row("view_item", json!({}))], &[map[0], map[1], ("item_id", ITEM_ID_PATH)]);
        assert_eq!(accepted_events(&mut source.with_format(EventFormat::Plain))[0].r#type, "view_item");
    }

    #[test]
    fn a_visitor_is_linked_to_an_account_unless_several_have_used_the_browser() {
        let logins = [("1.1", "ada"), ("1.1", "ada"), ("2.2", "ada"), ("2.2", "bob"), ("2.2", "ada")];
        let rows =
            logins.map(|(visitor, id)| row("login", json!({"user_pseudo_id": visitor, "user_id": id, "items": []})));
        let links = VisitorLinks::default();
        let (_dir, source) = open(&rows, &[]);
        read_rows(&mut source.with_visitor_links(Some(links.clone())));
        let expected = BTreeMap::from([("1.1".to_owned(), Some("ada".to_owned())), ("2.2".to_owned(), None)]);
        assert_eq!(links.take().accounts, expected);
    }

    #[test]
    fn a_parquet_export_gives_the_same_events_as_json() {
        // BigQuery writes a repeated record as a repeated group, without the annotation of a list.
        let fields = "required int64 event_timestamp; required binary event_name (STRING); \
            required binary user_pseudo_id (STRING); \
            repeated group event_params { \
                required binary key (STRING); required group value { required int64 int_value; } } \
            repeated group items { required binary item_id (STRING); required double price; required int64 quantity; }";
        let columns = vec![
            TestValues::Integers(vec![1_714_564_800_123_456]).required(),
            TestValues::texts(&[PURCHASE]).required(),
            TestValues::texts(&["10.20"]).required(),
            TestValues::texts(&["ga_session_id"]).nested(&[1], &[0]),
            TestValues::Integers(vec![1_714_564_000]).nested(&[1], &[0]),
            TestValues::texts(&["tent", "peg"]).nested(&[1, 1], &[0, 1]),
            TestValues::Floats(vec![149.5, 2.5]).nested(&[1, 1], &[0, 1]),
            TestValues::Integers(vec![1, 4]).nested(&[1, 1], &[0, 1]),
        ];
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("events.parquet");
        write_file(&path, fields, columns);
        let mut source = JsonlEventSource::open(InputFile::open(&path).unwrap(), &[], event_defaults()).unwrap();

        let items = json!([{"item_id": "tent", "price": 149.5}, {"item_id": "peg", "price": 2.5, "quantity": "4"}]);
        assert_eq!(accepted_events(&mut source), read(&[row(PURCHASE, json!({"items": items}))], &[]));
    }
}
