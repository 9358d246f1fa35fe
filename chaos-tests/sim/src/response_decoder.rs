//! Decodes the HTTP API's responses into the outcomes that a history records.

use crate::http;
use docent_checker::RecordedLogPosition;
use docent_checker::history::{
    CallError, CallOutcome, CallResponse, ClientCall, RecordedConsent, RecordedCoverage, RecordedDegradation,
    RecordedEventOutcome, RecordedItem, RecordedItemSource, RecordedRecommendation,
};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Decodes the response to a call. An undecodable response becomes an error of kind `unreadable`, which no guarantee
/// allows.
pub fn decode_outcome(call: &ClientCall, response: &http::HttpResponse) -> CallOutcome {
    if response.status == 404 && error_kind(&response.body) == Some("not_found") {
        return CallOutcome::Ok(CallResponse::Absent {});
    }
    if response.status == 200 && response.body["was_stored"] == false {
        return CallOutcome::Ok(CallResponse::Absent {});
    }
    if response.status != 200 {
        return decode_call_failure(call, &response.body);
    }
    let read = match call {
        ClientCall::Event { .. } => return decode_event_outcomes(1, response).remove(0),
        ClientCall::ReadConsent { .. } => decode_consent(&response.body).map(CallResponse::Consent),
        ClientCall::ReadBlocks { .. } => decode_strings(&response.body["item_ids"]).map(CallResponse::Blocks),
        ClientCall::ReadUser { .. } => decode_user(&response.body),
        ClientCall::ReadItem { .. } => decode_item(&response.body),
        ClientCall::Recommend { .. }
        | ClientCall::Similar { .. }
        | ClientCall::Popular { .. }
        | ClientCall::Trending { .. }
        | ClientCall::UserList(_) => decode_recommendation(&response.body).map(CallResponse::Recommendations),
        ClientCall::SetSchema { weight } => {
            response.body["revision"].as_u64().map(|revision| CallResponse::Schema { revision, weight: *weight })
        }
        ClientCall::ReadSchema {} => decode_schema(&response.body),
        ClientCall::ReadMetadata {} => decode_cluster_metadata(&response.body),
        ClientCall::Activate { .. } | ClientCall::RollBack {} => decode_activation(&response.body),
        ClientCall::Train {} => response.body["id"].as_u64().map(|job| CallResponse::Job { job }),
        _ => Some(CallResponse::Done {}),
    };
    read.map_or_else(|| undecodable_outcome(&response.body), CallOutcome::Ok)
}

/// Decodes the outcome of each event in a batch.
pub fn decode_event_outcomes(events: usize, response: &http::HttpResponse) -> Vec<CallOutcome> {
    if response.status != 200 {
        return vec![decode_failure(&response.body); events];
    }
    let results = response.body["results"].as_array().filter(|results| results.len() == events);
    let Some(results) = results else { return vec![undecodable_outcome(&response.body); events] };
    results.iter().map(decode_event).collect()
}

/// Decodes the outcome of each row of a page.
pub fn decode_row_outcomes(rows: &[ClientCall], response: &http::HttpResponse) -> Vec<CallOutcome> {
    if response.status != 200 {
        return vec![decode_failure(&response.body); rows.len()];
    }
    rows.iter().enumerate().map(|(index, call)| decode_row(call, &response.body["results"][index])).collect()
}

fn decode_row(call: &ClientCall, result: &Value) -> CallOutcome {
    match decode_recommendation(&result["answer"]) {
        Some(recommendation) => CallOutcome::Ok(CallResponse::Recommendations(recommendation)),
        None => decode_call_failure(call, result),
    }
}

fn decode_call_failure(call: &ClientCall, body: &Value) -> CallOutcome {
    let kind = error_kind(body).unwrap_or_default();
    if call.user_list().is_some_and(|call| call.is_absent_on_error(kind)) {
        return CallOutcome::Ok(CallResponse::Absent {});
    }
    decode_failure(body)
}

fn decode_event(result: &Value) -> CallOutcome {
    let name = result["outcome"].as_str().unwrap_or_default();
    match name.parse::<RecordedEventOutcome>() {
        Ok(outcome) => {
            let position = result["log_position"].as_str().and_then(|text| text.parse::<RecordedLogPosition>().ok());
            CallOutcome::Ok(CallResponse::Event { outcome, position })
        }
        Err(_) if name == "unknown" => CallOutcome::Unknown(decode_error(result)),
        Err(_) if name == "rejected" => CallOutcome::Rejected(decode_error(result)),
        Err(_) => undecodable_outcome(result),
    }
}

fn error_kind(body: &Value) -> Option<&str> {
    body["error"]["kind"].as_str()
}

fn decode_error(body: &Value) -> CallError {
    let message = body["error"]["message"].as_str().unwrap_or_default();
    CallError::new(error_kind(body).unwrap_or("unreadable"), message)
}

fn decode_failure(body: &Value) -> CallOutcome {
    match error_kind(body) {
        Some("unknown" | "deadline_exceeded") => CallOutcome::Unknown(decode_error(body)),
        Some(_) => CallOutcome::Rejected(decode_error(body)),
        None => undecodable_outcome(body),
    }
}

fn undecodable_outcome(body: &Value) -> CallOutcome {
    CallOutcome::Unknown(CallError::new("unreadable", body.to_string().chars().take(300).collect::<String>()))
}

pub(crate) fn decode_strings(value: &Value) -> Option<BTreeSet<String>> {
    value.as_array()?.iter().map(|text| text.as_str().map(str::to_owned)).collect()
}

pub(crate) fn decode_consent(body: &Value) -> Option<RecordedConsent> {
    let flag = |name: &str| body[name].as_bool();
    Some(RecordedConsent { collect: flag("collect")?, recommend: flag("recommend")?, train: flag("train")? })
}

fn decode_user(body: &Value) -> Option<CallResponse> {
    let pairs = body["attributes"].as_object()?.iter();
    let attributes: Option<BTreeMap<String, String>> =
        pairs.map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned()))).collect();
    Some(CallResponse::User {
        consent: decode_consent(&body["consent"])?,
        blocks: decode_strings(&body["blocks"])?,
        attributes: attributes?,
        events: body["events"].as_u64()?,
    })
}

fn decode_item(body: &Value) -> Option<CallResponse> {
    Some(CallResponse::Item {
        title: body["title"].as_str().unwrap_or_default().to_owned(),
        is_taken_down: body["is_taken_down"].as_bool()?,
        events: body["events"].as_u64()?,
    })
}

pub(crate) fn decode_recommendation(body: &Value) -> Option<RecordedRecommendation> {
    let scored = |item: &Value| {
        Some(RecordedItem {
            id: item["id"].as_str()?.to_owned(),
            score: item["score"].as_f64()? as f32,
            source: item["source"].as_str()?.parse::<RecordedItemSource>().ok()?,
        })
    };
    let items: Option<Vec<RecordedItem>> = body["items"].as_array()?.iter().map(scored).collect();
    Some(RecordedRecommendation {
        items: items?,
        version: body["model"]["version"].as_u64(),
        coverage: decode_coverage(&body["coverage"]),
        session: body["session"].as_str().filter(|token| !token.is_empty()).map(str::to_owned),
        oracle: None,
    })
}

fn decode_coverage(body: &Value) -> Option<RecordedCoverage> {
    let degraded = body["degraded"].as_array()?.iter().map(|degraded| {
        let kind = degraded["kind"].as_str()?.parse().ok()?;
        let shard = degraded["shard"].as_str()?.parse().ok()?;
        Some(RecordedDegradation { kind, shard })
    });
    Some(RecordedCoverage {
        asked: u32::try_from(body["asked"].as_u64()?).ok()?,
        answered: u32::try_from(body["answered"].as_u64()?).ok()?,
        items: body["items"].as_u64()?,
        degraded: degraded.collect::<Option<_>>()?,
    })
}

fn decode_schema(body: &Value) -> Option<CallResponse> {
    let weight = body["types"]["like"]["weight"].as_f64().map_or(1, |weight| weight as u32);
    Some(CallResponse::Schema { revision: body["revision"].as_u64()?, weight })
}

fn decode_cluster_metadata(body: &Value) -> Option<CallResponse> {
    Some(CallResponse::Metadata {
        live_version: body["live_version"].as_u64()?,
        index: body["metadata_index"].as_u64()?,
    })
}

fn decode_activation(body: &Value) -> Option<CallResponse> {
    Some(CallResponse::Activated { version: body["version"].as_u64()?, epoch: body["epoch"].as_u64()? })
}
