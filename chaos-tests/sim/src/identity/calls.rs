//! Encodes the identity workload's calls as HTTP requests, and decodes the responses.

use crate::http::{self, HttpFailure};
use crate::response_decoder;
use docent_checker::history::{
    CallOutcome, CallResponse, IdentityCall, IdentityOutcome, RecordedDegradationKind, RecordedUserState,
};
use serde_json::{Value, json};

/// The item id used in every event. The main workload must not use it, because its checkers count events per item.
const EVENT_ITEM: &str = "welcome";
/// The number of items to request. It covers most of the catalog, so a blocked item would appear if the block were
/// ignored.
const RESPONSE_ITEMS: u32 = 12;

pub(super) struct HttpRequest {
    pub(super) method: &'static str,
    pub(super) path: String,
    pub(super) body: Option<Value>,
}

pub(super) fn encode(user: &str, call: &IdentityCall) -> HttpRequest {
    let request = |method, path, body| HttpRequest { method, path, body };
    let user_path = format!("/v1/users/{user}");
    match call {
        IdentityCall::Event { event_id } => {
            // A merge changes the event's id and keeps its session, so the session identifies the event.
            let event = json!({
                "event_id": event_id, "session_id": event_id, "user_id": user, "item_id": EVENT_ITEM, "type": "like",
            });
            request("POST", "/v1/events".to_owned(), Some(json!({ "events": [event] })))
        }
        IdentityCall::DeleteEvent { event_id } => request("DELETE", format!("{user_path}/events/{event_id}"), None),
        IdentityCall::Merge { account } => {
            request("POST", format!("/v1/users/{account}/merge"), Some(json!({ "from": user })))
        }
        IdentityCall::OptOut { flag } => {
            request("PATCH", user_path, Some(json!({ "consent": { flag.to_string(): false } })))
        }
        IdentityCall::Block { item } => request("PATCH", user_path, Some(json!({ "block": [item] }))),
        IdentityCall::SetAttribute {} => request("PATCH", user_path, Some(json!({ "attributes": { "mark": "1" } }))),
        IdentityCall::Erase {} => request("DELETE", user_path, None),
        IdentityCall::Recommend {} => {
            request("POST", "/v1/recommend".to_owned(), Some(json!({ "user_id": user, "n": RESPONSE_ITEMS })))
        }
        IdentityCall::ReadUser {} => request("GET", user_path, None),
        IdentityCall::ReadStoredRecommendations {} => {
            request("GET", format!("{user_path}/recommendations/history"), None)
        }
    }
}

pub(super) fn decode(call: &IdentityCall, response: &Result<http::HttpResponse, HttpFailure>) -> IdentityOutcome {
    let response = match response {
        Ok(response) => response,
        Err(failure) if failure.is_unsent => return IdentityOutcome::Rejected { message: failure.kind.to_owned() },
        Err(failure) => return IdentityOutcome::Unknown { message: failure.kind.to_owned() },
    };
    let body = &response.body;
    let message = body["error"]["message"].as_str().unwrap_or("the response cannot be decoded").to_owned();
    let outcome = match (call, response.status) {
        (_, 409) => return IdentityOutcome::Conflict { message },
        (IdentityCall::Event { .. }, _) => Some(event_outcome(response)),
        (IdentityCall::Erase {}, 200) if body["was_stored"] == false => Some(IdentityOutcome::Absent {}),
        (IdentityCall::DeleteEvent { .. } | IdentityCall::ReadUser {}, 404) => Some(IdentityOutcome::Absent {}),
        (IdentityCall::ReadUser {}, 200) => user_state(body).map(IdentityOutcome::User),
        (IdentityCall::Recommend {}, 200) => decode_recommendation(body),
        (IdentityCall::ReadStoredRecommendations {}, 200) => {
            decode_stored_recommendations(body).map(IdentityOutcome::StoredRecommendations)
        }
        (_, 200) => Some(IdentityOutcome::Done {}),
        // Merges and erasures take several steps, so any other error may come after the first of them.
        _ => None,
    };
    outcome.unwrap_or(IdentityOutcome::Unknown { message })
}

fn event_outcome(response: &http::HttpResponse) -> IdentityOutcome {
    match response_decoder::decode_event_outcomes(1, response).remove(0) {
        CallOutcome::Ok(CallResponse::Event { outcome, .. }) if outcome.is_stored() => IdentityOutcome::Done {},
        CallOutcome::Ok(response) => IdentityOutcome::Rejected { message: format!("{response:?}") },
        CallOutcome::Rejected(error) => IdentityOutcome::Rejected { message: error.message },
        CallOutcome::Unknown(error) => IdentityOutcome::Unknown { message: error.message },
    }
}

fn user_state(body: &Value) -> Option<RecordedUserState> {
    Some(RecordedUserState {
        consent: response_decoder::decode_consent(&body["consent"])?,
        blocks: response_decoder::decode_strings(&body["blocks"])?,
        merged_into: body["merged_into"].as_str().map(str::to_owned),
        merged: response_decoder::decode_strings(&body["merged"])?,
    })
}

fn decode_recommendation(body: &Value) -> Option<IdentityOutcome> {
    let recommendation = response_decoder::decode_recommendation(body)?;
    Some(IdentityOutcome::Recommendations {
        recommendation_id: body["recommendation_id"].as_str()?.to_owned(),
        is_personal: recommendation.is_personalized(),
        has_user_state: !recommendation.has_degradation(RecordedDegradationKind::UserState),
        items: recommendation.items.into_iter().map(|item| item.id).collect(),
    })
}

fn decode_stored_recommendations(body: &Value) -> Option<Vec<String>> {
    let responses = body["recommendations"].as_array()?;
    responses.iter().map(|response| response["recommendation_id"].as_str().map(str::to_owned)).collect()
}
