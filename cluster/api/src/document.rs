//! Builds the OpenAPI document from the table of operations.
//!
//! utoipa derives the structure of each body from its Rust type. What the server checks after parsing is added to the
//! resulting JSON, so that a request that matches the document is not rejected for its form.

use crate::collector::CollectorErrorResponse;
use crate::errors::{self, ErrorResponse};
use crate::external_schemas::TrainSettings;
use crate::limits::{self, NodeLimits};
use crate::operations::{GROUPS, Operation, OperationGroup, Permission, Route};
use crate::route::{HttpMethod, JsonType, NamedSchemas, ResponseBody, ResponseSpec, RouteSpec};
use crate::{batch_entries, field_combinations, generators, training_combinations};
use docent_types::limits::MAX_REQUEST_BYTES;
use docent_types::training::AlgorithmRegistry;
use serde_json::{Value, json};
use utoipa::openapi::header::HeaderBuilder;
use utoipa::openapi::path::{self, OperationBuilder, ParameterBuilder, ParameterIn, PathsBuilder};
use utoipa::openapi::request_body::RequestBodyBuilder;
use utoipa::openapi::schema::{ObjectBuilder, Type};
use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityRequirement, SecurityScheme};
use utoipa::openapi::tag::TagBuilder;
use utoipa::openapi::{
    ComponentsBuilder, Content, InfoBuilder, OpenApiBuilder, PathItem, Ref, RefOr, Required, ResponseBuilder, Schema,
};
use utoipa::{PartialSchema, ToSchema};

pub(crate) const JSON: &str = "application/json";
/// A reference to a named schema is this prefix and the name.
pub(crate) const SCHEMA_REFERENCE_PREFIX: &str = "#/components/schemas/";

/// The name of the default response, which describes the errors that any route can return.
const ERROR_RESPONSE_NAME: &str = "Error";

/// The name of the security scheme of API keys.
const KEY_SCHEME_NAME: &str = "api_key";
/// Stands for publishable keys and user tokens among the roles of a route. They have no scheme of their own, because
/// generated Java clients give their token to only one of several bearer schemes.
const BROWSER_ROLE: &str = "browser_credential";

fn description() -> String {
    format!(
        "Any node serves any request. Ids are UTF-8 text; in a path they are percent-encoded, `/` as `%2F` and `:` as \
         `%3A`. In a body, an id may also be an integer. Positions in a list count from 1. The length of a string is \
         limited in bytes of UTF-8.\n\n\
         Bodies are strict JSON of at most {} MiB: an unknown field is rejected with an error that names it, as is an \
         unexpected parameter or body. The `Content-Type` may be left out.\n\n\
         The key of a collection selects that collection. With a key of the cluster, or without a key, every route \
         takes a collection's name in the header `docent-collection` or in the query parameter `collection`, and \
         otherwise acts in `default`. An unknown or dropped collection gives 404 with the field `collection`.",
        MAX_REQUEST_BYTES >> 20
    )
}

/// The schema of the OpenAPI document itself.
pub(crate) enum OpenApi {}

impl PartialSchema for OpenApi {
    fn schema() -> RefOr<Schema> {
        ObjectBuilder::new().schema_type(Type::Object).description(Some("An OpenAPI 3.1 document.")).into()
    }
}

impl ToSchema for OpenApi {}

/// Builds the OpenAPI 3.1 document of the HTTP API. `algorithms` supplies the keys of the training settings.
pub fn document(algorithms: &AlgorithmRegistry, node_limits: NodeLimits) -> Value {
    let mut document = plain_document(algorithms, node_limits);
    generators::adapt(&mut document);
    document
}

/// Builds [`document`] without its rewrites for generators of clients. It allows the same requests and responses, and
/// states unions, enumerations and closed objects with their usual keywords, which suits tools that compare types.
pub fn plain_document(algorithms: &AlgorithmRegistry, node_limits: NodeLimits) -> Value {
    let mut document = json!(describe_structure(algorithms, node_limits));
    for route in Route::ALL {
        let spec = route.spec();
        let operation = &mut document["paths"][spec.path][spec.method.as_str().to_lowercase()];
        limits::add_to_operation(operation, spec.id, node_limits);
    }

    let schemas = &mut document["components"]["schemas"];
    let parsed_schemas = schemas.clone();
    limits::add_to_fields(schemas, node_limits);
    field_combinations::add_to(schemas);
    batch_entries::add_to(schemas, &parsed_schemas);
    training_combinations::add_to(&mut document, algorithms);
    document
}

/// Describes the routes, and their parameters and bodies as far as parsing checks them.
fn describe_structure(algorithms: &AlgorithmRegistry, node_limits: NodeLimits) -> utoipa::openapi::OpenApi {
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
            let spec = route.spec();
            let operation = describe_route(&spec, &mut schemas).tag(group.tag);
            let operation = add_permission(operation, route.operation().permission(), node_limits, &mut schemas);
            let mut operation = operation.build();
            if route.operation() == Operation::Collect {
                use_collector_errors(&mut operation, &mut schemas);
            }
            paths = paths.path(spec.path, PathItem::new(openapi_method(spec.method), operation));
        }
    }

    let error_content = json_content(&JsonType::for_type::<ErrorResponse>(), &mut schemas);
    let retry_after =
        HeaderBuilder::new().schema(Some(u32::schema())).description(Some("Seconds to wait before a retry"));
    let error_response = ResponseBuilder::new()
        .description(errors::description())
        .content(JSON, error_content)
        .header("Retry-After", retry_after.build());
    let components = ComponentsBuilder::new()
        .response(ERROR_RESPONSE_NAME, error_response)
        .security_scheme(KEY_SCHEME_NAME, key_scheme())
        .schemas_from_iter(schemas)
        // Replaces the schema that the routes collected, which knows no algorithms.
        .schema(TrainSettings::name(), TrainSettings::schema_for_algorithms(algorithms))
        .build();

    let info = InfoBuilder::new().title("Docent").version(env!("CARGO_PKG_VERSION")).description(Some(description()));
    OpenApiBuilder::new().info(info.build()).paths(paths).components(Some(components)).tags(Some(tags)).build()
}

fn routes_in_group(group: &OperationGroup) -> Vec<Route> {
    group.operations.iter().flat_map(|operation| operation.routes()).copied().collect()
}

fn key_scheme() -> SecurityScheme {
    let description = "An API key from `docent keys create`. It is optional on a loopback port if the node sets \
                       `gateway.require_keys = false`, as `docent up` does.\n\n\
                       A route with the role `browser_credential` also takes a publishable key from `docent keys \
                       create --publishable`, or a JSON Web Token for one user that is signed with a key from `docent \
                       keys create --signing`. Such a credential cannot set business rules, has lower limits, and \
                       gets no warnings and no results per event.";
    SecurityScheme::Http(HttpBuilder::new().scheme(HttpAuthScheme::Bearer).description(Some(description)).build())
}

/// Adds the roles that may use a route, each as an alternative, and the responses to a refused caller.
fn add_permission(
    mut operation: OperationBuilder,
    permission: Permission,
    node_limits: NodeLimits,
    schemas: &mut NamedSchemas,
) -> OperationBuilder {
    let Some(roles) = permission.roles else { return operation };
    for role in roles {
        operation = operation.security(SecurityRequirement::new(KEY_SCHEME_NAME, [role.name()]));
    }
    if permission.is_open_to_browsers {
        operation = operation.security(SecurityRequirement::new(KEY_SCHEME_NAME, [BROWSER_ROLE]));
    }
    if !node_limits.are_keys_required {
        // An empty requirement allows requests without any credential.
        operation = operation.security(SecurityRequirement::default());
    }
    let key_kind = if permission.needs_cluster_key() { " on a key of the cluster" } else { "" };
    let refusals = [
        ("401", "The API key is missing, wrong, expired or revoked".to_owned()),
        ("403", format!("The caller is not allowed; this route needs {}{key_kind}", permission.describe_roles())),
    ];
    for (status, description) in refusals {
        let content = json_content(&JsonType::for_type::<ErrorResponse>(), schemas);
        operation = operation.response(status, ResponseBuilder::new().description(description).content(JSON, content));
    }
    operation
}

/// Gives all error responses of a route the body that the collector's clients need.
fn use_collector_errors(operation: &mut path::Operation, schemas: &mut NamedSchemas) {
    let content = json_content(&JsonType::for_type::<CollectorErrorResponse>(), schemas);
    for (_, response) in operation.responses.responses.iter_mut().filter(|(status, _)| *status != "200") {
        let description = match response {
            RefOr::T(response) => response.description.clone(),
            RefOr::Ref(_) => "An error. After 429 or 500, send the request again.".to_owned(),
        };
        *response = ResponseBuilder::new().description(description).content(JSON, content.clone()).build().into();
    }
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
    if !route.query_parameters.is_empty() {
        // The HTTP library sends these before any handler runs, so they have no body.
        operation = operation
            .response("414", ResponseBuilder::new().description("The path and the query exceed 64 KiB"))
            .response("431", ResponseBuilder::new().description("The path, the query and the headers exceed 128 KiB"));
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
        ResponseBody::Csv => response.content("text/csv", Content::new(Some(String::schema()))),
        ResponseBody::Error => response.content(JSON, json_content(&JsonType::for_type::<ErrorResponse>(), schemas)),
        ResponseBody::Json(body_type) if route.returns_etag => {
            let etag =
                HeaderBuilder::new().schema(Some(String::schema())).description(Some("The value for `If-Match`"));
            response.content(JSON, json_content(body_type, schemas)).header("ETag", etag.build())
        }
        ResponseBody::Json(body_type) => response.content(JSON, json_content(body_type, schemas)),
    }
}

/// Returns content that refers to a type by name and has its first example. Appends the type's schemas to `schemas`.
fn json_content(body_type: &JsonType, schemas: &mut NamedSchemas) -> Content {
    let own_index = schemas.len();
    (body_type.collect_schemas)(schemas);
    let mut content = Content::new(Some(Ref::from_schema_name(body_type.name.clone())));
    if let (_, RefOr::T(Schema::Object(object))) = &schemas[own_index] {
        content.example = object.examples.first().cloned();
    }
    content
}

/// Describes the parameters in a path. The meaning of `{id}` depends on the segment before it.
fn path_parameters(path: &str) -> Vec<ParameterBuilder> {
    let segments: Vec<&str> = path.split('/').collect();
    let mut parameters = Vec::new();
    for (collection, segment) in segments.iter().zip(&segments[1..]) {
        let Some((name, _action)) = segment.strip_prefix('{').and_then(|rest| rest.split_once('}')) else { continue };
        let (schema, description) = match (*collection, name) {
            ("users", "id") | (_, "user") => (String::schema(), "Id of the user"),
            ("items", "id") | (_, "item") => (String::schema(), "Id of the item"),
            (_, "event_id") => (String::schema(), "Id of the event"),
            (_, "order_id") => (String::schema(), "Number of the order"),
            (_, "key_id") => (String::schema(), "Id of the API key"),
            (_, "write_key") => (String::schema(), "A publishable key or a user token"),
            (_, "version") => (u64::schema(), "Version of the model"),
            (_, "token_id") => (String::schema(), "The 32 hexadecimal digits with which the join token starts"),
            (_, "receipt_id") => (String::schema(), "Id of the receipt"),
            (_, "upload") => (u64::schema(), "Id of the upload"),
            (_, "job") => (u64::schema(), "Id of the job"),
            (_, "name") => (String::schema(), "Name of characters from `a-z`, `0-9`, `-` and `_`"),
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
    use crate::limits::FIELD_LIMITS;
    use crate::{events, items, recommendations, schedules, users};
    use serde::de::DeserializeOwned;
    use std::collections::{BTreeMap, BTreeSet};

    const NODE_LIMITS: NodeLimits =
        NodeLimits { default_deadline_ms: 2_000, max_deadline_ms: 30_000, are_keys_required: true };

    fn document_as_json() -> Value {
        document(&AlgorithmRegistry::from_iter([]), NODE_LIMITS)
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
            let target =
                document.pointer(pointer).unwrap_or_else(|| panic!("the document does not define {reference}"));
            assert!(target["description"].is_string(), "{reference} has no description");
        }
    }

    #[test]
    fn a_route_names_its_roles_unless_it_is_public() {
        let paths = &document_as_json()["paths"];
        assert_eq!(paths["/v1/items"]["put"]["security"], serde_json::json!([{ "api_key": ["catalog"] }]));
        let with_browsers = serde_json::json!([{ "api_key": ["ingest"] }, { "api_key": ["browser_credential"] }]);
        assert_eq!(paths["/v1/events"]["post"]["security"], with_browsers);
        assert!(paths["/v1/events"]["post"]["responses"]["401"].is_object());
        assert!(paths["/healthz"]["get"]["security"].is_null());
    }

    #[test]
    fn a_key_is_optional_on_a_port_that_requires_none() {
        let node_limits = NodeLimits { are_keys_required: false, ..NODE_LIMITS };
        let paths = &document(&AlgorithmRegistry::from_iter([]), node_limits)["paths"];
        assert_eq!(paths["/v1/items"]["put"]["security"], json!([{ "api_key": ["catalog"] }, {}]));
    }

    #[test]
    fn the_entries_of_a_batch_have_the_fields_of_a_single_request_without_their_limits() {
        let schemas = &document_as_json()["components"]["schemas"];
        let entry = &schemas["RecommendBatchRequest"]["properties"]["queries"]["items"];
        assert_eq!(entry["$ref"], "#/components/schemas/BatchRecommendRequest");

        let single = schemas["RecommendRequest"]["properties"].as_object().unwrap();
        let in_batch = schemas["BatchRecommendRequest"]["properties"].as_object().unwrap();
        assert!(single.keys().eq(in_batch.keys()));
        assert_eq!((&single["n"]["minimum"], &in_batch["n"]["minimum"]), (&json!(1), &json!(0)));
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

    /// Returns the first maximum that a description quotes after "at most" or after "to", as in "1 to 1,000".
    fn quoted_maximum(description: &str) -> Option<f64> {
        let words: Vec<&str> = description.split_whitespace().collect();
        let mut candidates = words.windows(2).filter(|pair| matches!(pair[0], "most" | "to"));
        candidates.find_map(|pair| pair[1].trim_end_matches(['.', ',', ';', ':']).replace(',', "").parse().ok())
    }

    /// Returns the maximum of a value or of its size.
    fn documented_maximum(schema: &Value) -> Option<f64> {
        ["maximum", "maxLength", "maxItems", "maxProperties"].into_iter().find_map(|keyword| schema[keyword].as_f64())
    }

    /// Checks that a description that quotes a maximum quotes that of `schema`, if that has one.
    fn assert_quotes_maximum(description: &Value, schema: &Value, subject: &str) {
        let quoted = description.as_str().and_then(quoted_maximum);
        if let (Some(quoted), Some(maximum)) = (quoted, documented_maximum(schema)) {
            assert_eq!(quoted, maximum, "{subject}");
        }
    }

    #[test]
    fn the_limits_of_fields_agree_with_their_descriptions() {
        assert_eq!(quoted_maximum("Events to send, at most 10,000."), Some(10_000.0));
        let schemas = &plain_document(&AlgorithmRegistry::from_iter([]), NODE_LIMITS)["components"]["schemas"];
        assert_eq!(documented_maximum(&schemas["IngestEventsRequest"]["properties"]["events"]), Some(10_000.0));
        for (name, field, _) in FIELD_LIMITS {
            let schema = &schemas[name]["properties"][field];
            assert_quotes_maximum(&schema["description"], schema, &format!("{name}.{field}"));
        }
    }

    #[test]
    fn the_limits_of_parameters_agree_with_their_descriptions() {
        let paths = &document_as_json()["paths"];
        for route in Route::ALL {
            let spec = route.spec();
            let operation = &paths[spec.path][spec.method.as_str().to_lowercase()];
            for parameter in operation["parameters"].as_array().into_iter().flatten() {
                let subject = format!("{} of {}", parameter["name"], spec.id);
                assert_quotes_maximum(&parameter["description"], &parameter["schema"], &subject);
            }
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
        assert_examples_parse::<crate::orders::IngestOrdersRequest>();
        assert_examples_parse::<crate::orders::StoredOrder>();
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
