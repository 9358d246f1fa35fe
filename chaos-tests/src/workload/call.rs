//! Converts a history's calls to HTTP requests, and classifies each response as succeeded, rejected or unknown.

use crate::client::{HttpResponse, NodeClient};
use docent_checker::history::{
    CallError, CallOutcome, CallResponse, ClientCall, RecordedConsent, RecordedCoverage, RecordedDegradation,
    RecordedDegradationKind, RecordedEventOutcome, RecordedItem, RecordedRecommendation, UserListCall,
};
use docent_checker::{GroupName, RecordedLogPosition};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// Sends one call to a node and returns its outcome. Use [`send_events`] for a batch of events.
pub fn execute(client: &NodeClient, call: &ClientCall) -> CallOutcome {
    if let ClientCall::Event { .. } = call {
        return send_events(client, std::slice::from_ref(call))
            .pop()
            .unwrap_or_else(|| unreadable_outcome("no result"));
    }
    to_outcome(call, send_request(client, call))
}

/// Sends a query, and returns its outcome with the response's recommendation id.
pub(super) fn execute_query(client: &NodeClient, call: &ClientCall) -> (CallOutcome, Option<String>) {
    let response = send_request(client, call);
    let id = response.as_ref().ok().and_then(|(_, body)| body["recommendation_id"].as_str()).map(str::to_owned);
    (to_outcome(call, response), id)
}

fn to_outcome(call: &ClientCall, response: anyhow::Result<HttpResponse>) -> CallOutcome {
    match response {
        Ok((200, body)) => success_outcome(call, &body),
        Ok((404, _)) if can_be_absent(call) => CallOutcome::Ok(CallResponse::Absent {}),
        Ok((status, body)) => failure_outcome(call, status, &body["error"]),
        Err(error) => transport_error_outcome(&error),
    }
}

/// Requests the rows of one page and returns their outcomes in the same order.
pub fn send_rows(client: &NodeClient, calls: &[ClientCall]) -> Vec<CallOutcome> {
    let rows: Vec<&UserListCall> = calls.iter().filter_map(ClientCall::user_list).collect();
    match client.post("/v1/recommend:rows", &UserListCall::page_body(&rows)) {
        Ok((200, body)) => {
            calls.iter().enumerate().map(|(index, call)| row_outcome(call, &body["results"][index])).collect()
        }
        Ok((status, body)) => vec![error_status_outcome(status, &body["error"]); calls.len()],
        Err(error) => vec![transport_error_outcome(&error); calls.len()],
    }
}

fn row_outcome(call: &ClientCall, result: &Value) -> CallOutcome {
    match result.get("error") {
        Some(error) => failure_outcome(call, 200, error),
        None => success_outcome(call, &result["answer"]),
    }
}

fn success_outcome(call: &ClientCall, body: &Value) -> CallOutcome {
    match parse_response(call, body) {
        Ok(response) => CallOutcome::Ok(response),
        Err(reason) => unreadable_outcome(&format!("{reason}: {body}")),
    }
}

fn failure_outcome(call: &ClientCall, status: u16, error: &Value) -> CallOutcome {
    let error_kind = error["kind"].as_str().unwrap_or_default();
    if call.user_list().is_some_and(|call| call.is_absent_on_error(error_kind)) {
        return CallOutcome::Ok(CallResponse::Absent {});
    }
    error_status_outcome(status, error)
}

/// Sends events in one request and returns their outcomes in the same order.
pub fn send_events(client: &NodeClient, calls: &[ClientCall]) -> Vec<CallOutcome> {
    let events: Vec<Value> = calls.iter().filter_map(event_json).collect();
    post_events(client, &events)
}

/// Like [`send_events`], for events that refer to a recommendation.
pub(super) fn send_feedback(client: &NodeClient, calls: &[ClientCall], recommendation_id: &str) -> Vec<CallOutcome> {
    let mut events: Vec<Value> = calls.iter().filter_map(event_json).collect();
    for event in &mut events {
        event["recommendation_id"] = json!(recommendation_id);
    }
    post_events(client, &events)
}

/// Sends the impressions of the first items of one list as one entry of `impressions`. They share its outcome.
pub(super) fn send_impressions(
    client: &NodeClient,
    calls: &[ClientCall],
    recommendation_id: &str,
    should_defer: bool,
) -> Vec<CallOutcome> {
    let user_id = calls.first().and_then(ClientCall::user);
    let item_ids: Vec<Value> = calls.iter().filter_map(event_json).map(|event| event["item_id"].clone()).collect();
    let list = json!({ "user_id": user_id, "recommendation_id": recommendation_id, "item_ids": item_ids });
    let outcome = match client.post("/v1/events", &json!({ "impressions": [list], "defer": should_defer })) {
        Ok((200, body)) => event_outcome(&body["results"][0]),
        Ok((status, body)) => error_status_outcome(status, &body["error"]),
        Err(error) => transport_error_outcome(&error),
    };
    vec![outcome; calls.len()]
}

/// Returns the id under which the history knows an item of `impressions`. It is independent of the id that the cluster
/// derives, so a second copy counts as a duplicate under whichever id it is stored.
pub(crate) fn impression_id(recommendation_id: &str, item: &str) -> String {
    format!("seen-{recommendation_id}-{item}")
}

fn post_events(client: &NodeClient, events: &[Value]) -> Vec<CallOutcome> {
    let mut body = json!({ "events": events });
    // Few requests are deferred, because each stops its client for up to a second.
    if events.first().and_then(|event| event["event_id"].as_str()).is_some_and(|id| id.ends_with("37")) {
        body["defer"] = json!(true);
    }
    match client.post("/v1/events", &body) {
        Ok((200, body)) => (0..events.len()).map(|index| event_outcome(&body["results"][index])).collect(),
        Ok((status, body)) => vec![error_status_outcome(status, &body["error"]); events.len()],
        Err(error) => vec![transport_error_outcome(&error); events.len()],
    }
}

/// Returns the JSON form of an event, or `None` if the call is not an event.
fn event_json(call: &ClientCall) -> Option<Value> {
    let ClientCall::Event { event_id, user, item, event_type } = call else { return None };
    Some(json!({ "event_id": event_id, "user_id": user, "item_id": item, "type": event_type }))
}

fn event_outcome(result: &Value) -> CallOutcome {
    let outcome_name = result["outcome"].as_str().unwrap_or_default();
    match (outcome_name, outcome_name.parse::<RecordedEventOutcome>()) {
        (_, Ok(outcome)) => {
            let position = result["log_position"].as_str().and_then(|text| text.parse::<RecordedLogPosition>().ok());
            CallOutcome::Ok(CallResponse::Event { outcome, position })
        }
        ("rejected", _) => CallOutcome::Rejected(parse_call_error(&result["error"], "rejected")),
        ("unknown", _) => CallOutcome::Unknown(parse_call_error(&result["error"], "unknown")),
        _ => unreadable_outcome(&format!("an event's result cannot be read: {result}")),
    }
}

fn send_request(client: &NodeClient, call: &ClientCall) -> anyhow::Result<HttpResponse> {
    let empty_body = json!({});
    match call {
        ClientCall::Event { .. } => client.post("/v1/events", &json!({ "events": [event_json(call)] })),
        ClientCall::DeleteEvent { event_id, user } => client.delete(&format!("/v1/users/{user}/events/{event_id}")),
        ClientCall::SetSchema { weight } => client.put("/v1/schema", &schema(*weight)),
        ClientCall::ReadSchema {} => client.get("/v1/schema"),
        ClientCall::SetConsent { user, consent } => {
            client.put(&format!("/v1/users/{user}/consent"), &serde_json::to_value(consent)?)
        }
        ClientCall::ReadConsent { user } => client.get(&format!("/v1/users/{user}/consent")),
        ClientCall::SetBlocks { user, items } => {
            client.put(&format!("/v1/users/{user}/blocks"), &json!({ "item_ids": items }))
        }
        ClientCall::ReadBlocks { user } => client.get(&format!("/v1/users/{user}/blocks")),
        ClientCall::PutUser { user, attributes } => {
            client.put(&format!("/v1/users/{user}"), &json!({ "attributes": attributes }))
        }
        ClientCall::ReadUser { user } => client.get(&format!("/v1/users/{user}")),
        ClientCall::EraseUser { user } => client.delete(&format!("/v1/users/{user}")),
        ClientCall::PutItem { item, title } => client.put(&format!("/v1/items/{item}"), &json!({ "title": title })),
        ClientCall::ReadItem { item } => client.get(&format!("/v1/items/{item}")),
        ClientCall::FindItems { title } => client.get(&format!("/v1/items?title={title}")),
        ClientCall::DeleteItem { item } => client.delete(&format!("/v1/items/{item}")),
        ClientCall::TakeDown { item } => client.post(&format!("/v1/items/{item}:take-down"), &empty_body),
        ClientCall::Restore { item } => client.post(&format!("/v1/items/{item}:restore"), &empty_body),
        ClientCall::Recommend { user, n, exclude, session } => {
            let mut body = json!({ "user_id": user, "n": n, "exclude_ids": exclude });
            if let Some(session) = session {
                body["session"] = json!(session);
            }
            client.post("/v1/recommend", &body)
        }
        ClientCall::Similar { item, n } => client.get(&format!("/v1/items/{item}/similar?n={n}")),
        ClientCall::Popular { n } => client.get(&format!("/v1/popular?n={n}")),
        ClientCall::Trending { n } => client.get(&format!("/v1/trending?n={n}")),
        ClientCall::UserList(call) => client.post("/v1/recommend", &call.request_body()),
        ClientCall::ReadMetadata {} => client.get("/v1/cluster"),
        ClientCall::Activate { version } => client.post(&format!("/v1/models/{version}:activate"), &empty_body),
        ClientCall::RollBack {} => client.post("/v1/models:rollback", &empty_body),
        ClientCall::Train {} => client.post("/v1/jobs", &empty_body),
    }
}

/// Builds a schema whose only event type is `like`, with the given weight.
fn schema(weight: u32) -> Value {
    json!({ "types": { "like": { "meaning": "positive", "weight": weight, "hides": "always" } } })
}

/// Returns true if status 404 is a valid result of the call rather than an error.
fn can_be_absent(call: &ClientCall) -> bool {
    matches!(
        call,
        ClientCall::ReadItem { .. }
            | ClientCall::DeleteItem { .. }
            | ClientCall::TakeDown { .. }
            | ClientCall::Restore { .. }
            | ClientCall::ReadUser { .. }
            | ClientCall::ReadConsent { .. }
            | ClientCall::ReadBlocks { .. }
            | ClientCall::DeleteEvent { .. }
            | ClientCall::Similar { .. }
            | ClientCall::Activate { .. }
    )
}

fn parse_response(call: &ClientCall, body: &Value) -> Result<CallResponse, serde_json::Error> {
    Ok(match call {
        ClientCall::EraseUser { .. } if body["was_stored"] == false => CallResponse::Absent {},
        ClientCall::ReadConsent { .. } => CallResponse::Consent(deserialize(body)?),
        ClientCall::ReadBlocks { .. } => CallResponse::Blocks(deserialize::<BlocksBody>(body)?.item_ids),
        ClientCall::ReadUser { .. } => {
            let UserBody { attributes, consent, blocks, events } = deserialize(body)?;
            CallResponse::User { consent, blocks, attributes, events }
        }
        ClientCall::FindItems { .. } => {
            let items: Vec<ItemBody> = deserialize(&body["items"])?;
            CallResponse::FoundItems(items.into_iter().map(|item| (item.item_id, item.is_taken_down)).collect())
        }
        ClientCall::ReadItem { .. } => {
            let ItemBody { title, is_taken_down, events, .. } = deserialize(body)?;
            CallResponse::Item { title, is_taken_down, events }
        }
        ClientCall::Recommend { .. }
        | ClientCall::Similar { .. }
        | ClientCall::Popular { .. }
        | ClientCall::Trending { .. }
        | ClientCall::UserList(_) => CallResponse::Recommendations(to_recorded_recommendation(deserialize(body)?)),
        ClientCall::SetSchema { weight } => {
            CallResponse::Schema { revision: deserialize::<RevisionBody>(body)?.revision, weight: *weight }
        }
        ClientCall::ReadSchema {} => {
            let SchemaBody { revision, types } = deserialize(body)?;
            let weight = types.get("like").and_then(|like| like.weight).map_or(1, |weight| weight as u32);
            CallResponse::Schema { revision, weight }
        }
        ClientCall::ReadMetadata {} => {
            let ClusterBody { live_version, metadata_index } = deserialize(body)?;
            CallResponse::Metadata { live_version, index: metadata_index }
        }
        ClientCall::Activate { .. } | ClientCall::RollBack {} => {
            let ActivationBody { version, epoch } = deserialize(body)?;
            CallResponse::Activated { version, epoch }
        }
        ClientCall::Train {} => CallResponse::Job { job: deserialize::<JobBody>(body)?.id },
        _ => CallResponse::Done {},
    })
}

fn deserialize<T: DeserializeOwned>(body: &Value) -> Result<T, serde_json::Error> {
    T::deserialize(body)
}

#[derive(Deserialize)]
struct BlocksBody {
    item_ids: BTreeSet<String>,
}

#[derive(Deserialize)]
struct UserBody {
    #[serde(default)]
    attributes: BTreeMap<String, String>,
    consent: RecordedConsent,
    blocks: BTreeSet<String>,
    events: u64,
}

#[derive(Deserialize)]
struct ItemBody {
    item_id: String,
    #[serde(default)]
    title: String,
    is_taken_down: bool,
    events: u64,
}

#[derive(Deserialize)]
struct RevisionBody {
    revision: u64,
}

#[derive(Deserialize)]
struct SchemaBody {
    revision: u64,
    types: BTreeMap<String, EventTypeBody>,
}

#[derive(Deserialize)]
struct EventTypeBody {
    weight: Option<f64>,
}

#[derive(Deserialize)]
struct ClusterBody {
    live_version: u64,
    metadata_index: u64,
}

#[derive(Deserialize)]
struct ActivationBody {
    version: u64,
    #[serde(default)]
    epoch: u64,
}

#[derive(Deserialize)]
struct JobBody {
    id: u64,
}

#[derive(Deserialize)]
struct RecommendationBody {
    items: Vec<RecommendedItemBody>,
    model: Option<ModelBody>,
    coverage: Option<CoverageBody>,
    session: Option<String>,
}

#[derive(Deserialize)]
struct RecommendedItemBody {
    id: String,
    score: f32,
    source: docent_checker::history::RecordedItemSource,
}

#[derive(Deserialize)]
struct ModelBody {
    version: u64,
}

#[derive(Deserialize)]
struct CoverageBody {
    asked: u32,
    answered: u32,
    #[serde(default)]
    items: u64,
    #[serde(default)]
    degraded: Vec<DegradationBody>,
}

/// An entry of `coverage.degraded`. The response also names the node, which the history does not record.
#[derive(Deserialize)]
struct DegradationBody {
    kind: RecordedDegradationKind,
    shard: GroupName,
}

fn to_recorded_coverage(body: CoverageBody) -> RecordedCoverage {
    let CoverageBody { asked, answered, items, degraded } = body;
    let degraded = degraded.into_iter().map(|entry| RecordedDegradation { kind: entry.kind, shard: entry.shard });
    RecordedCoverage { asked, answered, items, degraded: degraded.collect() }
}

fn to_recorded_recommendation(body: RecommendationBody) -> RecordedRecommendation {
    let items = body.items.into_iter().map(|item| RecordedItem { id: item.id, score: item.score, source: item.source });
    RecordedRecommendation {
        items: items.collect(),
        version: body.model.map(|model| model.version),
        coverage: body.coverage.map(to_recorded_coverage),
        session: body.session,
        oracle: None,
    }
}

fn parse_call_error(error: &Value, default_kind: &str) -> CallError {
    CallError::new(error["kind"].as_str().unwrap_or(default_kind), error["message"].as_str().unwrap_or_default())
}

/// Classifies an error response. If the node timed out, failed internally or does not know the outcome, a write may
/// have been applied, so the outcome is unknown.
fn error_status_outcome(status: u16, error: &Value) -> CallOutcome {
    let call_error = parse_call_error(error, &format!("http_{status}"));
    match call_error.kind.as_str() {
        "unknown" | "deadline_exceeded" | "internal" | "corrupt" => CallOutcome::Unknown(call_error),
        _ => CallOutcome::Rejected(call_error),
    }
}

/// Classifies a request that got no response. Only a failure to connect proves that the request was not applied.
fn transport_error_outcome(error: &anyhow::Error) -> CallOutcome {
    let kind = match error.downcast_ref::<ureq::Error>() {
        Some(ureq::Error::Timeout(_)) => "timeout",
        Some(ureq::Error::Io(io)) if io.kind() == std::io::ErrorKind::ConnectionRefused => "refused",
        Some(ureq::Error::ConnectionFailed | ureq::Error::HostNotFound) => "refused",
        _ => "reset",
    };
    let call_error = CallError::new(kind, format!("{error:#}"));
    if kind == "refused" { CallOutcome::Rejected(call_error) } else { CallOutcome::Unknown(call_error) }
}

/// Returns the outcome for a response that cannot be parsed. It is unknown, because the request may have been applied.
fn unreadable_outcome(reason: &str) -> CallOutcome {
    let message: String = reason.chars().take(200).collect();
    CallOutcome::Unknown(CallError::new("unreadable", message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_results_are_classified_as_ok_rejected_or_unknown() {
        let accepted = event_outcome(&json!({ "outcome": "accepted", "log_position": "users/5@4" }));
        let position = "users/5@4".parse().ok();
        assert_eq!(
            accepted,
            CallOutcome::Ok(CallResponse::Event { outcome: RecordedEventOutcome::Accepted, position })
        );
        let unknown = event_outcome(&json!({ "outcome": "unknown", "error": { "kind": "unknown", "message": "m" } }));
        assert_eq!(unknown, CallOutcome::Unknown(CallError::new("unknown", "m")));
        let rejected = event_outcome(&json!({ "outcome": "rejected", "error": { "kind": "invalid" } }));
        assert!(matches!(rejected, CallOutcome::Rejected(error) if error.kind == "invalid"));
        assert!(
            matches!(event_outcome(&Value::Null), CallOutcome::Unknown(_)),
            "a response without a result should give an unknown outcome"
        );
    }

    #[test]
    fn errors_after_which_a_write_may_have_been_applied_are_unknown() {
        let classify = |status, kind: &str| error_status_outcome(status, &json!({ "kind": kind, "message": "m" }));
        assert!(matches!(classify(504, "deadline_exceeded"), CallOutcome::Unknown(_)));
        assert!(matches!(classify(503, "unavailable"), CallOutcome::Rejected(_)));
        assert!(matches!(classify(500, "internal"), CallOutcome::Unknown(_)));
        assert!(
            matches!(error_status_outcome(502, &Value::Null), CallOutcome::Rejected(error) if error.kind == "http_502")
        );
    }

    #[test]
    fn only_a_refused_connection_proves_that_a_write_was_not_applied() {
        let error = |io: std::io::ErrorKind| anyhow::Error::from(ureq::Error::Io(io.into()));
        assert!(matches!(
            transport_error_outcome(&error(std::io::ErrorKind::ConnectionRefused)),
            CallOutcome::Rejected(_)
        ));
        assert!(matches!(
            transport_error_outcome(&error(std::io::ErrorKind::ConnectionReset)),
            CallOutcome::Unknown(_)
        ));
    }

    #[test]
    fn a_recorded_recommendation_keeps_its_version_items_and_coverage() {
        let body = json!({
            "items": [{ "id": "i1", "score": 0.5, "source": "model", "reasons": [] }], "model": { "version": 3 },
            "coverage": { "asked": 4, "answered": 3, "items": 9, "degraded": [{ "kind": "missing_shard", "shard": "items/2", "node": 103 }] },
            "session": "01", "took_ms": 1.5, "recommendation_id": "x",
        });
        let recommend = ClientCall::Recommend { user: "u1".into(), n: 1, exclude: BTreeSet::new(), session: None };
        let Ok(CallResponse::Recommendations(recommendation)) = parse_response(&recommend, &body) else {
            panic!("expected a listing")
        };
        assert_eq!(
            (recommendation.version, recommendation.items.len(), recommendation.has_full_coverage()),
            (Some(3), 1, false)
        );
        assert!(
            recommendation.has_degradation(RecordedDegradationKind::MissingShard) && recommendation.is_personalized()
        );
    }
}
