//! Derives the schemas of the entries of batches in which each entry has a result of its own.
//!
//! An event or a query that breaks a limit does not fail such a batch: the status is 200, and the entry's result has
//! the error. The limits of `Event` and `RecommendRequest` are therefore not conditions on the request. Their entries
//! are described by `BatchEvent` and `BatchRecommendRequest`, which have the same fields and only their types.

use crate::document::SCHEMA_REFERENCE_PREFIX;
use crate::ids;
use serde_json::{Value, json};

/// The lists whose entries have results of their own, as the name of a schema and of its field.
const BATCHES: [(&str, &str); 5] = [
    ("IngestEventsRequest", "events"),
    ("IngestEventsRequest", "impressions"),
    ("IngestOrdersRequest", "orders"),
    ("RecommendBatchRequest", "queries"),
    ("RecommendRowsRequest", "rows"),
];

/// The schemas whose ids are checked while the body is parsed, so that a bad one does fail the whole batch.
const SCHEMAS_WITH_PARSED_IDS: [&str; 2] = ["Pin", "BasketEvent"];

/// Makes the batches in `schemas` refer to entries without limits. `parsed` has the same schemas before any limits
/// were added, which is what parsing a body requires.
pub(crate) fn add_to(schemas: &mut Value, parsed: &Value) {
    schemas["BatchId"] = json!(ids::unlimited_schema());
    for (name, field) in BATCHES {
        let mut entry = schemas[name]["properties"][field]["items"].take();
        remove_limits(&mut entry, name, schemas, parsed);
        schemas[name]["properties"][field]["items"] = entry;
    }
}

/// Redirects the references in `part`, which belongs to the schema `owner`, to schemas without limits.
fn remove_limits(part: &mut Value, owner: &str, schemas: &mut Value, parsed: &Value) {
    if let Some(name) = part["$ref"].as_str().and_then(|reference| reference.strip_prefix(SCHEMA_REFERENCE_PREFIX)) {
        let replacement = match name {
            "Id" | "EventId" if SCHEMAS_WITH_PARSED_IDS.contains(&owner) => name.to_owned(),
            "Id" | "EventId" => "BatchId".to_owned(),
            _ => name_without_limits(name, schemas, parsed),
        };
        part["$ref"] = format!("{SCHEMA_REFERENCE_PREFIX}{replacement}").into();
        return;
    }
    // OpenAPI's `int32` is signed, whereas these fields are parsed as `u32`.
    if part["format"] == "int32" {
        part["format"] = "int64".into();
        part["maximum"] = u32::MAX.into();
    }
    let children: Vec<&mut Value> = match part {
        Value::Object(keywords) => keywords.values_mut().collect(),
        Value::Array(alternatives) => alternatives.iter_mut().collect(),
        _ => Vec::new(),
    };
    for child in children {
        remove_limits(child, owner, schemas, parsed);
    }
}

/// Returns the name of the schema `name` without its limits, and adds that schema if it differs from the original.
fn name_without_limits(name: &str, schemas: &mut Value, parsed: &Value) -> String {
    let mut copy = parsed[name].clone();
    remove_limits(&mut copy, name, schemas, parsed);
    if copy == schemas[name] {
        return name.to_owned();
    }
    copy["description"] = format!(
        "`{name}` in a batch. The same limits apply, but an entry that breaks one gets an error as its result, and \
         the request succeeds."
    )
    .into();
    let copy_name = format!("Batch{name}");
    schemas[&copy_name] = copy;
    copy_name
}
