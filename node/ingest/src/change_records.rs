//! Takes the row out of a database's change record, as Debezium and Kafka Connect write it.
//!
//! Each record is recognized by itself, so files, uploads and streams need neither a setting nor any state. See
//! <https://debezium.io/documentation/reference/stable/connectors/postgresql.html#postgresql-events>.

use crate::json::{self, JsonObject};
use crate::messages::shorten_quote;
use crate::nested;
use crate::numbers::decimal_text;
use crate::object_mapper::ObjectMapper;
use crate::row::{EntityUpdate, RejectReason};
use crate::time::{self, TimestampUnit};
use base64::prelude::{BASE64_STANDARD, Engine};
use docent_proto::v1::Item;
use docent_types::DAY_MS;
use serde_json::Value;

/// The expiry by which a shard knows that an item without `available_from` has left the catalog.
pub(crate) const LEFT_CATALOG_EXPIRY_MS: i64 = 0;
/// The keys that Debezium may add to a row which it has taken out of its envelope itself.
pub(crate) const DELETED_KEY: &str = "__deleted";
const OPERATION_KEY: &str = "__op";
/// What Debezium writes for a large value that an update in PostgreSQL has not changed.
const UNCHANGED_VALUE: &str = "__debezium_unavailable_value";
/// The same in a column of bytes, and in a list of UUIDs.
const UNCHANGED_BASE64: &str = "X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==";
const UNCHANGED_UUID: &str = "b68a35a7-17ad-35b3-af2a-ae46edb4545a";
/// The days since 1970 that Debezium writes for the date `infinity`, which overflows to 21 June of the year -5877611.
const INFINITE_DATE_DAYS: i64 = -2_147_472_692;
const DECIMAL_TYPE: &str = "org.apache.kafka.connect.data.Decimal";
/// The most decimals of a number that is decoded.
const MAX_SCALE: usize = 38;

/// The row of a change record.
pub(crate) struct ChangedRow {
    /// The row after the change. That of a deletion may have nothing but its key.
    pub(crate) row: JsonObject,
    pub(crate) is_deleted: bool,
    /// Reads the row. Its keys are relative to the row, even if the user has written `after.id`.
    pub(crate) mapper: ObjectMapper,
}

/// Every object for which [`is_change_record`] holds has one of these keys.
pub(crate) const MARKER_KEYS: [&str; 5] = ["after", "before", "payload", DELETED_KEY, OPERATION_KEY];

/// Returns true if an object is a change record, or any row with the schema of Kafka Connect around it.
pub(crate) fn is_change_record(object: &JsonObject) -> bool {
    is_change(object) || payload(object).is_some()
}

fn is_change(object: &JsonObject) -> bool {
    is_envelope(object) || object.contains_key(DELETED_KEY) || object.contains_key(OPERATION_KEY)
}

fn is_envelope(object: &JsonObject) -> bool {
    let has_operation = object.get("op").and_then(Value::as_str).is_some_and(|operation| operation.len() == 1);
    has_operation && (object.contains_key("after") || object.contains_key("before"))
}

/// Returns the change or the row that Kafka Connect has put beside its schema.
fn payload(record: &JsonObject) -> Option<&JsonObject> {
    let payload = record.get("payload")?.as_object()?;
    let has_schema = record.get("schema").is_some_and(|schema| schema["type"] == "struct");
    (!is_change(record) && (has_schema || is_change(payload))).then_some(payload)
}

/// Returns the row of an object for which [`is_change_record`] holds.
///
/// # Errors
/// The record is not about one row, lacks that row, or has a value that cannot be decoded.
pub(crate) fn read_row(record: &JsonObject, mapper: &ObjectMapper) -> Result<ChangedRow, RejectReason> {
    let payload = payload(record);
    let change = payload.unwrap_or(record);
    let mut schema = record.get("schema");
    let mut row;
    let is_deleted;
    if is_envelope(change) {
        is_deleted = is_deletion(change)?;
        let key = if is_deleted { "before" } else { "after" };
        row = copy_row(change, key)?;
        schema = schema_fields(schema).iter().find(|field| field["field"] == key);
    } else {
        is_deleted = change.get(DELETED_KEY).is_some_and(|flag| flag == "true" || flag == true)
            || change.get(OPERATION_KEY).is_some_and(|operation| operation == "d");
        row = change.clone();
        row.retain(|key, _| !key.starts_with("__"));
    }
    decode_columns(&mut row, schema)?;
    for (key, value) in &row {
        if key.contains("price") && value.as_str().is_some_and(|text| text.ends_with('=')) {
            mapper
                .warnings
                .record(format!("{key} seems to be in Base64; set decimal.handling.mode=string in Debezium"));
        }
    }

    let mut mapper = mapper.clone();
    for (_, path) in &mut mapper.map {
        let in_change = path.strip_prefix("payload.").filter(|_| payload.is_some()).unwrap_or(path);
        let in_row = in_change.strip_prefix("after.").unwrap_or(in_change).to_owned();
        // A mapping may also name a key of the envelope, such as `source.ts_ms`.
        if nested::get(&row, &in_row).is_none()
            && let Some(value) = nested::get(change, in_change).filter(|value| !is_unchanged(value))
        {
            row.insert(in_row.clone(), value.clone());
        }
        *path = in_row;
    }
    Ok(ChangedRow { row, is_deleted, mapper })
}

fn envelope(record: &JsonObject) -> &JsonObject {
    payload(record).unwrap_or(record)
}

/// Returns true if a record belongs to a snapshot, which reads a row that has not changed.
pub(crate) fn is_snapshot(record: &JsonObject) -> bool {
    let change = envelope(record);
    is_change(change) && change.get("op").or(change.get(OPERATION_KEY)).is_some_and(|operation| operation == "r")
}

/// Returns the time of a change record in milliseconds since 1970. Debezium's own time is preferred, because the
/// database's may be that of a statement which then waited for a lock.
pub(crate) fn read_time(record: &JsonObject) -> Option<i64> {
    let keys = ["ts_ms", "__ts_ms", "source.ts_ms", "__source_ts_ms"];
    keys.into_iter().find_map(|key| nested::get(envelope(record), key)?.as_i64())
}

/// Returns the row before an update, completed by the `current` one, if the record has it.
pub(crate) fn read_former_row(record: &JsonObject, current: &JsonObject) -> Option<JsonObject> {
    let mut before = copy_row(envelope(record), "before").ok()?;
    let schema = schema_fields(record.get("schema")).iter().find(|field| field["field"] == "before");
    decode_columns(&mut before, schema).ok()?;
    let mut row = current.clone();
    row.extend(before);
    Some(row)
}

fn is_deletion(envelope: &JsonObject) -> Result<bool, RejectReason> {
    match envelope.get("op").and_then(Value::as_str).unwrap_or_default() {
        "c" | "r" | "u" => Ok(false),
        "d" => Ok(true),
        other => {
            Err(RejectReason::for_field("op", format!("{other:?} is not applied; only c, r, u and d change one row")))
        }
    }
}

fn copy_row(envelope: &JsonObject, key: &str) -> Result<JsonObject, RejectReason> {
    match envelope.get(key) {
        Some(Value::Object(row)) => Ok(row.clone()),
        // The connector for MongoDB writes a document as text.
        Some(Value::String(text)) => json::parse_object(text.as_bytes()),
        _ => Err(RejectReason::for_field(
            key,
            "the change record lacks its row; have the database log whole rows, as with REPLICA IDENTITY FULL",
        )),
    }
}

fn schema_fields(schema: Option<&Value>) -> &[Value] {
    schema.and_then(|schema| schema["fields"].as_array()).map_or(&[], Vec::as_slice)
}

/// Returns true for the placeholder of an unchanged value, which Debezium fits to the type of its column.
fn is_unchanged(value: &Value) -> bool {
    match value {
        // An hstore is JSON in a text by default.
        Value::String(text) if text.starts_with('{') && text.contains(UNCHANGED_VALUE) => {
            serde_json::from_str::<Value>(text).is_ok_and(|map| is_unchanged(&map))
        }
        Value::String(text) => [UNCHANGED_VALUE, UNCHANGED_BASE64, UNCHANGED_UUID].contains(&text.as_str()),
        Value::Array(elements) => match elements.as_slice() {
            [element] => is_unchanged(element),
            numbers => numbers.iter().map(Value::as_u64).eq(UNCHANGED_VALUE.bytes().map(|byte| Some(u64::from(byte)))),
        },
        Value::Object(map) => map.contains_key(UNCHANGED_VALUE),
        _ => false,
    }
}

/// Leaves out the columns whose value is not in the record, and decodes the others.
fn decode_columns(row: &mut JsonObject, schema: Option<&Value>) -> Result<(), RejectReason> {
    row.retain(|_, value| !is_unchanged(value));
    for field in schema_fields(schema) {
        if let Some(column) = field["field"].as_str()
            && let Some(value) = row.get_mut(column)
        {
            decode_value(value, field).map_err(|message| RejectReason::for_field(column, message))?;
        }
    }
    Ok(())
}

/// Decodes a value that would be misread without its schema: a decimal in Base64, or a time as a number.
fn decode_value(value: &mut Value, schema: &Value) -> Result<(), String> {
    match value {
        Value::Null => return Ok(()),
        Value::Array(elements) => {
            return elements.iter_mut().try_for_each(|element| decode_value(element, &schema["items"]));
        }
        _ => {}
    }
    let decoded = match schema["name"].as_str().unwrap_or_default() {
        DECIMAL_TYPE if value.is_string() => decode_decimal(value, &schema["parameters"]["scale"]).map(Value::from),
        "io.debezium.data.VariableScaleDecimal" => decode_decimal(&value["value"], &value["scale"]).map(Value::from),
        "io.debezium.time.Date" | "org.apache.kafka.connect.data.Date" => decode_date(value),
        "io.debezium.time.Timestamp" | "org.apache.kafka.connect.data.Timestamp" => {
            decode_timestamp(value, TimestampUnit::Ms)
        }
        "io.debezium.time.MicroTimestamp" => decode_timestamp(value, TimestampUnit::Us),
        "io.debezium.time.NanoTimestamp" => decode_timestamp(value, TimestampUnit::Ns),
        _ => return Ok(()),
    };
    let Some(decoded) = decoded else {
        return Err(format!("{} does not fit its type in the record's schema", shorten_quote(&value.to_string())));
    };
    *value = decoded;
    Ok(())
}

/// Decodes a big-endian integer in two's complement, whose last `scale` digits are decimals.
fn decode_decimal(encoded: &Value, scale: &Value) -> Option<String> {
    let scale: usize = json::attribute_text(scale)?.parse().ok().filter(|scale| *scale <= MAX_SCALE)?;
    let bytes = BASE64_STANDARD.decode(encoded.as_str()?).ok()?;
    (1..=size_of::<i128>()).contains(&bytes.len()).then(|| decimal_text(&bytes, scale))
}

fn decode_date(days: &Value) -> Option<Value> {
    let days = days.as_i64()?;
    time_text(if days == INFINITE_DATE_DAYS { i64::MAX } else { days.saturating_mul(DAY_MS) })
}

/// Keeps a number whose magnitude tells its unit, because it may fill an attribute that is declared as a number. That
/// of a time near 1970 or of 9999-12-31 suggests another unit.
fn decode_timestamp(value: &Value, unit: TimestampUnit) -> Option<Value> {
    let Value::Number(number) = value else { return Some(value.clone()) };
    let digits = number.to_string();
    let time_ms = time::parse(&digits, unit).ok()?;
    if time::parse(&digits, TimestampUnit::Auto) == Ok(time_ms) { Some(value.clone()) } else { time_text(time_ms) }
}

/// Databases write 9999-12-31 or `infinity` for "never", which are after the latest time that can be parsed. The only
/// time before the earliest one is `-infinity`, which becomes the start of 1970.
fn time_text(time_ms: i64) -> Option<Value> {
    let time_ms = if time_ms < jiff::Timestamp::MIN.as_millisecond() { 0 } else { time_ms };
    let time_ms = time_ms.min(jiff::Timestamp::MAX.as_second() * 1_000);
    Some(jiff::Timestamp::from_millisecond(time_ms).ok()?.to_string().into())
}

/// Returns the update that hides the item of a deleted row. It removes `available_from`, whose stored value is unknown
/// here, because an item cannot expire before that time.
pub(crate) fn hide_item(item_id: Option<String>) -> Result<EntityUpdate<Item>, RejectReason> {
    let Some(item_id) = item_id.filter(|id| !id.is_empty()) else {
        let message =
            "the deleted row lacks the item's id; have the database log whole rows, as with REPLICA IDENTITY FULL";
        return Err(RejectReason::for_field("item_id", message));
    };
    let item = Item { item_id, expires_ms: Some(LEFT_CATALOG_EXPIRY_MS), ..Item::default() };
    Ok(EntityUpdate { removed_fields: vec!["available_from"], ..EntityUpdate::new(item) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entities::open_export;
    use crate::test_support::{owned_pairs, read_entities, read_update, temp_input};
    use docent_proto::v1::User;
    use serde_json::json;

    fn mapper(map: &[(&str, &str)]) -> ObjectMapper {
        ObjectMapper { map: owned_pairs(map), ..ObjectMapper::default() }
    }

    fn object(record: &Value) -> JsonObject {
        record.as_object().unwrap().clone()
    }

    #[test]
    fn the_row_is_read_without_its_envelope_however_its_keys_are_mapped() {
        let row = json!({"id": 7, "name": "Vase", "price": 12, "description": UNCHANGED_VALUE});
        let record =
            json!({"before": {"id": 7, "price": 15}, "after": row, "op": "u", "ts_ms": 1, "source": {"db": "a"}});
        let wrapped = json!({"schema": {}, "payload": record});
        for (record, path) in [(&record, "id"), (&record, "after.id"), (&wrapped, "payload.after.id"), (&wrapped, "id")]
        {
            let update = read_update::<Item>(&mapper(&[("item_id", path)]), object(record)).unwrap();
            let attributes = [("price".to_owned(), "12".to_owned())].into();
            let expected = Item { item_id: "7".into(), title: "Vase".into(), attributes, ..Item::default() };
            assert_eq!(update, EntityUpdate::new(expected), "{path}");
        }
    }

    #[test]
    fn a_deletion_only_hides_its_item_and_the_tombstone_after_it_is_skipped() {
        let (_dir, input) = temp_input(
            r#"{"before":{"id":7,"name":"","price":0},"after":null,"op":"d"}
            null
            {"id":7,"name":null,"__deleted":"true"}"#,
        );
        let rows = read_entities(open_export::<Item>(input).unwrap());
        assert_eq!(rows.len(), 2);
        for row in rows {
            assert_eq!(row.record.unwrap(), Item { item_id: "7".into(), expires_ms: Some(0), ..Item::default() });
        }
    }

    #[test]
    fn decimals_and_dates_are_decoded_by_the_schema() {
        let decimal = |field| json!({"field": field, "name": DECIMAL_TYPE, "parameters": {"scale": "2"}});
        let fields = json!([decimal("price"), decimal("margin"), {"field": "released", "name": "io.debezium.time.Date"},
            {"field": "valid_until", "name": "io.debezium.time.Date"}]);
        let row = json!({"id": 1, "price": "B8Y=", "margin": "+w==", "released": 20_000, "valid_until": 2_932_896});
        let record =
            json!({"schema": {"fields": [{"field": "after", "fields": fields}]}, "payload": {"op": "c", "after": row}});
        let item = read_update::<Item>(&mapper(&[]), object(&record)).unwrap().record;
        assert_eq!(json!(item.attributes), json!({"price": "19.90", "margin": "-0.05"}));
        assert_eq!(item.published_ms, Some(20_000 * DAY_MS));
    }

    #[test]
    fn a_flattened_row_is_read_without_a_mark_of_deletion() {
        let price = json!({"field": "price", "name": DECIMAL_TYPE, "parameters": {"scale": "2"}});
        let records = [
            json!({"schema": {"type": "struct", "fields": [price]}, "payload": {"id": 7, "price": "B8Y="}}),
            json!({"id": 7, "price": "19.90", "__op": "u", "__table": "products"}),
        ];
        for record in records {
            let item = read_update::<Item>(&mapper(&[]), object(&record)).unwrap().record;
            assert_eq!((item.item_id.as_str(), json!(item.attributes)), ("7", json!({"price": "19.90"})), "{record}");
        }
        assert!(!is_change_record(&object(&json!({"schema": "click/1", "payload": {"id": 7}}))));
    }

    #[test]
    fn the_placeholder_of_an_unchanged_value_is_left_out_in_every_type() {
        let hstore = json!({UNCHANGED_VALUE: UNCHANGED_VALUE});
        let bytes = BASE64_STANDARD.encode(UNCHANGED_VALUE);
        let row = json!({"id": 7, "sizes": [95], "texts": [UNCHANGED_VALUE], "numbers": UNCHANGED_VALUE.as_bytes(),
            "uuids": [UNCHANGED_UUID], "map": hstore, "json": hstore.to_string(), "bytes": bytes, "images": [bytes]});
        let change = read_row(&object(&json!({"op": "u", "after": row})), &mapper(&[])).unwrap();
        assert_eq!(json!(change.row), json!({"id": 7, "sizes": [95]}));
    }

    #[test]
    fn a_time_is_read_in_the_unit_of_its_schema_up_to_the_infinities() {
        let never_ms = jiff::Timestamp::MAX.as_second() * 1_000;
        for (type_name, number, expected_ms) in [
            ("Timestamp", DAY_MS, DAY_MS),
            ("MicroTimestamp", 1_700_000_000_000_000, 1_700_000_000_000),
            ("MicroTimestamp", 253_402_214_400_000_000, never_ms),
            ("MicroTimestamp", 9_223_372_036_825_200_000, never_ms),
            ("MicroTimestamp", -9_223_372_036_832_400_000, 0),
            ("Date", INFINITE_DATE_DAYS, never_ms),
            ("Date", INFINITE_DATE_DAYS + 1, 0),
        ] {
            let fields = json!([{"field": "expires", "name": format!("io.debezium.time.{type_name}")}]);
            let record =
                json!({"schema": {"type": "struct", "fields": fields}, "payload": {"id": 7, "expires": number}});
            let item = read_update::<Item>(&mapper(&[]), object(&record)).unwrap().record;
            assert_eq!(item.expires_ms, Some(expected_ms), "{type_name} {number}");
        }
    }

    #[test]
    fn a_change_that_cannot_be_applied_is_rejected() {
        let mapper = mapper(&[]);
        for record in
            [json!({"op": "t", "after": null}), json!({"op": "d", "before": null}), json!({"op": "d", "before": {}})]
        {
            assert!(read_update::<Item>(&mapper, object(&record)).is_err(), "{record}");
        }
        let deletion = object(&json!({"op": "d", "before": {"user_id": "u", "item_id": "i"}}));
        assert!(read_update::<User>(&mapper, deletion.clone()).unwrap_err().message.contains("erase"));
        assert!(mapper.read_events(deletion)[0].is_err());
    }

    #[test]
    fn an_event_may_take_its_time_from_the_envelope() {
        let record =
            json!({"op": "c", "after": {"user_id": "u", "sku": "i"}, "source": {"ts_ms": 1_700_000_000_000_i64}});
        let event = mapper(&[("timestamp", "source.ts_ms")]).read_events(object(&record)).remove(0).unwrap().event;
        assert_eq!((event.item_id.as_str(), event.timestamp_ms), ("i", Some(1_700_000_000_000)));
    }
}
