//! Builds the OpenAPI document from the table of operations.

use crate::errors::{self, ErrorResponse};
use crate::external_schemas::TrainSettings;
use crate::operations::{GROUPS, OperationGroup};
use crate::route::{HttpMethod, JsonType, NamedSchemas, ResponseBody, ResponseSpec, RouteSpec};
use docent_types::training::AlgorithmRegistry;
use utoipa::openapi::header::HeaderBuilder;
use utoipa::openapi::path::{self, OperationBuilder, ParameterBuilder, ParameterIn, PathsBuilder};
use utoipa::openapi::request_body::RequestBodyBuilder;
use utoipa::openapi::schema::{ObjectBuilder, Type};
use utoipa::openapi::tag::TagBuilder;
use utoipa::openapi::{
    ComponentsBuilder, Content, InfoBuilder, OpenApiBuilder, PathItem, Ref, RefOr, Required, ResponseBuilder, Schema,
};
use utoipa::{PartialSchema, ToSchema};

const JSON: &str = "application/json";

/// The name of the default response, which describes the errors that any route can return.
const ERROR_RESPONSE_NAME: &str = "Error";

const DESCRIPTION: &str = "Any node serves any request. Ids are UTF-8 text; in a path they are percent-encoded, `/` \
as `%2F`. In a body, an id may also be an integer. Positions in a list count from 1.

Bodies are strict JSON of at most 8 MiB: an unknown field is rejected with an error that names it, as is an \
unexpected parameter or body. The `Content-Type` may be left out.";

/// The schema of the OpenAPI document itself.
pub(crate) enum OpenApi {}

impl PartialSchema for OpenApi {
    fn schema() -> RefOr<Schema> {
        ObjectBuilder::new().schema_type(Type::Object).description(Some("An OpenAPI 3.1 document.")).into()
    }
}

impl ToSchema for OpenApi {}

/// Builds the OpenAPI 3.1 document of the HTTP API. `algorithms` supplies the keys of the training settings.
pub fn document(algorithms: &AlgorithmRegistry) -> utoipa::openapi::OpenApi {
    let mut paths = PathsBuilder::new();
    let mut schemas = NamedSchemas::new();
    let mut tags = Vec::new();
    for group in GROUPS {
        let routes = routes_in_group(group);
        if routes.is_empty() {
            continue;
        }
        tags.push(TagBuilder::new().name(group.tag).description(Some(group.description)).build());
        for route in routes {
            let operation = describe_route(&route, &mut schemas).tag(group.tag).build();
            paths = paths.path(route.path, PathItem::new(openapi_method(route.method), operation));
        }
    }

    let error_content = json_content(&JsonType::for_type::<ErrorResponse>(), &mut schemas);
    let error_response = ResponseBuilder::new().description(errors::description()).content(JSON, error_content);
    let components = ComponentsBuilder::new()
        .response(ERROR_RESPONSE_NAME, error_response)
        .schemas_from_iter(schemas)
        // Replaces the schema that the routes collected, which knows no algorithms.
        .schema(TrainSettings::name(), TrainSettings::schema_for_algorithms(algorithms))
        .build();

    let info = InfoBuilder::new().title("Docent").version(env!("CARGO_PKG_VERSION")).description(Some(DESCRIPTION));
    OpenApiBuilder::new().info(info.build()).paths(paths).components(Some(components)).tags(Some(tags)).build()
}

fn routes_in_group(group: &OperationGroup) -> Vec<RouteSpec> {
    group.operations.iter().flat_map(|operation| operation.routes()).map(|route| route.spec()).collect()
}

fn openapi_method(method: HttpMethod) -> path::HttpMethod {
    match method {
        HttpMethod::Get => path::HttpMethod::Get,
        HttpMethod::Put => path::HttpMethod::Put,
        HttpMethod::Post => path::HttpMethod::Post,
        HttpMethod::Patch => path::HttpMethod::Patch,
        HttpMethod::Delete => path::HttpMethod::Delete,
    }
}

/// Describes one route, and appends the schemas that it refers to to `schemas`.
fn describe_route(route: &RouteSpec, schemas: &mut NamedSchemas) -> OperationBuilder {
    let mut operation = OperationBuilder::new()
        .operation_id(Some(route.id))
        .summary(Some(route.summary))
        .description(route.description)
        .response("default", Ref::from_response_name(ERROR_RESPONSE_NAME));

    for parameter in path_parameters(route.path) {
        operation = operation.parameter(parameter);
    }
    for query in &route.query_parameters {
        let required = if query.is_required { Required::True } else { Required::False };
        let parameter = new_parameter(query.name, (query.schema)(), query.description);
        operation = operation.parameter(parameter.parameter_in(ParameterIn::Query).required(required));
    }
    if route.accepts_if_match {
        let description = "`ETag` from a `GET` response: the request is applied only if it still matches";
        let parameter = new_parameter("If-Match", String::schema(), description);
        operation = operation.parameter(parameter.parameter_in(ParameterIn::Header).required(Required::False));
    }

    if let Some(body_type) = &route.request_body {
        let body = RequestBodyBuilder::new().content(JSON, json_content(body_type, schemas));
        operation = operation.request_body(Some(body.required(Some(Required::True)).build()));
    }
    for response in &route.responses {
        operation = operation.response(response.status.to_string(), describe_response(route, response, schemas));
    }
    operation
}

fn describe_response(route: &RouteSpec, spec: &ResponseSpec, schemas: &mut NamedSchemas) -> ResponseBuilder {
    let response = ResponseBuilder::new().description(spec.description);
    match &spec.body {
        ResponseBody::Text => response.content("text/plain", Content::new(Some(String::schema()))),
        ResponseBody::Error => response.content(JSON, json_content(&JsonType::for_type::<ErrorResponse>(), schemas)),
        ResponseBody::Json(body_type) if route.returns_etag => {
            let etag = HeaderBuilder::new().schema(String::schema()).description(Some("The value for `If-Match`"));
            response.content(JSON, json_content(body_type, schemas)).header("ETag", etag.build())
        }
        ResponseBody::Json(body_type) => response.content(JSON, json_content(body_type, schemas)),
    }
}

/// Returns content that refers to a type by name, and appends the type's schemas to `schemas`.
fn json_content(body_type: &JsonType, schemas: &mut NamedSchemas) -> Content {
    (body_type.collect_schemas)(schemas);
    Content::new(Some(Ref::from_schema_name(body_type.name.clone())))
}

/// Describes the parameters in a path. The meaning of `{id}` depends on the segment before it.
fn path_parameters(path: &str) -> Vec<ParameterBuilder> {
    let segments: Vec<&str> = path.split('/').collect();
    let mut parameters = Vec::new();
    for (collection, segment) in segments.iter().zip(&segments[1..]) {
        let Some((name, _action)) = segment.strip_prefix('{').and_then(|rest| rest.split_once('}')) else { continue };
        let (schema, description) = match (*collection, name) {
            ("users", "id") | (_, "user") => (String::schema(), "Id of the user, 1 to 256 bytes"),
            ("items", "id") | (_, "item") => (String::schema(), "Id of the item, 1 to 256 bytes"),
            (_, "event_id") => (String::schema(), "Id of the event, 1 to 64 bytes"),
            (_, "version") => (u64::schema(), "Version of the model"),
            (_, "job") => (u64::schema(), "Id of the job"),
            (_, "name") => (String::schema(), "Name of 1 to 64 characters from `a-z`, `0-9`, `-` and `_`"),
            // A test fails for a parameter that is not described here.
            _ => continue,
        };
        parameters
            .push(new_parameter(name, schema, description).parameter_in(ParameterIn::Path).required(Required::True));
    }
    parameters
}

fn new_parameter(name: &str, schema: RefOr<Schema>, description: &str) -> ParameterBuilder {
    ParameterBuilder::new().name(name).schema(Some(schema)).description(Some(description))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operations::Route;
    use crate::{events, items, recommendations, schedules, users};
    use docent_types::{limits, rules};
    use serde::de::DeserializeOwned;
    use serde_json::Value;
    use std::collections::{BTreeMap, BTreeSet};

    fn document_as_json() -> Value {
        serde_json::to_value(document(&AlgorithmRegistry::from_iter([]))).unwrap()
    }

    /// Collects the targets of all `$ref`s in a part of the document.
    fn collect_references<'a>(value: &'a Value, references: &mut BTreeSet<&'a str>) {
        match value {
            Value::Object(fields) => {
                references.extend(fields.get("$ref").and_then(Value::as_str));
                for field in fields.values() {
                    collect_references(field, references);
                }
            }
            Value::Array(entries) => {
                for entry in entries {
                    collect_references(entry, references);
                }
            }
            _ => {}
        }
    }

    #[test]
    fn every_reference_resolves_to_something_with_a_description() {
        let document = document_as_json();
        let mut references = BTreeSet::new();
        collect_references(&document, &mut references);
        assert!(references.len() > 40, "{references:?}");
        for reference in references {
            let pointer = reference.strip_prefix('#').unwrap();
            let target = document.pointer(pointer).unwrap_or_else(|| panic!("there is no {reference}"));
            assert!(target["description"].is_string(), "{reference} has no description");
        }
    }

    #[test]
    fn every_path_parameter_is_described() {
        for route in Route::ALL {
            let path = route.spec().path;
            assert_eq!(path_parameters(path).len(), path.matches('{').count(), "{path}");
        }
    }

    #[test]
    fn no_two_types_share_a_schema_name() {
        let mut schemas = NamedSchemas::new();
        for route in Route::ALL {
            let _operation = describe_route(&route.spec(), &mut schemas);
        }
        let mut schemas_by_name = BTreeMap::new();
        for (name, schema) in schemas {
            let schema = serde_json::to_value(schema).unwrap();
            let first_schema = schemas_by_name.entry(name.clone()).or_insert_with(|| schema.clone());
            assert_eq!(*first_schema, schema, "two types are called {name}");
        }
    }

    /// The attributes of utoipa take only literals, so they can drift from the constants that the server enforces.
    #[test]
    fn documented_limits_are_the_enforced_ones() {
        let max_response_items = limits::MAX_RESPONSE_ITEMS as usize;
        let cases = [
            ("IngestEventsRequest", "events", "maxItems", limits::MAX_BATCH_SIZE),
            ("PutUsersRequest", "users", "maxItems", limits::MAX_BATCH_SIZE),
            ("PutItemsRequest", "items", "maxItems", limits::MAX_BATCH_SIZE),
            ("ChangeItemsRequest", "items", "maxItems", limits::MAX_BATCH_SIZE),
            ("Item", "categories", "maxItems", limits::MAX_CATEGORIES),
            ("BlockList", "item_ids", "maxItems", limits::MAX_BLOCKS),
            ("User", "blocks", "maxItems", limits::MAX_BLOCKS),
            ("UserChange", "block", "maxItems", limits::MAX_BLOCKS),
            ("UserChange", "unblock", "maxItems", limits::MAX_BLOCKS),
            ("RecommendBatchRequest", "queries", "maxItems", limits::MAX_BATCH_QUERIES),
            ("RecommendRequest", "n", "maximum", max_response_items),
            ("RecommendRequest", "candidates", "maxItems", max_response_items),
            ("RecommendRequest", "item_ids", "maxItems", limits::MAX_BASKET_SIZE),
            ("RecommendRequest", "events", "maxItems", limits::MAX_BASKET_SIZE),
            ("RecommendRequest", "exclude_ids", "maxItems", limits::MAX_EXCLUDED_ITEMS),
            ("RecommendRequest", "boost", "maxItems", rules::MAX_BOOSTS),
            ("RecommendRequest", "pins", "maxItems", rules::MAX_PINS),
            ("RecommendRequest", "caps", "maxItems", rules::MAX_CAPS),
            ("Scenario", "n", "maximum", max_response_items),
            ("Scenario", "boost", "maxItems", rules::MAX_BOOSTS),
            ("Scenario", "pins", "maxItems", rules::MAX_PINS),
            ("Scenario", "caps", "maxItems", rules::MAX_CAPS),
        ];
        let document = document_as_json();
        for (schema, field, keyword, limit) in cases {
            let documented = &document["components"]["schemas"][schema]["properties"][field][keyword];
            assert_eq!(documented.as_f64(), Some(limit as f64), "{keyword} of {schema}.{field}");
        }
    }

    fn assert_examples_parse<T: ToSchema + DeserializeOwned>() {
        let schema = serde_json::to_value(T::schema()).unwrap();
        let examples = schema["examples"].as_array().unwrap_or_else(|| panic!("{} has no examples", T::name()));
        for example in examples {
            if let Err(error) = serde_json::from_str::<T>(&example.to_string()) {
                panic!("an example of {} is invalid: {error}", T::name());
            }
        }
    }

    #[test]
    fn examples_are_valid_values_of_their_types() {
        assert_examples_parse::<ErrorResponse>();
        assert_examples_parse::<events::IngestEventsRequest>();
        assert_examples_parse::<events::IngestEventsResponse>();
        assert_examples_parse::<items::Item>();
        assert_examples_parse::<items::ItemChange>();
        assert_examples_parse::<users::User>();
        assert_examples_parse::<users::UserChange>();
        assert_examples_parse::<recommendations::RecommendRequest>();
        assert_examples_parse::<recommendations::RecommendResponse>();
        assert_examples_parse::<crate::rules::Scenario>();
        assert_examples_parse::<schedules::SetScheduleRequest>();
    }
}
