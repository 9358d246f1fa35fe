//! Follows dotted paths through the lists inside a JSON record, so that each element becomes one event.
//!
//! In `{"user": "ada", "items": [{"id": "a"}, {"id": "b"}]}` the path `items.id` has one value for each element, and
//! `items.0.id` has only the first. Paths that do not lead through the list give all elements the same value. A list
//! may be inside the elements of another list, but two lists of objects side by side cannot be combined.
//!
//! A path that ends in a list beside that of the elements, as `times` does in `{"skus": ["a", "b"], "times": [1, 2]}`,
//! gives each element the value at its own index.

use crate::json::JsonObject;
use crate::row::RejectReason;
use serde_json::Value;

/// The maximum number of events that one record becomes. They are all in memory at once.
pub const MAX_LIST_ELEMENTS: usize = 5_000;
/// The limit on the values of all events of one record. Without it, a long value outside the list would be multiplied.
pub(crate) const MAX_EXPANDED_BYTES: usize = 2 << 20;
/// What each value counts towards [`MAX_EXPANDED_BYTES`], in addition to its text.
const VALUE_OVERHEAD_BYTES: usize = 32;

/// A field of an event, and the value that its path has led to.
pub(crate) type FieldValue<'a> = (&'a str, &'a Value);

/// The values that make up the event of one element.
#[derive(Debug)]
pub(crate) struct ListElement<'a> {
    /// The element of the innermost list, or `None` if no path leads through a list.
    pub(crate) value: Option<&'a Value>,
    /// The values from outside that list, which the element shares with its siblings.
    pub(crate) shared_fields: Vec<FieldValue<'a>>,
    /// The values from inside the element.
    pub(crate) own_fields: Vec<FieldValue<'a>>,
}

impl ListElement<'_> {
    /// Copies the shared and the own values into one object, by field name.
    pub(crate) fn to_fields(&self) -> JsonObject {
        let fields = self.shared_fields.iter().chain(&self.own_fields);
        fields.map(|(field, value)| ((*field).to_owned(), (*value).clone())).collect()
    }
}

/// Where a path has led.
#[derive(Clone, Copy)]
enum PathEnd<'a> {
    Missing,
    Value(&'a Value),
    /// The path continues with `rest` in each of the elements.
    List {
        elements: &'a [Value],
        rest: &'a str,
    },
}

fn follow_in_object<'a>(object: &'a JsonObject, path: &'a str) -> PathEnd<'a> {
    // A key may itself contain dots.
    if let Some(value) = object.get(path) {
        return PathEnd::Value(value);
    }
    let Some((key, rest)) = path.split_once('.') else { return PathEnd::Missing };
    object.get(key).map_or(PathEnd::Missing, |value| follow(value, rest))
}

fn follow<'a>(value: &'a Value, path: &'a str) -> PathEnd<'a> {
    if path.is_empty() {
        return PathEnd::Value(value);
    }
    match value {
        Value::Object(object) => follow_in_object(object, path),
        Value::Array(elements) => match split_index(path) {
            Some((index, rest)) => elements.get(index).map_or(PathEnd::Missing, |element| follow(element, rest)),
            None => PathEnd::List { elements, rest: path },
        },
        _ => PathEnd::Missing,
    }
}

/// Splits a path that starts with the index of an element, such as `0.item_id`.
fn split_index(path: &str) -> Option<(usize, &str)> {
    let (first, rest) = path.split_once('.').unwrap_or((path, ""));
    Some((first.parse().ok()?, rest))
}

/// Treats a list of plain item ids, as in `{"skus": ["a", "b"]}`, like a list of objects that have one id each.
fn spread_item_ids<'a>(field: &str, end: PathEnd<'a>) -> PathEnd<'a> {
    match end {
        PathEnd::Value(Value::Array(elements)) if field == "item_id" => PathEnd::List { elements, rest: "" },
        other => other,
    }
}

/// Returns the value at a path that does not lead through a whole list.
pub(crate) fn get<'a>(object: &'a JsonObject, path: &'a str) -> Option<&'a Value> {
    match follow_in_object(object, path) {
        PathEnd::Value(value) => Some(value),
        PathEnd::Missing | PathEnd::List { .. } => None,
    }
}

/// Removes and returns the value that [`get`] finds. An element of a list is replaced by null, so that the others keep
/// their indexes.
pub(crate) fn take(object: &mut JsonObject, path: &str) -> Option<Value> {
    if let Some(value) = object.remove(path) {
        return Some(value);
    }
    let (key, rest) = path.split_once('.')?;
    take_from_value(object.get_mut(key)?, rest)
}

fn take_from_value(value: &mut Value, path: &str) -> Option<Value> {
    match value {
        Value::Object(object) => take(object, path),
        Value::Array(elements) => {
            let (index, rest) = split_index(path)?;
            let element = elements.get_mut(index)?;
            if rest.is_empty() { Some(element.take()) } else { take_from_value(element, rest) }
        }
        _ => None,
    }
}

/// Returns true if `path` is `key` or leads into its value.
pub(crate) fn starts_with_key(path: &str, key: &str) -> bool {
    path.strip_prefix(key).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// Returns true if any path of the `(field, path)` pairs in `map` leads through a list of `record`.
pub(crate) fn leads_through_list(record: &JsonObject, map: &[(String, String)]) -> bool {
    let mut ends = map.iter().map(|(field, path)| spread_item_ids(field, follow_in_object(record, path)));
    ends.any(|end| matches!(end, PathEnd::List { .. }))
}

/// Follows the `(field, path)` pairs of `map`, and returns the values for each element in the order of the record. An
/// empty list has no elements. If no path leads through a list, the record itself is the only element.
///
/// # Errors
/// The paths lead through two lists side by side, or the result would be too large.
pub(crate) fn expand<'a>(
    record: &'a JsonObject,
    map: &'a [(String, String)],
) -> Result<Vec<ListElement<'a>>, RejectReason> {
    let ends = map.iter().map(|(field, path)| (field.as_str(), follow_in_object(record, path))).collect();
    let mut expansion = Expansion { elements: Vec::new(), bytes: 0 };
    expansion.visit(None, Vec::new(), ends)?;
    Ok(expansion.elements)
}

/// The elements that have been found so far.
struct Expansion<'a> {
    elements: Vec<ListElement<'a>>,
    /// The size of their values, in which a shared value counts once for each element.
    bytes: usize,
}

impl<'a> Expansion<'a> {
    /// Adds `value` as an element if all paths end in it, and otherwise visits the list through which they continue.
    fn visit(
        &mut self,
        value: Option<&'a Value>,
        mut shared_fields: Vec<FieldValue<'a>>,
        ends: Vec<(&'a str, PathEnd<'a>)>,
    ) -> Result<(), RejectReason> {
        let mut own_fields = Vec::new();
        let mut list: Option<&[Value]> = None;
        let mut remaining_paths = Vec::new();
        for (field, end) in ends {
            match spread_item_ids(field, end) {
                PathEnd::Missing => {}
                PathEnd::Value(value) => own_fields.push((field, value)),
                PathEnd::List { elements, rest } => {
                    if list.is_some_and(|other| !std::ptr::eq(other, elements)) {
                        let message = "its key leads through another list than that of an earlier field; choose one \
                                       element of either list by its index, as in tags.0.name";
                        return Err(RejectReason::for_field(field, message));
                    }
                    list = Some(elements);
                    remaining_paths.push((field, rest));
                }
            }
        }
        let Some(elements) = list else { return self.push(ListElement { value, shared_fields, own_fields }) };

        let mut parallel_lists = Vec::new();
        for (field, value) in own_fields {
            match value {
                Value::Array(values) if values.len() == elements.len() => parallel_lists.push((field, values)),
                Value::Array(values) => {
                    let message = format!(
                        "its list has length {}, but that of the items has length {}",
                        values.len(),
                        elements.len()
                    );
                    return Err(RejectReason::for_field(field, message));
                }
                _ => shared_fields.push((field, value)),
            }
        }
        for (index, element) in elements.iter().enumerate() {
            let inner_ends = remaining_paths.iter().map(|(field, rest)| (*field, follow(element, rest)));
            let parallel_ends = parallel_lists.iter().map(|&(field, values)| (field, PathEnd::Value(&values[index])));
            let ends = inner_ends.chain(parallel_ends).collect();
            self.visit(Some(element), shared_fields.clone(), ends)?;
        }
        Ok(())
    }

    fn push(&mut self, element: ListElement<'a>) -> Result<(), RejectReason> {
        if self.elements.len() == MAX_LIST_ELEMENTS {
            let message = format!("the list has more than {MAX_LIST_ELEMENTS} elements; split the record");
            return Err(RejectReason::for_line(message));
        }
        let fields = element.shared_fields.iter().chain(&element.own_fields);
        self.bytes += fields.map(|(_, value)| value_bytes(value)).sum::<usize>();
        if self.bytes > MAX_EXPANDED_BYTES {
            let message = format!("the events of the list have more than {MAX_EXPANDED_BYTES} bytes; split the record");
            return Err(RejectReason::for_line(message));
        }
        self.elements.push(element);
        Ok(())
    }
}

fn value_bytes(value: &Value) -> usize {
    let content_bytes = match value {
        Value::String(text) => text.len(),
        Value::Array(elements) => elements.iter().map(value_bytes).sum(),
        Value::Object(object) => object.iter().map(|(key, value)| key.len() + value_bytes(value)).sum(),
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
    };
    VALUE_OVERHEAD_BYTES + content_bytes
}

/// Returns the id of the event for element `index`, counted from 0, of the record that has the id `record_id`.
///
/// The result has at most 64 bytes. Changing it would make a repeated import add duplicates.
pub fn element_event_id(record_id: &str, index: usize) -> String {
    let id = format!("{record_id}#{index}");
    if id.len() <= 64 {
        return id;
    }
    blake3::hash(id.as_bytes()).to_hex()[..32].to_owned()
}

#[cfg(test)]
mod tests {
    use crate::events::JsonlEventSource;
    use crate::row::{ImportSource, SourceRow};
    use crate::test_support::{event_defaults, owned_pairs, read_rows, rejection, temp_input};
    use docent_proto::v1::Event;
    use serde_json::{Value, json};
    use std::collections::{BTreeMap, BTreeSet};

    fn read(record: &Value, map: &[(&str, &str)]) -> (Vec<SourceRow<Event>>, BTreeMap<String, u64>) {
        let (_dir, input) = temp_input(record.to_string());
        let mut source = JsonlEventSource::open(input, &owned_pairs(map), event_defaults()).unwrap();
        (read_rows(&mut source), source.warnings().counts())
    }

    fn events(record: &Value, map: &[(&str, &str)]) -> Vec<Event> {
        read(record, map).0.into_iter().map(|row| row.record.unwrap()).collect()
    }

    fn item_ids(record: &Value, path: &str) -> Vec<String> {
        events(record, &[("item_id", path)]).into_iter().map(|event| event.item_id).collect()
    }

    fn event_ids(record: &Value, map: &[(&str, &str)]) -> Vec<String> {
        events(record, map).into_iter().map(|event| event.event_id).collect()
    }

    #[test]
    fn several_keys_through_one_list_are_read_from_the_same_element() {
        let record = json!({"session": 7, "context": {"shop": "de"}, "events": [
            {"aid": 11, "ts": 1_796_112_005_000_i64, "type": "click", "page": 1},
            {"aid": 12, "ts": 1_796_112_006_000_i64, "type": "cart"},
        ]});
        let map =
            [("user_id", "session"), ("item_id", "events.aid"), ("type", "events.type"), ("timestamp", "events.ts")];
        let [first, second] = <[Event; 2]>::try_from(events(&record, &map)).unwrap();
        assert_eq!([&first.user_id, &first.item_id, &first.r#type], ["7", "11", "click"]);
        assert_eq!([&second.user_id, &second.item_id, &second.r#type], ["7", "12", "cart"]);
        assert_eq!(second.timestamp_ms, Some(1_796_112_006_000));
        assert_eq!(second.context["shop"], "de");
        assert_eq!(second.session_id, "", "a key that is mapped must not also be taken as a synonym");
        let warnings: Vec<String> = read(&record, &map).1.into_keys().collect();
        assert_eq!(warnings, ["the field page of the list's elements is not used"]);
    }

    #[test]
    fn a_path_may_have_an_index_cross_nested_lists_or_end_in_a_list_of_ids() {
        let record = json!({"user": "u", "skus": ["x", 5], "shop": {"orders": [
            {"lines": [{"sku": "a"}, {"sku": "b"}]}, {"lines": []}, {"lines": [{"sku": "c"}]},
        ]}});
        assert_eq!(item_ids(&record, "shop.orders.lines.sku"), ["a", "b", "c"]);
        assert_eq!(item_ids(&record, "shop.orders.0.lines.sku"), ["a", "b"]);
        assert_eq!(item_ids(&record, "shop.orders.0.lines.1.sku"), ["b"]);
        assert_eq!(item_ids(&record, "skus"), ["x", "5"]);
        assert_eq!(item_ids(&record, "skus.0"), ["x"]);
    }

    #[test]
    fn parallel_lists_give_each_event_the_values_at_its_index() {
        let times: Vec<i64> = (0..3_000).map(|index| 1_700_000_000_000 + index).collect();
        let record = json!({"user": "u", "item_id": (0..3_000).collect::<Vec<_>>(), "time": times});
        for map in [&[][..], &[("item_id", "item_id"), ("timestamp", "time")]] {
            let events = events(&record, map);
            assert_eq!(events.iter().filter_map(|event| event.timestamp_ms).collect::<Vec<_>>(), times);
            assert_eq!(events[2_999].item_id, "2999");
        }
        let (rows, _) = read(&json!({"user": "u", "item_id": [1, 2], "time": [5]}), &[]);
        assert_eq!(rejection(&rows[0]), "timestamp: its list has length 1, but that of the items has length 2");
    }

    #[test]
    fn equal_elements_get_distinct_ids_whether_or_not_the_record_has_one() {
        let map = [("item_id", "items.id")];
        for record_id in [Value::Null, json!("order-1"), json!("x".repeat(64))] {
            let record = json!({"event_id": record_id, "user": "u", "items": [{"id": "a"}, {"id": "a"}, {"id": "b"}]});
            let ids = event_ids(&record, &map);
            assert_eq!(ids.iter().collect::<BTreeSet<_>>().len(), 3, "{ids:?}");
            assert_eq!(ids, event_ids(&record, &map));
        }
    }

    #[test]
    fn an_element_keeps_its_id_when_its_list_changes() {
        let before = json!({"user": "u", "items": [{"id": "a", "n": "e1"}, {"id": "b", "n": "e2"}]});
        let after = json!({"user": "u", "items": [{"id": "b", "n": "e2"}, {"id": "c", "n": "e3"}]});
        let map = [("item_id", "items.id")];
        assert_eq!(event_ids(&before, &map)[1], event_ids(&after, &map)[0]);
        assert_eq!(event_ids(&after, &[("item_id", "items.id"), ("event_id", "items.n")]), ["e2", "e3"]);
    }

    #[test]
    fn unset_ids_and_empty_lists_are_counted_and_a_bad_element_affects_no_other() {
        let map = [("item_id", "items.id")];
        let (rows, warnings) = read(&json!({"user": "u", "items": [{"id": "(not set)"}, {}, {"id": "a"}]}), &map);
        assert_eq!(rows.len(), 2);
        assert_eq!(rejection(&rows[0]), "item_id: item_id is missing (element 1 of the list, counted from 0)");
        assert_eq!(rows[1].record.as_ref().unwrap().item_id, "a");
        assert_eq!(warnings["an item whose id is (not set) is left out"], 1);

        let (rows, warnings) = read(&json!({"user": "u", "items": []}), &map);
        assert!(rows.is_empty());
        assert_eq!(warnings["the list is empty, so the line has no event"], 1);
    }

    #[test]
    fn a_record_that_cannot_be_expanded_is_rejected_as_a_whole() {
        let long_text = "x".repeat(2_000);
        let cases = [
            (json!({"user": "u", "a": vec![json!({"id": 1}); 5_001]}), "more than 5000 elements"),
            (json!({"user": "u", "context": {"k": long_text}, "a": vec![json!({"id": 1}); 1_200]}), "bytes"),
            (json!({"user": "u", "a": [{"id": 1}], "b": [{"type": "view"}]}), "another list"),
        ];
        for (record, message) in cases {
            let (rows, _) = read(&record, &[("item_id", "a.id"), ("type", "b.type")]);
            assert_eq!(rows.len(), 1);
            assert!(rejection(&rows[0]).contains(message), "{rows:?}");
        }
    }

    #[test]
    fn a_missing_item_id_points_to_the_list_that_may_hold_it() {
        let (rows, _) = read(&json!({"user": "u", "products": [{"product_id": "a"}]}), &[]);
        assert!(rejection(&rows[0]).contains("--map item_id=products.product_id"), "{rows:?}");
    }
}
