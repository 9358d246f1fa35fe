//! The OpenAPI document, made from the endpoints of all rooms.

use crate::endpoint::{ERROR_RESPONSE_NAME, Endpoint};
use crate::errors::{self, ErrorResponse};
use crate::external_schemas::TrainSettings;
use crate::{
    cluster, events, experiments, imports, items, jobs, models, recommendations, rules, schedules, schema, studies,
    users,
};
use docent_types::training::AlgorithmRegistry;
use utoipa::openapi::path::PathsBuilder;
use utoipa::openapi::schema::{ObjectBuilder, Type};
use utoipa::openapi::tag::TagBuilder;
use utoipa::openapi::{
    ComponentsBuilder, Content, InfoBuilder, OpenApiBuilder, PathItem, Ref, RefOr, ResponseBuilder, Schema,
};
use utoipa::{PartialSchema, ToSchema};

type EndpointGroup = (&'static str, &'static str, fn() -> Vec<Endpoint>);

const ENDPOINT_GROUPS: [EndpointGroup; 13] = [
    ("events", "What users did with items", events::endpoints),
    ("users", "Attributes, consent and blocked items", users::endpoints),
    ("items", "Metadata and take-down", items::endpoints),
    ("imports", "Imported files", imports::endpoints),
    ("answers", "Recommendations, similar and popular items", recommendations::endpoints),
    ("scenarios", "Steering stored under a name", rules::endpoints),
    ("schema", "What events mean", schema::endpoints),
    ("jobs", "Training", jobs::endpoints),
    ("schedules", "Recurring training", schedules::endpoints),
    ("studies", "Searches for the best settings", studies::endpoints),
    ("models", "Versions, and which one is live", models::endpoints),
    ("experiments", "Splits, stored recommendations and their outcomes", experiments::endpoints),
    ("cluster", "Members, shards, health", cluster::endpoints),
];

const DESCRIPTION: &str =
    "Any node answers any request. Ids are UTF-8 text; in a path they are percent-encoded, `/` as `%2F`.

Bodies are strict JSON of at most 8 MiB: an unknown field is rejected with an error that names it, as is an \
unexpected parameter or body. The `Content-Type` may be left out.";

/// Schema of the document itself.
pub(crate) enum OpenApi {}

impl PartialSchema for OpenApi {
    fn schema() -> RefOr<Schema> {
        ObjectBuilder::new().schema_type(Type::Object).description(Some("An OpenAPI 3.1 document.")).into()
    }
}

impl ToSchema for OpenApi {}

/// The OpenAPI 3.1 document of the whole interface, with the settings of `families`.
pub fn document(families: &AlgorithmRegistry) -> utoipa::openapi::OpenApi {
    let refusal = Content::new(Some(Ref::from_schema_name(ErrorResponse::name())));
    let refused = ResponseBuilder::new().description(errors::description()).content("application/json", refusal);
    let (mut paths, mut components) =
        (PathsBuilder::new(), ComponentsBuilder::new().response(ERROR_RESPONSE_NAME, refused));
    for (tag, _, endpoints) in ENDPOINT_GROUPS {
        for endpoint in endpoints() {
            let (path, method) = (endpoint.path, endpoint.method.clone());
            let (operation, schemas) = endpoint.build(tag);
            paths = paths.path(path, PathItem::new(method, operation));
            components = components.schemas_from_iter(schemas);
        }
    }
    components = components.schema(TrainSettings::name(), TrainSettings::schema_for_algorithms(families));
    let info = InfoBuilder::new().title("Docent").version(env!("CARGO_PKG_VERSION")).description(Some(DESCRIPTION));
    let tags = ENDPOINT_GROUPS.map(|(name, about, _)| TagBuilder::new().name(name).description(Some(about)).build());
    OpenApiBuilder::new().info(info.build()).paths(paths).components(Some(components.build())).tags(Some(tags)).build()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;
    use std::collections::{BTreeMap, BTreeSet};

    /// Collects the schemas that a part of the document refers to.
    fn references<'a>(value: &'a Value, found: &mut BTreeSet<&'a str>) {
        match value {
            Value::Object(fields) => {
                found.extend(fields.get("$ref").and_then(Value::as_str));
                fields.values().for_each(|value| references(value, found));
            }
            Value::Array(entries) => entries.iter().for_each(|value| references(value, found)),
            _ => {}
        }
    }

    #[test]
    fn every_reference_leads_somewhere_and_everything_is_described() {
        let document = serde_json::to_value(document(&AlgorithmRegistry::from_iter([]))).unwrap();
        let mut found = BTreeSet::new();
        references(&document, &mut found);
        assert!(found.len() > 40, "{found:?}");
        for reference in found {
            let pointer = reference.strip_prefix('#').unwrap();
            let there = document.pointer(pointer).unwrap_or_else(|| panic!("there is no {reference}"));
            assert!(there["description"].is_string(), "{reference} has no description");
        }
    }

    #[test]
    fn a_name_has_one_schema_and_an_endpoint_one_name() {
        let (mut schemas, mut ids) = (BTreeMap::new(), BTreeSet::new());
        for endpoint in ENDPOINT_GROUPS.iter().flat_map(|(_, _, endpoints)| endpoints()) {
            let (path, (operation, referred)) = (endpoint.path, endpoint.build(""));
            let in_path =
                |parameter: &&utoipa::openapi::path::Parameter| path.contains(&format!("{{{}}}", parameter.name));
            let parameters = operation.parameters.iter().flatten().filter(in_path).count();
            assert_eq!(parameters, path.matches('{').count(), "{path} has parameters that nobody describes");
            assert!(ids.insert(operation.operation_id.clone()), "{:?} is there twice", operation.operation_id);
            for (name, schema) in referred {
                let schema = serde_json::to_value(schema).unwrap();
                let known = schemas.entry(name.clone()).or_insert_with(|| schema.clone());
                assert_eq!(*known, schema, "two types are called {name}");
            }
        }
    }
}
