//! Rewrites the OpenAPI document so that generators of clients derive plain types from it.
//! See `cluster/api/README.md#one-document-serves-generators-too`.
//!
//! No rewrite changes which values are valid. Each chooses, among the ways in which JSON Schema can state a rule, the
//! one that OpenAPI Generator translates well. `make test-generated-clients` checks the result.

use crate::conditions::validation_only;
use crate::document::SCHEMA_REFERENCE_PREFIX;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

/// The schemas whose times are written by [`crate::time::text`], and their counterparts in requests. All other times
/// are written in milliseconds. A generated field has one type, which must be the one that responses have.
const SCHEMAS_WITH_TEXT_TIMES: [&str; 4] = ["Item", "ItemChange", "RuleCondition", "BatchRuleCondition"];

/// Rewrites the named schemas of `document`, and those of its parameters.
pub(crate) fn adapt(document: &mut Value) {
    // Generated Java code would import Swagger's annotation of this name in place of the type.
    rename_schema(document, "Schema", "CollectionSchema");
    let time_forms = document["components"]["schemas"]["Timestamp"]["anyOf"].clone();
    let response_references = find_response_references(document);
    separate_text_times(&mut document["components"]["schemas"]);
    for (name, schema) in entries_mut(&mut document["components"]["schemas"]) {
        visit(schema, simplify_type);
        if response_references.contains(&reference_to(name)) {
            visit(schema, tolerate_new_fields);
        }
    }
    for (_, methods) in entries_mut(&mut document["paths"]) {
        for (_, operation) in entries_mut(methods) {
            for parameter in operation.get_mut("parameters").and_then(Value::as_array_mut).into_iter().flatten() {
                let is_required = parameter["required"] == true;
                let schema = &mut parameter["schema"];
                if schema["anyOf"] == time_forms {
                    refer_to_timestamp(schema);
                }
                visit(schema, simplify_type);
                if is_required {
                    hide_unsigned_maximum(schema);
                }
            }
        }
    }
}

fn entries_mut(object: &mut Value) -> impl Iterator<Item = (&String, &mut Value)> {
    object.as_object_mut().into_iter().flatten()
}

fn remove(schema: &mut Value, keyword: &str) -> Option<Value> {
    schema.as_object_mut()?.remove(keyword)
}

/// Rewrites `schema` and each of its parts from which a generator derives a type. References are not followed.
fn visit(schema: &mut Value, rewrite: fn(&mut Value)) {
    rewrite(schema);
    for (keyword, part) in entries_mut(schema) {
        let children: Vec<&mut Value> = match (keyword.as_str(), part) {
            ("properties", Value::Object(fields)) => fields.values_mut().collect(),
            ("oneOf" | "anyOf", Value::Array(alternatives)) => alternatives.iter_mut().collect(),
            ("items" | "additionalProperties", child) => vec![child],
            _ => continue,
        };
        for child in children {
            visit(child, rewrite);
        }
    }
}

/// Returns the references to everything that a response can contain, at any depth.
fn find_response_references(document: &Value) -> BTreeSet<String> {
    let paths = document["paths"].as_object().into_iter().flat_map(Map::values);
    let operations = paths.filter_map(Value::as_object).flat_map(Map::values);
    let mut pending: Vec<&Value> = operations.map(|operation| &operation["responses"]).collect();
    let mut references = BTreeSet::new();
    while let Some(part) = pending.pop() {
        if let Some(reference) = part["$ref"].as_str()
            && references.insert(reference.to_owned())
        {
            pending.extend(document.pointer(reference.trim_start_matches('#')));
        }
        match part {
            Value::Object(keywords) => pending.extend(keywords.values()),
            Value::Array(entries) => pending.extend(entries),
            _ => {}
        }
    }
    references
}

fn reference_to(name: &str) -> String {
    format!("{SCHEMA_REFERENCE_PREFIX}{name}")
}

fn replace_references(part: &mut Value, old: &str, new: &str) {
    match part {
        Value::String(text) if text == old => *text = new.to_owned(),
        Value::Object(keywords) => keywords.values_mut().for_each(|child| replace_references(child, old, new)),
        Value::Array(entries) => entries.iter_mut().for_each(|child| replace_references(child, old, new)),
        _ => {}
    }
}

fn rename_schema(document: &mut Value, old_name: &str, new_name: &str) {
    let schemas = &mut document["components"]["schemas"];
    schemas[new_name] = remove(schemas, old_name).expect("the renamed schema exists");
    replace_references(document, &reference_to(old_name), &reference_to(new_name));
}

/// Replaces a parameter's copy of `Timestamp`, for which generators would declare a class, by a reference.
fn refer_to_timestamp(schema: &mut Value) {
    let mut limits = std::mem::replace(schema, json!({"$ref": reference_to("Timestamp")}));
    remove(&mut limits, "anyOf");
    *validation_only(schema) = limits;
}

/// Puts milliseconds first among the forms of `Timestamp`, and adds `TextTimestamp`, in which text stays first.
fn separate_text_times(schemas: &mut Value) {
    schemas["TextTimestamp"] = schemas["Timestamp"].clone();
    schemas["Timestamp"]["anyOf"].as_array_mut().expect("a time has two forms").reverse();
    for name in SCHEMAS_WITH_TEXT_TIMES {
        replace_references(&mut schemas[name], &reference_to("Timestamp"), &reference_to("TextTimestamp"));
    }
}

fn simplify_type(schema: &mut Value) {
    simplify_union(schema);
    widen_integer(schema);
    tolerate_new_values(schema);
}

/// Replaces a union, for which generators declare a wrapper class that is awkward in Java and Go, and broken in PHP.
///
/// A choice of string or integer becomes a list of types with its limits in `allOf`, for which OpenAPI Generator takes
/// the first type. Any other union is left to validators, and so becomes the language's type for any value.
fn simplify_union(schema: &mut Value) {
    let Some(alternatives) = schema["anyOf"].as_array().cloned() else { return };
    let types: Vec<Option<&str>> = alternatives.iter().map(|alternative| alternative["type"].as_str()).collect();
    match types[..] {
        [_, Some("null")] => return,
        [Some("string"), Some("integer")] | [Some("integer"), Some("string")] => {
            // The limits of strings do not apply to integers, and the other way round, so they can share a schema.
            let mut limits: Map<String, Value> =
                alternatives.iter().filter_map(Value::as_object).flat_map(Map::clone).collect();
            limits.remove("type");
            schema["type"] = json!(types);
            schema["allOf"] = json!([limits]);
            // Without a maximum beside it, Schemathesis would take the end of `int64` for the limit.
            for keyword in ["format", "maximum"] {
                if let Some(value) = alternatives[0].get(keyword) {
                    schema[keyword] = value.clone();
                }
            }
        }
        _ => {
            let union = &mut validation_only(schema)["anyOf"];
            assert!(union.is_null(), "a union cannot also have a condition with alternatives");
            *union = json!(alternatives);
        }
    }
    remove(schema, "anyOf");
}

/// Gives the format `int64` to an integer that may exceed 32 bits. Generators know no `uint64`, and take 32 bits for
/// an unknown or missing format.
fn widen_integer(schema: &mut Value) {
    if schema["type"] != "integer" && schema["type"][0] != "integer" {
        return;
    }
    let fits_32_bits = match schema["maximum"].as_f64() {
        Some(maximum) => maximum <= f64::from(i32::MAX),
        None => schema["format"] == "int32",
    };
    if !fits_32_bits {
        schema["format"] = "int64".into();
    }
}

/// Generated Go compares a required parameter with its maximum, and does not compile if that overflows `int64`.
fn hide_unsigned_maximum(schema: &mut Value) {
    if schema["maximum"].is_u64() && !schema["maximum"].is_i64() {
        let maximum = remove(schema, "maximum");
        validation_only(schema)["maximum"] = maximum.into();
    }
}

/// Makes an enumeration a plain string for generators, and names its values in the description. A generated
/// enumeration fails on a value that a later release adds, and in Go the constants of different ones collide.
fn tolerate_new_values(schema: &mut Value) {
    let Some(Value::Array(values)) = remove(schema, "enum") else { return };
    let names: Vec<&str> = values.iter().filter_map(Value::as_str).collect();
    let description = schema["description"].as_str().unwrap_or_default();
    if !names.iter().all(|name| description.contains(name)) {
        schema["description"] = format!("{description}\n\nValues: `{}`.", names.join("`, `")).trim_start().into();
    }
    // Generators skip a double negation. With `if` and `then`, they would no longer take the schema for a string.
    assert!(schema["not"].is_null(), "an enumeration needs no negation");
    schema["not"] = json!({"not": {"enum": values}});
}

/// Makes generated code accept fields that a later release adds to an object, which it does only if the schema allows
/// them explicitly. If requests use the object too, `propertyNames` still forbids unknown fields to validators.
fn tolerate_new_fields(schema: &mut Value) {
    let Some(fields) = schema["properties"].as_object() else { return };
    if schema["additionalProperties"] == false {
        schema["propertyNames"] = json!({"enum": Vec::from_iter(fields.keys())});
    }
    if !schema["additionalProperties"].is_object() {
        schema["additionalProperties"] = true.into();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeLimits;
    use docent_types::training::AlgorithmRegistry;
    use std::collections::BTreeMap;

    fn served_schemas() -> Value {
        let node_limits = NodeLimits { default_deadline_ms: 2_000, max_deadline_ms: 30_000, are_keys_required: true };
        crate::document(&AlgorithmRegistry::from_iter([]), node_limits)["components"]["schemas"].take()
    }

    #[test]
    fn an_id_is_a_string_first_and_keeps_the_limits_of_both_its_forms() {
        let id = &served_schemas()["Id"];
        assert_eq!(id["type"], json!(["string", "integer"]));
        assert_eq!(id["allOf"], json!([{"minLength": 1, "maxLength": 256, "minimum": i64::MIN, "maximum": u64::MAX}]));
    }

    /// Of two equal schemas, OpenAPI Generator declares a wrapper class for each, in place of a plain type.
    #[test]
    fn no_two_named_schemas_are_equal() {
        let schemas = served_schemas();
        let mut names_by_schema = BTreeMap::new();
        for (name, schema) in schemas.as_object().unwrap() {
            let twin = names_by_schema.insert(schema.to_string(), name);
            assert_eq!(twin, None, "{name} needs a description of its own");
        }
    }

    /// Generated PHP puts a pattern in double quotes, where a dollar sign before a name is a variable.
    #[test]
    fn no_pattern_looks_like_a_variable_of_php() {
        let schemas = served_schemas().to_string();
        let patterns =
            Vec::from_iter(schemas.split(r#""pattern":""#).skip(1).filter_map(|rest| rest.split('"').next()));
        assert!(patterns.contains(&crate::patterns::CURRENCY));
        let starts_name = |next: char| next.is_ascii_alphabetic() || matches!(next, '_' | '{') || !next.is_ascii();
        for pattern in patterns {
            assert!(!pattern.split('$').skip(1).any(|rest| rest.starts_with(starts_name)), "{pattern}");
        }
    }

    #[test]
    fn a_time_has_the_format_in_which_responses_give_it() {
        let schemas = served_schemas();
        for (name, field, format) in [("Event", "timestamp", "int64"), ("Item", "published", "date-time")] {
            let reference = schemas[name]["properties"][field]["oneOf"][0]["$ref"].as_str().unwrap();
            assert_eq!(schemas[reference.trim_start_matches(SCHEMA_REFERENCE_PREFIX)]["format"], format);
        }
    }

    #[test]
    fn only_integers_that_may_exceed_32_bits_are_widened() {
        let schemas = served_schemas();
        assert_eq!(schemas["TrainSettings"]["properties"]["seed"]["format"], "int64");
        assert_eq!(schemas["CollectionSchema"]["properties"]["revision"]["format"], "int64");
        assert_eq!(schemas["RecommendRequest"]["properties"]["n"]["format"], "int32");
    }

    #[test]
    fn unknown_fields_and_values_of_responses_are_forbidden_only_to_validators() {
        let schemas = served_schemas();
        assert_eq!(schemas["Consent"]["additionalProperties"], true);
        assert_eq!(schemas["Consent"]["propertyNames"], json!({"enum": ["collect", "recommend", "train"]}));
        assert_eq!(schemas["ErrorDetail"]["additionalProperties"], true);
        assert_eq!(schemas["RecommendRequest"]["additionalProperties"], false);
        assert!(schemas["JobState"]["enum"].is_null());
        assert_eq!(schemas["JobState"]["not"]["not"]["enum"][0], "queued");
    }
}
