//! Reads events, items and users from the messages of a stream, such as the records of a Kafka topic.
//!
//! A message holds one JSON object, which is mapped like a line of a JSON Lines file. The result depends only on the
//! message, and not on those before it, so a message that is delivered again gives the same records with the same ids.
//! Only a tombstone is skipped if the message before it shows that keys are not ids.

use crate::catalog::CollectionAttributes;
use crate::change_records::{DELETED_KEY, is_snapshot};
use crate::columns;
use crate::convert::{AttributeConverter, AttributeFormats};
use crate::entities::{EntityBuilder, ReadableEntity};
use crate::error::Result;
use crate::events::{EventDefaults, hash_field};
use crate::json::{self, JsonObject};
use crate::lines::MAX_LINE_BYTES;
use crate::object_mapper::{EventFormat, MappedEvent, ObjectMapper};
use crate::orders::{ORDER_FIELDS, OrderMessageReader, maps_orders};
use crate::personal_data::PersonalDataFilter;
use crate::row::{EntityUpdate, ImportRecord, RejectReason};
use crate::warnings::ImportWarnings;
use docent_proto::v1::{Event, Order};
use docent_types::legacy::reserved_keys::UNDATED_KEY;
use docent_types::personal_data::PersonalFields;
use docent_types::schema::orders::OrderSettings;
use docent_types::schema::{AttributeSchema, AttributeTypes, INTERACTION};
use encoding_rs::Encoding;

/// The header of Confluent's wire format: a zero byte, and the four-byte id of a schema in a registry.
const SCHEMA_HEADER_BYTES: usize = 5;

/// One message, with its place in the stream.
#[derive(Clone, Copy, Debug)]
pub struct StreamMessage<'a> {
    pub topic: &'a str,
    pub partition: i32,
    pub offset: i64,
    /// The time that the producer or the broker gave the message, in milliseconds since 1970.
    pub timestamp_ms: Option<i64>,
    pub value: &'a [u8],
}

/// How the messages of a stream are written.
#[derive(Clone, Debug)]
pub struct StreamFormat {
    /// Explicit `(field, key)` pairs.
    pub map: Vec<(String, String)>,
    pub event_format: EventFormat,
    /// `None` means UTF-8.
    pub encoding: Option<&'static Encoding>,
    /// Items and users use only the `timestamp_parser`. An event for which neither the object nor these defaults have a
    /// time gets that of its message.
    pub defaults: EventDefaults,
}

/// Turns messages into one kind of record.
pub trait StreamReader: Send + Sync + 'static {
    type Record: ImportRecord + Sync;

    /// Returns the validated records of a message, and a rejection in place of each one that is invalid. `now_ms`
    /// bounds future timestamps.
    fn read(&mut self, message: &StreamMessage<'_>, now_ms: i64) -> Vec<Result<Self::Record, RejectReason>>;

    /// Tells the reader the key of the message from which it has read `record`.
    fn note_key(&mut self, _key: &[u8], _record: &Self::Record) {}

    /// Returns the deletion for a message that has a key and no value, or `None` if the message is to be skipped.
    fn read_tombstone(&mut self, _key: &[u8]) -> Option<Self::Record> {
        None
    }

    /// Returns a key such that records with equal keys must be stored in the order of their messages.
    fn ordering_key(record: &Self::Record) -> &str;

    /// Makes the reader convert attributes to the types that the cluster's schema declares, and reject what does not
    /// fit.
    fn set_attribute_schema(&mut self, attributes: AttributeSchema);

    /// Sets what the shop has said about its orders.
    fn set_order_settings(&mut self, _settings: OrderSettings) {}

    /// Returns true if, since the last call, a message gave no record because these settings do not explain it yet.
    fn take_held_order(&mut self) -> bool {
        false
    }

    /// Makes a reader of items keep the spellings that the collection has.
    fn set_collection(&mut self, _collection: CollectionAttributes) {}

    /// Returns the filter that records must pass before they are stored. It is not part of [`Self::read`], because one
    /// message does not show that a value is nearly unique.
    fn personal_data_filter(&mut self) -> &mut PersonalDataFilter;

    /// Returns a shared handle to the warnings collected while reading.
    fn warnings(&self) -> ImportWarnings;
}

/// What a message of a topic of events holds.
#[derive(Clone, Debug, PartialEq)]
pub enum EventOrOrder {
    Event(Event),
    /// The line that has changed, as a partial order.
    Order(Order),
}

impl ImportRecord for EventOrOrder {
    fn size_bytes(&self) -> usize {
        match self {
            EventOrOrder::Event(event) => event.size_bytes(),
            EventOrOrder::Order(order) => order.size_bytes(),
        }
    }

    fn personal_fields(&mut self) -> Option<PersonalFields<'_>> {
        match self {
            EventOrOrder::Event(event) => event.personal_fields(),
            EventOrOrder::Order(order) => order.personal_fields(),
        }
    }
}

/// Reads the messages that hold order lines as orders, and all others as events.
pub struct EventOrOrderReader {
    format: StreamFormat,
    mapper: ObjectMapper,
    personal_data: PersonalDataFilter,
    orders: OrderMessageReader,
    settings: OrderSettings,
}

impl EventOrOrderReader {
    /// # Errors
    /// The format's `map` names a field that events, or else order lines, do not have.
    pub fn new(format: StreamFormat) -> Result<EventOrOrderReader> {
        let has_orders = format.event_format == EventFormat::Auto && maps_orders(&format.map);
        columns::check_map(&format.map, if has_orders { &ORDER_FIELDS } else { &columns::EVENT_FIELDS })?;
        let mapper = format.mapper();
        let personal_data = PersonalDataFilter::new(AttributeTypes::new(), mapper.warnings.clone());
        let orders = OrderMessageReader::new(mapper.clone());
        Ok(EventOrOrderReader { format, mapper, personal_data, orders, settings: OrderSettings::default() })
    }

    fn read_object(&self, object: JsonObject, message: &StreamMessage<'_>) -> Vec<Result<Event, RejectReason>> {
        let is_snapshot = is_snapshot(&object);
        let mut events = self.mapper.read_events(object);
        // Each snapshot has a later time, which must not make its rows seem newer than an erasure.
        for mapped in events.iter_mut().flatten().filter(|mapped| is_snapshot && mapped.event.timestamp_ms.is_none()) {
            mapped.event.context.insert(UNDATED_KEY.to_owned(), "1".to_owned());
        }
        events.into_iter().map(|mapped| self.complete_event(mapped?, message)).collect()
    }

    /// Fills in what an event of a message lacks, and validates it.
    fn complete_event(&self, mapped: MappedEvent, message: &StreamMessage<'_>) -> Result<Event, RejectReason> {
        let MappedEvent { mut event, is_rating, element } = mapped;
        let defaults = &self.format.defaults;
        let warnings = &self.mapper.warnings;
        if event.event_id.is_empty() {
            event.event_id = derive_event_id(message, element.unwrap_or(0));
        }
        if event.r#type.is_empty() && defaults.event_type.is_empty() && !is_rating {
            warnings.record(format!("the event has no type, so it is of type {INTERACTION}, a like; see --type"));
        }
        if event.timestamp_ms.is_none() && defaults.timestamp_ms.is_none() {
            warnings.record("the event has no timestamp, so it gets that of its record");
        }
        // The clock is no fallback: a replay would get a later time, and so bring back the events of an erased user.
        let Some(timestamp_ms) = event.timestamp_ms.or(defaults.timestamp_ms).or(message.timestamp_ms) else {
            return Err(RejectReason::for_field("timestamp", "neither the event nor its record has a timestamp"));
        };
        defaults.complete_event(&mut event, is_rating, timestamp_ms, warnings).map(|()| event)
    }
}

impl StreamReader for EventOrOrderReader {
    type Record = EventOrOrder;

    fn read(&mut self, message: &StreamMessage<'_>, now_ms: i64) -> Vec<Result<EventOrOrder, RejectReason>> {
        let format = &mut self.format;
        format.defaults.now_ms = now_ms;
        let object = match format.parse(message.value) {
            Ok(object) => object,
            Err(reason) => return vec![Err(reason)],
        };
        if format.event_format == EventFormat::Auto {
            // The clock is a safe fallback here, because an erasure covers every order line without a time.
            match self.orders.read(&object, message.timestamp_ms.unwrap_or(now_ms), &format.defaults, &self.settings) {
                Ok(Some(orders)) => {
                    return orders.into_iter().map(|read| Ok(EventOrOrder::Order(read?.into()))).collect();
                }
                Ok(None) => {}
                Err(error) => return vec![Err(RejectReason::for_line(error.to_string()))],
            }
        }
        self.read_object(object, message).into_iter().map(|event| event.map(EventOrOrder::Event)).collect()
    }

    /// A later event with the same id replaces the value of an earlier one.
    fn ordering_key(record: &EventOrOrder) -> &str {
        match record {
            EventOrOrder::Event(event) => &event.event_id,
            EventOrOrder::Order(order) => order.ordering_key().unwrap_or_default(),
        }
    }

    fn set_attribute_schema(&mut self, attributes: AttributeSchema) {
        self.personal_data.declared = attributes.users;
    }

    fn set_order_settings(&mut self, settings: OrderSettings) {
        self.settings = settings;
    }

    fn take_held_order(&mut self) -> bool {
        std::mem::take(&mut self.orders.has_held_order)
    }

    fn personal_data_filter(&mut self) -> &mut PersonalDataFilter {
        &mut self.personal_data
    }

    fn warnings(&self) -> ImportWarnings {
        self.mapper.warnings.clone()
    }
}

/// Derives the id of the event at `index` of a message.
///
/// The place in the stream tells two equal messages apart. The time and the content tell a message from the one that
/// had its place before the topic was created anew. 64 bits suffice, because ids need only be unique per user. Changing
/// what is hashed would make a replay add duplicates.
fn derive_event_id(message: &StreamMessage<'_>, index: usize) -> String {
    let mut hasher = blake3::Hasher::new();
    hash_field(&mut hasher, message.topic.as_bytes());
    hasher.update(&message.partition.to_le_bytes());
    hasher.update(&message.offset.to_le_bytes());
    hasher.update(&message.timestamp_ms.unwrap_or(-1).to_le_bytes());
    hasher.update(&(index as u64).to_le_bytes());
    hasher.update(message.value);
    hasher.finalize().to_hex()[..16].to_owned()
}

/// Reads updates of items or users from messages.
pub struct EntityStreamReader<T> {
    format: StreamFormat,
    mapper: ObjectMapper,
    attribute_types: AttributeTypes,
    personal_data: PersonalDataFilter,
    /// The attributes of the stored items, without those that only the schema has.
    collection: CollectionAttributes,
    builder: EntityBuilder<T>,
    /// The key of the latest message that had a value, and the id in that value.
    latest_key: Option<(Vec<u8>, String)>,
}

impl<T: ReadableEntity> EntityStreamReader<T> {
    /// # Errors
    /// The format's `map` names a field that these records do not have.
    pub fn new(format: StreamFormat) -> Result<Self> {
        columns::check_map(&format.map, T::FIELDS)?;
        let mapper = format.mapper();
        Ok(EntityStreamReader {
            personal_data: PersonalDataFilter::new(AttributeTypes::new(), mapper.warnings.clone()),
            builder: mapper.entity_builder(CollectionAttributes::default()),
            mapper,
            format,
            attribute_types: AttributeTypes::new(),
            collection: CollectionAttributes::default(),
            latest_key: None,
        })
    }

    fn renew_builder(&mut self) {
        self.builder = self.mapper.entity_builder(self.collection.clone().with_declared(&self.attribute_types));
    }

    /// Reads a key as a deleted row. Kafka Connect writes the columns of the primary key, and others the id alone.
    fn read_key(&mut self, key: &[u8]) -> Result<EntityUpdate<T>, RejectReason> {
        let mut mapper = self.mapper.clone();
        let mut row = self.format.parse(key).or_else(|reason| {
            let text = str::from_utf8(key).ok().filter(|text| !text.contains(char::is_control)).ok_or(reason)?;
            mapper.map.clear();
            let id = serde_json::from_str::<String>(text).unwrap_or_else(|_| text.to_owned());
            Ok::<_, RejectReason>(JsonObject::from_iter([(T::FIELDS[0].0.to_owned(), id.into())]))
        })?;
        if let Some(serde_json::Value::Object(payload)) = row.remove("payload") {
            row = payload;
        }
        row.insert(DELETED_KEY.to_owned(), "true".into());
        let update = T::build(mapper.read_values::<T>(row, None)?, &mut self.builder)?;
        self.builder.check(update)
    }

    fn read_update(&mut self, value: &[u8]) -> Result<EntityUpdate<T>, RejectReason> {
        let values = self.mapper.read_values::<T>(self.format.parse(value)?, Some(self.builder.collection()))?;
        let update = T::build(values, &mut self.builder)?;
        let mut update = self.builder.check(update)?;

        // A converter that had learned from earlier messages would read this one differently after a restart.
        let mut converter = AttributeConverter::with_formats(
            self.attribute_types.clone(),
            AttributeFormats::default(),
            self.mapper.timestamp_parser.clone(),
            self.mapper.warnings.clone(),
        );
        converter.convert_and_check(&mut update).map(|()| update)
    }
}

impl<T: ReadableEntity + Sync> StreamReader for EntityStreamReader<T> {
    type Record = EntityUpdate<T>;

    fn read(&mut self, message: &StreamMessage<'_>, _now_ms: i64) -> Vec<Result<EntityUpdate<T>, RejectReason>> {
        vec![self.read_update(message.value)]
    }

    fn note_key(&mut self, key: &[u8], update: &EntityUpdate<T>) {
        self.latest_key = Some((key.to_vec(), update.record.id().to_owned()));
    }

    fn read_tombstone(&mut self, key: &[u8]) -> Option<EntityUpdate<T>> {
        // A table's primary key need not be the item's id, and would then hide another item.
        let has_other_keys = self.latest_key.clone().is_some_and(|(latest_key, id)| {
            !self.read_key(&latest_key).is_ok_and(|deletion| deletion.record.id() == id)
        });
        let problem = match self.read_key(key) {
            Ok(deletion) if !has_other_keys => return Some(deletion),
            Ok(_) => "the keys are not the ids; in Debezium, set delete.tombstone.handling.mode=rewrite".to_owned(),
            Err(reason) => reason.message,
        };
        self.mapper.warnings.record(format!("a tombstone is skipped: {problem}"));
        None
    }

    fn ordering_key(update: &EntityUpdate<T>) -> &str {
        update.record.id()
    }

    fn set_attribute_schema(&mut self, attributes: AttributeSchema) {
        self.personal_data.declared = attributes.users.clone();
        let types = T::attribute_types(attributes);
        if types != self.attribute_types {
            self.attribute_types = types;
            self.renew_builder();
        }
    }

    fn set_collection(&mut self, collection: CollectionAttributes) {
        self.collection = collection;
        self.renew_builder();
    }

    fn personal_data_filter(&mut self) -> &mut PersonalDataFilter {
        &mut self.personal_data
    }

    fn warnings(&self) -> ImportWarnings {
        self.mapper.warnings.clone()
    }
}

impl StreamFormat {
    fn mapper(&self) -> ObjectMapper {
        ObjectMapper {
            map: self.map.clone(),
            timestamp_parser: self.defaults.timestamp_parser.clone(),
            event_format: self.event_format,
            ..ObjectMapper::default()
        }
    }

    /// Parses the value of a message.
    fn parse(&self, value: &[u8]) -> Result<JsonObject, RejectReason> {
        if value.len() > MAX_LINE_BYTES {
            return Err(RejectReason::for_line(format!("the value is longer than {MAX_LINE_BYTES} bytes")));
        }
        if value.trim_ascii().is_empty() {
            return Err(RejectReason::for_line("the value is empty"));
        }
        let bytes = strip_schema_header(value)?;
        let (text, encoding, has_errors) = self.encoding.unwrap_or(encoding_rs::UTF_8).decode(bytes);
        if has_errors {
            return Err(RejectReason::for_line(format!("the value is not JSON: it is not {} text", encoding.name())));
        }
        json::parse_object(text.as_bytes())
    }
}

/// Removes the header that the serializers of a schema registry put before the JSON, if there is one.
fn strip_schema_header(value: &[u8]) -> Result<&[u8], RejectReason> {
    match value.split_at_checked(SCHEMA_HEADER_BYTES) {
        Some(([0, ..], body)) if body.trim_ascii_start().starts_with(b"{") => Ok(body),
        Some(([0, ..], _)) => Err(RejectReason::for_line(
            "the value has the header of a schema registry but is not JSON; Avro and Protobuf are not supported",
        )),
        _ => Ok(value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{event_defaults, owned_pairs};
    use docent_types::schema::attribute::AttributeType;

    const VIEW: &[u8] = br#"{"user_id":"u","item_id":"i","type":"view"}"#;

    fn format(map: &[(&str, &str)]) -> StreamFormat {
        let defaults = EventDefaults { timestamp_ms: None, ..event_defaults() };
        StreamFormat { map: owned_pairs(map), event_format: EventFormat::Auto, encoding: None, defaults }
    }

    fn message(value: &[u8]) -> StreamMessage<'_> {
        StreamMessage { topic: "clicks", partition: 1, offset: 2, timestamp_ms: Some(3_000), value }
    }

    fn read_event(message: StreamMessage<'_>) -> Result<Event, RejectReason> {
        let record = EventOrOrderReader::new(format(&[])).unwrap().read(&message, 1_700_000_000_000).remove(0)?;
        Ok(into_event(record))
    }

    fn into_event(record: EventOrOrder) -> Event {
        let EventOrOrder::Event(event) = record else { panic!("{record:?} is no event") };
        event
    }

    #[test]
    fn a_tombstone_hides_the_item_of_its_key_unless_the_keys_are_something_else() {
        let mut reader = EntityStreamReader::<docent_proto::v1::Item>::new(format(&[])).unwrap();
        let with_schema = r#"{"schema":{"type":"struct"},"payload":{"id":7}}"#;
        for key in ["7", r#""7""#, r#"{"id":7}"#, with_schema] {
            let item = reader.read_tombstone(key.as_bytes()).unwrap().record;
            assert_eq!((item.item_id.as_str(), item.expires_ms), ("7", Some(0)), "{key}");
        }
        let update = reader.read(&message(br#"{"id":8,"item_id":"mug"}"#), 0).remove(0).unwrap();
        reader.note_key(br#"{"id":8}"#, &update);
        assert!(reader.read_tombstone(br#"{"id":8}"#).is_none());
        let mut users = EntityStreamReader::<docent_proto::v1::User>::new(format(&[])).unwrap();
        assert!(users.read_tombstone(b"ann").is_none());
    }

    #[test]
    fn a_changed_order_line_is_a_partial_order_whose_status_means_what_the_schema_says() {
        let mut reader = EventOrOrderReader::new(format(&[("order_id", "number")])).unwrap();
        let line = message(br#"{"number":"7","user_id":"u","sku":"a","quantity":2,"price":5,"status":"Zurueck"}"#);
        assert!(reader.read(&line, 9_000).is_empty() && reader.take_held_order());
        let statuses = [("Zurueck".to_owned(), docent_types::schema::orders::StatusMeaning::Returned)].into();
        reader.set_order_settings(OrderSettings { statuses, ..OrderSettings::default() });
        let Ok(EventOrOrder::Order(order)) = reader.read(&line, 9_000).remove(0) else { panic!("expected an order") };
        assert_eq!((order.extent.as_str(), order.lines[0].paid), ("partial", Some(10.0)));
        assert!([&order.status, &order.lines[0].status].contains(&&"returned".to_owned()));
    }

    #[test]
    fn a_line_takes_the_discount_of_its_order_only_if_it_is_known_to_be_alone() {
        let paid = |reader: &mut EventOrOrderReader, keys: &str| {
            let line = format!(r#"{{"number":"7","user_id":"u","sku":"a","quantity":2,"price":50,{keys}}}"#);
            let records = reader.read(&message(line.as_bytes()), 9_000);
            assert_eq!(reader.take_held_order(), records.is_empty());
            let Ok(EventOrOrder::Order(order)) = records.first()? else { panic!("expected an order") };
            order.lines[0].paid
        };
        let reader = &mut EventOrOrderReader::new(format(&[("order_id", "number")])).unwrap();
        assert_eq!(paid(reader, r#""order_discount":0"#), Some(100.0));
        assert_eq!(paid(reader, r#""line_discount":30"#), Some(70.0));
        assert_eq!(paid(reader, r#""order_discount":30,"order_total":70"#), Some(70.0));
        assert_eq!(paid(reader, r#""order_discount":30,"order_total":270"#), None);
        assert_eq!(paid(reader, r#""order_discount":30"#), None);

        let amounts = [("order_discount".to_owned(), docent_types::schema::orders::AmountMeaning::LineDiscount)].into();
        reader.set_order_settings(OrderSettings { amounts, ..OrderSettings::default() });
        assert_eq!(paid(reader, r#""order_discount":30"#), Some(70.0));
    }

    #[test]
    fn each_element_of_a_list_is_an_event_with_an_id_of_its_own() {
        let mut reader = EventOrOrderReader::new(format(&[("item_id", "items.sku")])).unwrap();
        let order = message(br#"{"user_id":"u","items":[{"sku":"a"},{"sku":"a"}]}"#);
        let [first, second] = <[_; 2]>::try_from(reader.read(&order, 1_700_000_000_000)).unwrap();
        assert_ne!(into_event(first.unwrap()).event_id, into_event(second.unwrap()).event_id);
    }

    #[test]
    fn a_derived_id_is_the_same_in_a_replay_and_differs_for_any_other_message() {
        let id = read_event(message(VIEW)).unwrap().event_id;
        assert_eq!(read_event(message(VIEW)).unwrap().event_id, id);
        let others = [
            StreamMessage { topic: "views", ..message(VIEW) },
            StreamMessage { partition: 2, ..message(VIEW) },
            StreamMessage { offset: 3, ..message(VIEW) },
            // The same place in a topic that was created anew.
            StreamMessage { timestamp_ms: Some(4_000), ..message(VIEW) },
            message(br#"{"user_id":"u","item_id":"j","type":"view"}"#),
        ];
        for other in others {
            assert_ne!(read_event(other).unwrap().event_id, id, "{other:?}");
        }
    }

    #[test]
    fn an_event_keeps_its_own_id_and_time() {
        let event = read_event(message(br#"{"eventId":"e1","user":"u","sku":"i","ts":1600000000}"#)).unwrap();
        assert_eq!(event.event_id, "e1");
        assert_eq!(event.timestamp_ms, Some(1_600_000_000_000));
    }

    #[test]
    fn an_event_without_a_time_takes_that_of_its_message_and_never_the_clock() {
        assert_eq!(read_event(message(VIEW)).unwrap().timestamp_ms, Some(3_000));
        let reason = read_event(StreamMessage { timestamp_ms: None, ..message(VIEW) }).unwrap_err();
        assert_eq!(reason.field.as_deref(), Some("timestamp"));
    }

    #[test]
    fn the_limit_on_future_timestamps_follows_the_clock() {
        let mut reader = EventOrOrderReader::new(format(&[])).unwrap();
        let late = StreamMessage { timestamp_ms: Some(3_000_000_000_000), ..message(VIEW) };
        assert!(reader.read(&late, 2_000_000_000_000)[0].is_err());
        assert!(reader.read(&late, 3_000_000_000_000)[0].is_ok());
    }

    #[test]
    fn json_may_follow_a_schema_header_or_a_byte_order_mark() {
        for prefix in [&b"\0\0\0\x01\x7b"[..], b"\xef\xbb\xbf"] {
            assert_eq!(read_event(message(&[prefix, VIEW].concat())).unwrap().item_id, "i");
        }
    }

    #[test]
    fn the_rejection_of_a_value_that_is_not_a_json_object_says_what_it_is() {
        let huge = vec![b' '; MAX_LINE_BYTES + 1];
        let cases: [(&[u8], &str); 7] = [
            (b"", "is empty"),
            (&huge, "is longer than"),
            (b"\0\0\0\0\x01\x02u\x02i", "Avro"),
            (b"\x81\x82", "not UTF-8"),
            (b"\0", "malformed JSON"),
            (b"u,i", "malformed JSON"),
            (b"[]", "must be a JSON object"),
        ];
        for (value, expected) in cases {
            let reason = read_event(message(value)).unwrap_err();
            assert!(reason.message.contains(expected), "{reason}");
        }
    }

    #[test]
    fn the_change_record_of_a_deleted_row_hides_its_item() {
        let mut reader =
            EntityStreamReader::<docent_proto::v1::Item>::new(format(&[("item_id", "after.code")])).unwrap();
        let deletion = message(br#"{"before":{"code":"lamp"},"after":null,"op":"d"}"#);
        let item = reader.read(&deletion, 0).remove(0).unwrap().record;
        assert_eq!((item.item_id.as_str(), item.expires_ms), ("lamp", Some(0)));
    }

    #[test]
    fn an_item_is_read_the_same_whatever_came_before_it() {
        let mut reader =
            EntityStreamReader::<docent_proto::v1::Item>::new(format(&[("item_id", "product.code")])).unwrap();
        let items = [("sale".to_owned(), AttributeType::Flag)].into();
        reader.set_attribute_schema(AttributeSchema { items, ..AttributeSchema::default() });
        let lamp = message(br#"{"product":{"code":"lamp"},"price":"2.50 EUR","sale":"yes"}"#);
        reader.read(&message(br#"{"product":{"code":"desk"},"price":"on request"}"#), 0).remove(0).unwrap();
        let item = reader.read(&lamp, 0).remove(0).unwrap().record;
        assert_eq!(item.item_id, "lamp");
        assert_eq!(item.attributes["price"], "2.50");
        assert_eq!(item.attributes["sale"], "true");
        let reason = reader.read(&message(br#"{"product":{"code":"pen"},"sale":"soon"}"#), 0).remove(0).unwrap_err();
        assert!(reason.to_string().contains("sale"), "{reason}");
    }
}
