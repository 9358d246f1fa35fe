//! Building blocks for JSON Schemas that state conditions on the fields of an object.
//!
//! The server treats a field that is `null` like one that is left out, so these conditions do too.

use serde_json::{Map, Value, json};

/// The field is given.
pub(crate) fn has(field: &str) -> Value {
    has_matching(field, json!({"not": {"type": "null"}}))
}

/// The field is present and matches `schema`.
pub(crate) fn has_matching(field: &str, schema: Value) -> Value {
    json!({"required": [field], "properties": {field: schema}})
}

/// The field is given and has this value.
pub(crate) fn equals(field: &str, value: impl Into<Value>) -> Value {
    has_matching(field, json!({"const": value.into()}))
}

/// The field is left out or matches `schema`.
pub(crate) fn if_present(field: &str, schema: Value) -> Value {
    json!({"properties": {field: schema}})
}

/// The field is not given, or has this value.
pub(crate) fn lacks_or_equals(field: &str, value: impl Into<Value>) -> Value {
    if_present(field, json!({"enum": [value.into(), null]}))
}

/// None of the fields is given.
pub(crate) fn lacks(fields: &[&str]) -> Value {
    let properties: Map<String, Value> =
        fields.iter().map(|field| ((*field).to_owned(), json!({"type": "null"}))).collect();
    json!({"properties": properties})
}

pub(crate) fn all_of(conditions: impl IntoIterator<Item = Value>) -> Value {
    json!({"allOf": Value::from_iter(conditions)})
}

pub(crate) fn any_of(conditions: impl IntoIterator<Item = Value>) -> Value {
    json!({"anyOf": Value::from_iter(conditions)})
}

/// Returns a part of `schema` whose keywords validators always apply, and generators of types skip: the `then` of an
/// `if` that every value meets.
pub(crate) fn validation_only(schema: &mut Value) -> &mut Value {
    schema["if"] = json!({});
    &mut schema["then"]
}

/// Makes the objects of a schema meet `condition`. Directly in the schema, its `anyOf` would turn one plain generated
/// type into a union of many.
pub(crate) fn require(schema: &mut Value, condition: Value) {
    let part = validation_only(schema);
    assert!(part.is_null(), "a schema takes one condition; combine them with all_of");
    *part = condition;
}
