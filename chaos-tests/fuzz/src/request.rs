//! Fuzzes the decoding of request bodies, as JSON and as gRPC messages. The first line of an input names the type of
//! the body.
//!
//! Decoding must stay within a small multiple of the memory that the gateway reserves for it.

use crate::{choose_parser, peak_bytes};
use docent_api::{
    cluster, events, experiments, items, recommendations, rules, schedules, schema, studies, uploads, users,
};
use docent_gateway::admission::decoded_size;
use docent_proto::decoded_size::RequestLayout;
use docent_proto::{from_bytes, v1};
use docent_transport::parse_json_body;
use docent_types::item::Item;
use docent_types::query::RecommendRequest;
use docent_types::rules::{BusinessRules, ScenarioChanges};
use docent_types::schema::spec::SchemaSpec;
use docent_types::training::RawSettings;
use serde::de::DeserializeOwned;

/// The estimate ignores spare capacity, and a vector needs three times its size while it doubles.
const ESTIMATE_FACTOR: usize = 3;
/// The allowance for an error message and the first node of a map.
const SLACK_BYTES: usize = 16 << 10;

pub(crate) fn run(input: &[u8]) {
    let Some((name, body)) = choose_parser(input) else { return };
    match name {
        "events" => check_json(body, drop::<events::IngestEventsRequest>),
        "items" => check_json(body, |batch: items::PutItemsRequest| {
            for item in batch.items {
                let _outcome = item.into_item().and_then(|item| item.validate());
            }
        }),
        "item-changes" => check_json(body, |batch: items::ChangeItemsRequest| {
            for (id, change) in batch.items.into_iter().flat_map(items::ItemChange::into_change) {
                let mut item = Item::stub(id);
                change.apply_to(&mut item);
                let _outcome = item.validate();
            }
        }),
        "user" => check_json(body, drop::<users::User>),
        "users" => check_json(body, drop::<users::PutUsersRequest>),
        "user-change" => check_json(body, drop::<users::UserChange>),
        "blocks" => check_json(body, drop::<users::BlockList>),
        "upload" => check_json(body, drop::<uploads::UploadRequest>),
        "consent" => check_json(body, drop::<users::Consent>),
        "merge" => check_json(body, drop::<users::MergeUserRequest>),
        "queries" => check_json(body, drop::<recommendations::RecommendBatchRequest>),
        "scenario" => check_json(body, |scenario: rules::Scenario| drop(BusinessRules::from(scenario).validate())),
        "schema" => check_json(body, |schema: schema::Schema| drop(SchemaSpec::from(schema).into_schema())),
        "settings" => check_json(body, drop::<RawSettings>),
        "schedule" => check_json(body, drop::<schedules::SetScheduleRequest>),
        "study" => check_json(body, drop::<studies::StartStudyRequest>),
        "placement" => check_json(body, |placement: cluster::ChangePlacementRequest| drop(placement.into_change())),
        "experiment" => check_json(body, |request: experiments::StartExperimentRequest| {
            drop(request.into_definition(&Default::default(), true))
        }),
        method => check_grpc(method, body),
    }
}

fn check_json<T: DeserializeOwned>(body: &[u8], validate: impl FnOnce(T)) {
    if let Some(decoded) = decode_within(decoded_size::estimate_json(body), || parse_json_body(body).ok()) {
        validate(decoded);
    }
}

fn check_grpc(method: &str, body: &[u8]) {
    let Some(layout) = RequestLayout::for_method(&format!("/docent.v1.Docent/{method}")) else { return };
    let estimate = layout.decoded_bytes(body);
    let bytes = body.to_vec().into();
    macro_rules! decode {
        ($message:ty) => {
            decode_within(estimate, || from_bytes::<$message>("a request", bytes).ok())
        };
    }
    match method {
        "IngestEvents" => drop(decode!(v1::IngestEventsRequest)),
        "ImportUsers" => drop(decode!(v1::ImportUsersRequest)),
        "StartStudy" => drop(decode!(v1::StartStudyRequest)),
        "PutItems" => {
            for item in decode!(v1::PutItemsRequest).unwrap_or_default().items {
                let _outcome = Item::try_from(item).and_then(|item| item.validate());
            }
        }
        "RecommendBatch" => {
            for query in decode!(v1::RecommendBatchRequest).unwrap_or_default().queries {
                let _outcome = RecommendRequest::try_from(query).and_then(|query| query.rules.validate());
            }
        }
        "ChangeScenarios" => drop(decode!(v1::ChangeScenariosRequest).map(ScenarioChanges::try_from)),
        "ApplySchema" => {
            let schema = decode!(v1::ApplySchemaRequest).and_then(|request| request.schema);
            let _outcome = schema.map(|schema| SchemaSpec::try_from(schema).and_then(SchemaSpec::into_schema));
        }
        _ => {}
    }
}

/// Runs `decode`, and panics if its peak memory use far exceeds the gateway's `estimate` in bytes.
pub(crate) fn decode_within<T>(estimate: usize, decode: impl FnOnce() -> Option<T>) -> Option<T> {
    let mut decoded = None;
    let peak = peak_bytes(|| decoded = decode());
    let allowed = SLACK_BYTES + ESTIMATE_FACTOR * estimate;
    assert!(peak <= allowed, "decoding took {peak} bytes of memory, but the gateway reserves only {estimate}");
    decoded
}
