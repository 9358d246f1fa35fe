//! Validates every HTTP response that a test of this crate receives against the OpenAPI document.

use crate::fake_cluster::*;
use crate::http::send;
use docent_gateway::GatewaySettings;
use docent_types::metadata::{JobProgress, JobState, ProgressSample, TrainingJob};
use docent_types::placement::{MoveCause, ReplicaMove};
use docent_types::schedule::{ScheduleState, TrainingSchedule};
use docent_types::study::{SearchDimension, SearchRange, Study, StudyState, StudyTrial};
use docent_types::training::{RawSettings, TrainSettings};
use docent_types::*;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::LazyLock;

static DOCUMENT: LazyLock<Value> =
    LazyLock::new(|| docent_api::plain_document(&fake_algorithms(), settings().node_limits()));

/// Returns true if a request's path matches `template`, such as `/v1/items/{id}:restore`.
fn matches_template(template: &str, path: &str) -> bool {
    let template: Vec<&str> = template.split('/').collect();
    let path: Vec<&str> = path.split('/').collect();
    let is_same = |(expected, given): (&&str, &&str)| match expected.split_once('}') {
        Some((_, action)) => given.ends_with(action),
        None => expected == given,
    };
    template.len() == path.len() && template.iter().zip(&path).all(is_same)
}

fn resolve_reference(value: &Value) -> &Value {
    match value["$ref"].as_str() {
        Some(reference) => DOCUMENT.pointer(reference.trim_start_matches('#')).unwrap(),
        None => value,
    }
}

/// Panics if a response does not match the document. Responses to unknown paths and methods are not checked.
pub(crate) fn check(method: &str, path: &str, status: u16, response: &Value) {
    let path = path.split('?').next().unwrap();
    let method = method.to_lowercase();
    let mut operations = DOCUMENT["paths"].as_object().unwrap().iter().filter_map(|(template, methods)| {
        let operation = methods.get(&method)?;
        matches_template(template, path).then_some(operation)
    });
    let Some(operation) = operations.next() else { return };
    let responses = &operation["responses"];
    let declared = resolve_reference(responses.get(status.to_string()).unwrap_or(&responses["default"]));
    let (_, content) = declared["content"].as_object().unwrap().iter().next().unwrap();
    if let Err(error) = validate(&content["schema"], response, "response") {
        panic!("{method} {path} returned {status}, but {error}: {response}");
    }
}

fn json_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// Validates a value with the subset of JSON Schema that the document uses. Undeclared fields are errors.
fn validate(schema: &Value, value: &Value, location: &str) -> Result<(), String> {
    let schema = resolve_reference(schema);
    if let Some(options) = schema["oneOf"].as_array().or(schema["anyOf"].as_array()) {
        let mut errors = Vec::new();
        for option in options {
            match validate(option, value, location) {
                Ok(()) => return Ok(()),
                Err(error) => errors.push(error),
            }
        }
        return Err(errors.join(" or "));
    }
    let types: Vec<&str> = match &schema["type"] {
        Value::Array(several) => several.iter().filter_map(Value::as_str).collect(),
        one => one.as_str().into_iter().collect(),
    };
    let kind = json_type(value);
    // Every whole number is a number.
    if !types.iter().any(|expected| *expected == kind || (*expected == "number" && kind == "integer")) {
        return Err(format!("{location} is {kind} instead of {types:?}"));
    }
    if schema["enum"].as_array().is_some_and(|names| !names.contains(value)) {
        return Err(format!("{location} has an unknown name"));
    }
    for (i, entry) in value.as_array().into_iter().flatten().enumerate() {
        validate(&schema["items"], entry, &format!("{location}[{i}]"))?;
    }
    let Some(fields) = value.as_object() else { return Ok(()) };
    for required in schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        fields.get(required).ok_or_else(|| format!("{location} lacks {required}"))?;
    }
    let is_open = schema.get("properties").or(schema.get("additionalProperties")).is_none();
    if is_open {
        return Ok(());
    }
    let additional_schema = schema.get("additionalProperties").filter(|additional| additional.is_object());
    for (name, value) in fields {
        let Some(field_schema) = schema["properties"].get(name).or(additional_schema) else {
            return Err(format!("{location} has the undeclared field {name}"));
        };
        validate(field_schema, value, &format!("{location}.{name}"))?;
    }
    Ok(())
}

#[tokio::test]
async fn the_document_is_served_and_the_validator_detects_mismatches() {
    let gateway = FakeCluster::new().gateway();
    let (status, document) = send(&gateway, "GET", "/v1/openapi.json", "").await;
    // serde_json may parse the last digit of a long fraction differently, so both sides go through text.
    let expected_text = docent_api::document(&fake_algorithms(), settings().node_limits()).to_string();
    let expected: Value = serde_json::from_str(&expected_text).unwrap();
    assert_eq!((status.as_u16(), document), (200, expected));
    let consent = &DOCUMENT["components"]["schemas"]["Consent"];
    let validate = |json: &str| validate(consent, &serde_json::from_str(json).unwrap(), "consent");
    assert_eq!(validate(r#"{"collect": true, "recommend": true, "train": false}"#), Ok(()));
    for wrong in [
        r#"{"collect": true, "recommend": true}"#,
        r#"{"collect": true, "recommend": true, "train": "no"}"#,
        r#"{"collect": true, "recommend": true, "train": false, "sell": true}"#,
        "[]",
    ] {
        assert!(validate(wrong).is_err(), "{wrong}");
    }
}

/// Returns the method, the path template and the description of every operation.
fn operations() -> Vec<(String, &'static str, &'static Value)> {
    let mut operations = Vec::new();
    for (template, methods) in DOCUMENT["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            operations.push((method.to_uppercase(), template.as_str(), operation));
        }
    }
    operations
}

#[tokio::test]
async fn every_request_body_has_examples_that_the_gateway_accepts() {
    for (method, template, operation) in operations() {
        let Some(content) = operation.pointer("/requestBody/content/application~1json") else { continue };
        let path = template.replace("users/{id}", "users/ann").replace("{id}", "i7").replace("{name}", "home");
        let path = path.replace("{upload}", "1");
        let examples = resolve_reference(&content["schema"])["examples"].as_array();
        let examples = examples.unwrap_or_else(|| panic!("{method} {template} has no example"));
        assert_eq!(content["example"], examples[0], "{method} {template}");
        for example in examples {
            // The fake cluster cannot carry out every request, but only the gateway rejects one as invalid.
            let (status, response) = send(&FakeCluster::new().gateway(), &method, &path, example.to_string()).await;
            assert_ne!(status, 400, "{method} {path} {example}: {response}");
            for result in response["results"].as_array().into_iter().flatten() {
                assert!(result.get("error").is_none(), "{method} {path} {example}: {response}");
            }
        }
    }
}

#[test]
fn every_example_matches_its_schema() {
    for (name, schema) in DOCUMENT["components"]["schemas"].as_object().unwrap() {
        for example in schema["examples"].as_array().into_iter().flatten() {
            assert_eq!(validate(schema, example, name), Ok(()));
        }
    }
}

/// Builds a value of the given magnitude or size for the JSON Schema keyword that limits it.
fn value_of_size(keyword: &str, size: u64) -> Value {
    match keyword {
        "maximum" => json!(size),
        "maxLength" => json!("x".repeat(size as usize)),
        "maxItems" => (0..size).map(|index| format!("i{index}")).collect(),
        _ => (0..size).map(|index| (format!("key{index}"), "x")).collect(),
    }
}

#[tokio::test]
async fn a_documented_limit_is_accepted_and_one_more_is_rejected() {
    let gateway = FakeCluster::new().gateway();
    for (method, path, schema, field, keyword) in [
        ("PUT", "/v1/items/i7", "Item", "title", "maxLength"),
        ("PUT", "/v1/items/i7", "Item", "description", "maxLength"),
        ("PUT", "/v1/items/i7", "Item", "categories", "maxItems"),
        ("PUT", "/v1/items/i7", "Item", "attributes", "maxProperties"),
        ("PUT", "/v1/users/ann", "User", "attributes", "maxProperties"),
        ("PUT", "/v1/users/ann/blocks", "BlockList", "item_ids", "maxItems"),
        ("POST", "/v1/recommend", "RecommendRequest", "n", "maximum"),
        ("POST", "/v1/recommend", "RecommendRequest", "deadline_ms", "maximum"),
        ("POST", "/v1/recommend", "RecommendRequest", "item_ids", "maxItems"),
        ("POST", "/v1/recommend", "RecommendRequest", "exclude_ids", "maxItems"),
        ("POST", "/v1/recommend", "RecommendRequest", "context", "maxProperties"),
    ] {
        let limit = DOCUMENT["components"]["schemas"][schema]["properties"][field][keyword].as_f64().unwrap() as u64;
        let mut body = if schema == "RecommendRequest" { json!({"user_id": "ann"}) } else { json!({}) };
        for size in [limit, limit + 1] {
            body[field] = value_of_size(keyword, size);
            let (status, response) = send(&gateway, method, path, body.to_string()).await;
            assert_eq!(status == 400, size > limit, "{schema}.{field} of {size}: {}", response["error"]);
        }
    }
}

#[tokio::test]
async fn the_document_has_the_deadline_limit_of_its_node() {
    let gateway = FakeCluster::new().gateway_with(GatewaySettings { deadline_ms_max: 5_000, ..settings() });
    let (_, document) = send(&gateway, "GET", "/v1/openapi.json", "").await;
    let field = &document["components"]["schemas"]["RecommendRequest"]["properties"]["deadline_ms"];
    assert_eq!(field["maximum"].as_f64(), Some(5_000.0));

    let parameters = document["paths"]["/v1/popular"]["get"]["parameters"].as_array().unwrap();
    let parameter = parameters.iter().find(|parameter| parameter["name"] == "deadline_ms").unwrap();
    assert_eq!(parameter["schema"]["maximum"].as_f64(), Some(5_000.0));
}

fn settings_of_a_job() -> TrainSettings {
    fake_algorithms().parse_settings(RawSettings::default()).unwrap()
}

pub(crate) fn job() -> TrainingJob {
    TrainingJob {
        is_daily: false,
        comparison: None,
        id: 7,
        state: JobState::Running,
        settings: settings_of_a_job(),
        requested_algorithm: None,
        full_run_reason: Some("no version is live".to_owned()),
        epoch: 2,
        driver: Some(NodeId(1)),
        progress: Some(JobProgress { phase: "load".to_owned(), ..JobProgress::default() }),
        error: Some("node 2 is gone".to_owned()),
        version: None,
        created_ms: 1,
        schema_revision: 1,
        low_cpu_shares: [(NodeId(1), 30)].into(),
    }
}

#[tokio::test]
async fn responses_about_training_and_moves_match_the_document() {
    let fake = FakeCluster::new();
    {
        let metadata = &mut fake.state().metadata;
        metadata.collections.default_collection_mut().jobs.insert(7, job());
        metadata
            .collections
            .default_collection_mut()
            .progress_history
            .insert(7, vec![ProgressSample { waited_seconds: 0.5, workers: 3, ..ProgressSample::default() }]);
        let schedule = TrainingSchedule {
            name: "nightly".to_owned(),
            settings: settings_of_a_job(),
            every_ms: Some(21_600_000),
            after_events: None,
        };
        let scheduled = ScheduleState { schedule, runs: 1, since_ms: 1, since_events: 0, last_job: Some(7) };
        metadata.collections.default_collection_mut().schedules.insert("nightly".to_owned(), scheduled);
        let space = vec![
            SearchDimension { setting: "dim".to_owned(), values: SearchRange::OneOf(vec![32.0, 64.0]) },
            SearchDimension {
                setting: "power".to_owned(),
                values: SearchRange::Between { low: 1.0, high: 2.0, is_log: false },
            },
        ];
        let study = Study {
            name: "wide".to_owned(),
            settings: settings_of_a_job(),
            space,
            trials: 5,
            metric: "ndcg@20".to_owned(),
        };
        let trials = vec![StudyTrial { job: 7, values: vec![32.0, 1.5], is_finished: false, score: Some(0.1) }];
        metadata
            .collections
            .default_collection_mut()
            .studies
            .insert("wide".to_owned(), StudyState { study, trials, best_job: None, created_ms: 1 });
        if let Some(shard) = metadata.collections.default_collection_mut().shards.values_mut().next() {
            let new = docent_types::metadata::ReplicaPlacement { id: ReplicaId(99), node: NodeId(5) };
            shard.active_move = Some(ReplicaMove { new, old: None, cause: MoveCause::Repair, is_cancelled: true });
        }
    }
    let gateway = fake.gateway();
    let mut responses = BTreeMap::new();
    for path in ["jobs", "schedules", "studies", "cluster"] {
        let (status, response) = send(&gateway, "GET", &format!("/v1/{path}"), "").await;
        assert_eq!(status, 200, "{response}");
        responses.insert(path, response);
    }
    assert_eq!(responses["jobs"]["jobs"][0]["progress_history"][0]["workers"], 3);
    assert_eq!(responses["schedules"]["schedules"][0]["every"], "6h");
    assert_eq!(responses["studies"]["studies"][0]["space"]["dim"]["one_of"][1], 64.0);
    assert_eq!(responses["cluster"]["shards"][0]["move"]["cause"], "repair");
}
