//! Lists the operations, parameters, bodies, responses, fields and enum values of an OpenAPI document.
//!
//! A named schema is listed once as an input and once as an output, as far as it is used as either, because what may
//! change differs between the two. Limits, patterns and conditions on combinations of fields are not listed.

use super::surface::{ApiSurface, Direction, Presence};
use serde_json::Value;
use std::collections::BTreeSet;

pub(super) fn describe(document: &Value) -> ApiSurface {
    let mut reader = DocumentReader { document, surface: ApiSurface::default(), visited_schemas: BTreeSet::new() };
    for (path, operations) in entries(&document["paths"]) {
        for (method, operation) in entries(operations) {
            reader.add_operation(&format!("{} {path}", method.to_uppercase()), operation);
        }
    }
    reader.surface
}

struct DocumentReader<'a> {
    document: &'a Value,
    surface: ApiSurface,
    visited_schemas: BTreeSet<(Direction, String)>,
}

impl<'a> DocumentReader<'a> {
    fn add_operation(&mut self, name: &str, operation: &'a Value) {
        self.surface.add(name, &format!("operation {}", text(&operation["operationId"])));
        for parameter in elements(&operation["parameters"]) {
            self.add_parameter(name, self.resolve(parameter));
        }
        if let Some(body) = operation.get("requestBody") {
            self.add_request_body(name, self.resolve(body));
        }
        for (status, response) in entries(&operation["responses"]) {
            self.add_response(&format!("{name} response {status}"), self.resolve(response));
        }
    }

    fn add_parameter(&mut self, operation_name: &str, parameter: &'a Value) {
        let name = format!("{operation_name} {} {}", text(&parameter["in"]), text(&parameter["name"]));
        let definition = self.visit_schema(&name, &parameter["schema"], Direction::Input);
        self.surface.add_member(&name, &definition, input_presence(operation_name, parameter));
    }

    fn add_request_body(&mut self, operation_name: &str, body: &'a Value) {
        let name = format!("{operation_name} body");
        self.surface.add_member(&name, "body", input_presence(operation_name, body));
        self.add_content(&name, &body["content"], Direction::Input);
    }

    fn add_response(&mut self, name: &str, response: &'a Value) {
        match response.get("content") {
            Some(content) => self.add_content(name, content, Direction::Output),
            None => self.surface.add(name, "no content"),
        }
        for (header_name, header) in entries(&response["headers"]) {
            let name = format!("{name} header {header_name}");
            let definition = self.visit_schema(&name, &header["schema"], Direction::Output);
            self.surface.add(&name, &definition);
        }
    }

    fn add_content(&mut self, owner: &str, content: &'a Value, direction: Direction) {
        for (media_type, media) in entries(content) {
            let name = format!("{owner} {media_type}");
            let definition = self.visit_schema(&name, &media["schema"], direction);
            self.surface.add(&name, &definition);
        }
    }

    /// Adds the fields and enum values of the element `name`, and the schemas that it refers to. Returns its type.
    fn visit_schema(&mut self, name: &str, schema: &'a Value, direction: Direction) -> String {
        if let Some(reference) = schema["$ref"].as_str() {
            let schema_name = reference.rsplit('/').next().unwrap();
            self.add_named_schema(schema_name, self.resolve(schema), direction);
            return schema_name.to_owned();
        }
        self.add_fields(name, schema, direction);
        for value in elements(&schema["enum"]) {
            self.surface.add(&format!("{name} {value}"), "enum value");
        }

        let mut alternatives = BTreeSet::new();
        for alternative in elements(&schema["oneOf"]).chain(elements(&schema["anyOf"])) {
            alternatives.insert(self.visit_schema(name, alternative, direction));
        }
        let mut parts = Vec::new();
        for part in elements(&schema["allOf"]) {
            parts.push(self.visit_schema(name, part, direction));
        }
        if !parts.is_empty() {
            alternatives.insert(parts.join(" and "));
        }
        let type_names = schema["type"].as_str().into_iter().chain(elements(&schema["type"]).map(text));
        for type_name in type_names {
            alternatives.insert(self.visit_type(name, type_name, schema, direction));
        }
        if alternatives.is_empty() {
            return "any".to_owned();
        }
        Vec::from_iter(alternatives).join(" or ")
    }

    /// Like [`DocumentReader::visit_schema`], for one of the JSON types that `schema` allows.
    fn visit_type(&mut self, name: &str, type_name: &str, schema: &'a Value, direction: Direction) -> String {
        match type_name {
            "null" => "null".to_owned(),
            "array" => format!("array<{}>", self.visit_schema(name, &schema["items"], direction)),
            "object" if schema["additionalProperties"].is_object() => {
                format!("map<{}>", self.visit_schema(name, &schema["additionalProperties"], direction))
            }
            _ if schema["enum"].is_array() => format!("enum<{type_name}>"),
            _ => match schema["format"].as_str() {
                Some(format) => format!("{type_name}<{format}>"),
                None => type_name.to_owned(),
            },
        }
    }

    fn add_fields(&mut self, parent: &str, schema: &'a Value, direction: Direction) {
        for (field_name, field) in entries(&schema["properties"]) {
            let name = format!("{parent}.{field_name}");
            let definition = self.visit_schema(&name, field, direction);
            let is_required = elements(&schema["required"]).any(|required| text(required) == field_name);
            self.surface.add_member(&name, &definition, Presence { parent: parent.to_owned(), direction, is_required });
        }
    }

    fn add_named_schema(&mut self, schema_name: &str, schema: &'a Value, direction: Direction) {
        if !self.visited_schemas.insert((direction, schema_name.to_owned())) {
            return;
        }
        let name = match direction {
            Direction::Input => format!("input {schema_name}"),
            Direction::Output => format!("output {schema_name}"),
        };
        let definition = self.visit_schema(&name, schema, direction);
        self.surface.add(&name, &definition);
    }

    /// Returns what `value` refers to, or `value` itself if it is no reference.
    fn resolve(&self, value: &'a Value) -> &'a Value {
        match value["$ref"].as_str() {
            Some(reference) => self.document.pointer(reference.trim_start_matches('#')).unwrap(),
            None => value,
        }
    }
}

/// Returns the presence of a parameter or a request body.
fn input_presence(operation_name: &str, input: &Value) -> Presence {
    Presence { parent: operation_name.to_owned(), direction: Direction::Input, is_required: input["required"] == true }
}

/// Returns the entries of an object, or none if `value` is absent.
fn entries(value: &Value) -> impl Iterator<Item = (&str, &Value)> {
    value.as_object().into_iter().flatten().map(|(key, entry)| (key.as_str(), entry))
}

/// Returns the elements of an array, or none if `value` is no array.
fn elements(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const OPERATION: &str = "/paths/~1lists/post";
    const QUERY: &str = "/components/schemas/Query";
    const LIST: &str = "/components/schemas/List";

    fn json_content(schema_name: &str) -> Value {
        json!({ "application/json": { "schema": { "$ref": format!("#/components/schemas/{schema_name}") } } })
    }

    fn released_document() -> Value {
        let operation = json!({
            "operationId": "list",
            "parameters": [{ "in": "query", "name": "n", "required": false, "schema": { "type": "integer" } }],
            "requestBody": { "content": json_content("Query") },
            "responses": { "200": { "content": json_content("List") } },
        });
        let query = json!({
            "type": "object",
            "properties": { "user": { "type": "string" }, "order": { "type": "string", "enum": ["new", "top"] } },
            "required": ["user"],
        });
        let list = json!({
            "type": "object",
            "properties": { "items": { "type": "array", "items": { "type": "string" } } },
            "required": ["items"],
        });
        let schemas = json!({ "Query": query, "List": list });
        json!({ "paths": { "/lists": { "post": operation } }, "components": { "schemas": schemas } })
    }

    /// Changes the part of the released document at a JSON pointer, and returns the breaking changes.
    fn breaking_changes(pointer: &str, change: impl FnOnce(&mut Value)) -> Vec<String> {
        let mut document = released_document();
        change(document.pointer_mut(pointer).unwrap());
        describe(&document).breaking_changes_since(&describe(&released_document()).to_text())
    }

    #[test]
    fn additions_and_relaxed_inputs_are_compatible() {
        let changes = breaking_changes("", |document| {
            let query = document.pointer_mut(QUERY).unwrap();
            query["required"] = json!([]);
            query["properties"]["order"]["enum"] = json!(["new", "random", "top"]);
            query["properties"]["pin"] =
                json!({ "type": "object", "properties": { "item": { "type": "string" } }, "required": ["item"] });

            let list = document.pointer_mut(LIST).unwrap();
            list["properties"]["cursor"] = json!({ "type": "string" });
            list["required"] = json!(["items", "cursor"]);

            let id = json!({ "in": "path", "name": "id", "required": true, "schema": { "type": "string" } });
            document["paths"]["/lists/{id}"] = json!({ "get": { "operationId": "get", "parameters": [id] } });
        });
        assert_eq!(changes, [""; 0]);
    }

    #[test]
    fn a_removed_element_is_reported() {
        let changes = breaking_changes("/paths", |paths| *paths = json!({}));
        assert!(changes.contains(&"POST /lists was removed".to_owned()), "{changes:?}");
        assert_eq!(
            breaking_changes(OPERATION, |operation| operation["parameters"] = json!([])),
            ["POST /lists query n was removed"]
        );
        assert_eq!(breaking_changes(LIST, |list| list["properties"] = json!({})), ["output List.items was removed"]);
        assert_eq!(
            breaking_changes(QUERY, |query| query["properties"]["order"]["enum"] = json!(["top"])),
            ["input Query.order \"new\" was removed"]
        );
    }

    #[test]
    fn a_new_type_or_operation_id_is_reported() {
        assert_eq!(
            breaking_changes(LIST, |list| list["properties"]["items"]["items"]["type"] = json!("integer")),
            ["output List.items changed from `array<string>` to `array<integer>`"]
        );
        assert_eq!(
            breaking_changes(LIST, |list| list["properties"]["items"]["type"] = json!(["array", "null"])),
            ["output List.items changed from `array<string>` to `array<string> or null`"]
        );
        assert_eq!(
            breaking_changes(QUERY, |query| query["properties"]["user"]["enum"] = json!(["ann"])),
            ["input Query.user changed from `string` to `enum<string>`"]
        );
        assert_eq!(
            breaking_changes(OPERATION, |operation| operation["operationId"] = json!("make_list")),
            ["POST /lists changed from `operation list` to `operation make_list`"]
        );
    }

    #[test]
    fn a_newly_required_input_is_reported() {
        assert_eq!(
            breaking_changes(QUERY, |query| query["required"] = json!(["user", "order"])),
            ["input Query.order is newly required"]
        );
        let changes = breaking_changes(QUERY, |query| {
            query["properties"]["shop"] = json!({ "type": "string" });
            query["required"] = json!(["user", "shop"]);
        });
        assert_eq!(changes, ["input Query.shop is newly required"]);
        assert_eq!(
            breaking_changes(OPERATION, |operation| operation["parameters"][0]["required"] = json!(true)),
            ["POST /lists query n is newly required"]
        );
        assert_eq!(
            breaking_changes(OPERATION, |operation| operation["requestBody"]["required"] = json!(true)),
            ["POST /lists body is newly required"]
        );
    }

    #[test]
    fn an_output_that_is_no_longer_guaranteed_is_reported() {
        assert_eq!(
            breaking_changes(LIST, |list| list["required"] = json!([])),
            ["output List.items may now be absent"]
        );
    }
}
