//! Converts the gRPC API's messages to JSON, for `--output json` and for exported lines.
//!
//! Errors, consent, profiles and training settings use the serde types of the HTTP API. The other messages are
//! converted by hand, because those types would change the output that scripts and imports read:
//!
//! - Exported items hold their times in milliseconds (`published_ms`). The HTTP type writes text, and drops a time that
//!   is outside the calendar's range.
//! - Exported users omit empty fields, which keeps exports small.
//! - An `f32`, such as an event's value or a score, must keep its shortest decimal form. See [`shortest_f32`].
//! - Jobs, models, studies, schedules, recommendations and the cluster's status have no conversion from gRPC back to
//!   the domain types, from which the HTTP types are built.

use docent_api::errors::ErrorResponse;
use docent_api::users::{Consent, Profile};
use docent_proto::v1;
use docent_types::Error;
use serde_json::{Map, Value, json};

/// Converts each element of a slice and returns the results as a JSON array.
pub fn array<T>(elements: &[T], convert: impl Fn(&T) -> Value) -> Value {
    elements.iter().map(convert).collect()
}

/// Maps the empty string, which stands for "absent" in gRPC, to `None`.
fn non_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

/// Maps the id 0, which stands for "absent" in gRPC, to `None`.
fn non_zero(id: u64) -> Option<u64> {
    (id > 0).then_some(id)
}

/// Inserts `text` under `key` unless it is empty.
fn insert_non_empty(map: &mut Map<String, Value>, key: &str, text: &str) {
    if !text.is_empty() {
        map.insert(key.to_owned(), text.into());
    }
}

fn insert_some<T: Into<Value>>(map: &mut Map<String, Value>, key: &str, value: Option<T>) {
    if let Some(value) = value {
        map.insert(key.to_owned(), value.into());
    }
}

/// Converts an `f32` to the shortest JSON number that parses back to the same `f32`, or to `null` if it is not finite.
pub fn shortest_f32(value: f32) -> Value {
    // Go through decimal text, because `Value` stores an f64 and `0.1f32 as f64` prints as 0.10000000149011612.
    value.to_string().parse::<f64>().ok().and_then(serde_json::Number::from_f64).map_or(Value::Null, Value::Number)
}

/// Converts an event to the form that `POST /v1/events` accepts, with `timestamp` in milliseconds.
pub fn event(event: &v1::Event) -> Value {
    let mut map = Map::new();
    insert_non_empty(&mut map, "event_id", &event.event_id);
    insert_non_empty(&mut map, "user_id", &event.user_id);
    insert_non_empty(&mut map, "item_id", &event.item_id);
    insert_non_empty(&mut map, "type", &event.r#type);
    insert_some(&mut map, "value", event.value.map(shortest_f32));
    insert_some(&mut map, "timestamp", event.timestamp_ms);
    insert_non_empty(&mut map, "session_id", &event.session_id);
    insert_non_empty(&mut map, "recommendation_id", &event.recommendation_id);
    insert_some(&mut map, "position", event.position);
    if !event.context.is_empty() {
        map.insert("context".to_owned(), json!(event.context));
    }
    Value::Object(map)
}

/// Converts an item to JSON. `with_status` adds whether it is taken down and its number of events.
pub fn item(item: &v1::Item, with_status: bool) -> Value {
    let mut map = Map::new();
    insert_non_empty(&mut map, "item_id", &item.item_id);
    insert_non_empty(&mut map, "title", &item.title);
    if !item.categories.is_empty() {
        map.insert("categories".to_owned(), json!(item.categories));
    }
    insert_non_empty(&mut map, "description", &item.description);
    insert_some(&mut map, "published_ms", item.published_ms);
    insert_some(&mut map, "available_from_ms", item.available_from_ms);
    insert_some(&mut map, "expires_ms", item.expires_ms);
    if !item.attributes.is_empty() {
        map.insert("attributes".to_owned(), json!(item.attributes));
    }
    if with_status {
        map.insert("is_taken_down".to_owned(), item.is_taken_down.into());
        map.insert("events".to_owned(), item.events.into());
    }
    Value::Object(map)
}

/// Converts a profile to JSON.
pub fn profile(profile: &v1::Profile) -> Value {
    json!(Profile { user_id: profile.user_id.clone(), attributes: profile.attributes.clone() })
}

/// Converts a user to JSON. A user without recorded consent allows everything.
pub fn user(user: &v1::User) -> Value {
    let consent = Consent::from(user.consent.map(docent_types::user::Consent::from).unwrap_or_default());
    let mut object = json!({
        "user_id": user.user_id, "attributes": user.attributes, "blocks": user.blocks, "events": user.events,
        "consent": consent,
    });
    // Most users were never merged or erased, so these fields are omitted when they are empty.
    if !user.merged_into.is_empty() {
        object["merged_into"] = json!(user.merged_into);
    }
    if !user.merged.is_empty() {
        object["merged"] = json!(user.merged);
    }
    if let Some(erased_ms) = user.last_erased_ms {
        object["last_erased_ms"] = json!(erased_ms);
    }
    object
}

fn reason(reason: &v1::Reason) -> Value {
    json!({ "item_id": reason.item_id, "title": reason.title, "contribution": shortest_f32(reason.contribution) })
}

fn recommended_item(recommended: &v1::RecommendedItem) -> Value {
    json!({
        "id": recommended.id,
        "score": shortest_f32(recommended.score),
        "source": recommended.source,
        "reasons": array(&recommended.reasons, reason),
        "item": recommended.item.as_ref().map(|metadata| item(metadata, false)),
        "probability": recommended.probability.map(shortest_f32),
    })
}

fn coverage(coverage: Option<&v1::Coverage>) -> Value {
    let v1::Coverage { asked, answered, items, degraded } = coverage.cloned().unwrap_or_default();
    let degraded = array(&degraded, |entry| json!({ "kind": entry.kind, "shard": entry.shard, "node": entry.node }));
    json!({ "asked": asked, "answered": answered, "items": items, "degraded": degraded })
}

/// Converts the response to a recommendation request to JSON.
pub fn recommend_response(response: &v1::RecommendResponse) -> Value {
    let model = response.model.clone().unwrap_or_default();
    let profile = array(&response.profile, |timing| json!({ "stage": timing.stage, "ms": shortest_f32(timing.ms) }));
    let scenario =
        response.scenario.as_ref().map(|scenario| json!({ "name": scenario.name, "revision": scenario.revision }));
    json!({
        "recommendation_id": response.recommendation_id,
        "items": array(&response.items, recommended_item),
        "model": { "version": model.version, "arm": model.arm },
        "coverage": coverage(response.coverage.as_ref()),
        "session": response.session,
        "took_ms": shortest_f32(response.took_ms),
        "profile": profile,
        "scenario": scenario,
        "cursor": non_empty(&response.cursor),
        "backfilled": response.backfilled,
        "warnings": response.warnings,
    })
}

fn feature(feature: &v1::Feature) -> Value {
    json!({ "name": feature.name, "value": feature.value, "contribution": feature.contribution })
}

/// Converts the explanation of why an item is or is not recommended to JSON.
pub fn explanation(explanation: &v1::Explanation) -> Value {
    json!({
        "verdict": explanation.verdict,
        "message": explanation.message,
        "clause": explanation.clause,
        "rank": explanation.rank,
        "scored": explanation.scored.as_ref().map(recommended_item),
        "features": array(&explanation.features, feature),
        "model": { "version": explanation.model.as_ref().map_or(0, |model| model.version) },
        "coverage": coverage(explanation.coverage.as_ref()),
    })
}

/// Converts a planned or running replica move to JSON. `from` is `null` for a replica that is newly added.
pub fn replica_move(replica_move: &v1::ReplicaMove) -> Value {
    let v1::ReplicaMove { shard, from, to, cause, is_cancelled, .. } = replica_move;
    json!({ "shard": shard, "from": non_zero(*from), "to": to, "cause": cause, "is_cancelled": is_cancelled })
}

fn member(member: &v1::Member) -> Value {
    json!({
        "id": member.id, "internal_addr": member.internal_addr, "query_addr": member.query_addr, "zone": member.zone,
        "is_alive": member.is_alive, "state": member.state,
    })
}

fn shard(shard: &v1::Shard) -> Value {
    json!({
        "id": shard.id, "slot_first": shard.slot_first, "slot_end": shard.slot_end, "nodes": shard.nodes,
        "leader": shard.leader, "move": shard.r#move.as_ref().map(replica_move),
    })
}

/// Converts the cluster's status to JSON.
pub fn cluster(cluster: &v1::Cluster) -> Value {
    let problems = array(&cluster.problems, |problem| {
        json!({
            "kind": problem.kind, "shard": non_empty(&problem.shard), "member": non_zero(problem.member),
            "message": problem.message,
        })
    });
    json!({
        "cluster_id": cluster.cluster_id,
        "coordinators": array(&cluster.coordinators, member),
        "nodes": array(&cluster.nodes, member),
        "shards": array(&cluster.shards, shard),
        "metadata_index": cluster.metadata_index,
        "node": cluster.node,
        "is_ready": cluster.is_ready,
        "live_version": cluster.live_version,
        "replication": cluster.replication,
        "format": cluster.format,
        "problems": problems,
    })
}

/// Converts training settings to JSON.
pub fn settings(settings: Option<&v1::TrainSettings>) -> Value {
    let raw_settings = docent_proto::convert::metadata::settings_from_proto(settings);
    serde_json::to_value(raw_settings).unwrap_or(Value::Null)
}

fn job_progress(progress: &v1::JobProgress) -> Value {
    let v1::JobProgress { phase, epoch, epochs, loss, seconds, bytes } = progress;
    json!({ "phase": phase, "epoch": epoch, "epochs": epochs, "loss": loss, "seconds": seconds, "bytes": bytes })
}

/// Converts a training job to JSON, without its progress history.
pub fn job(job: &v1::Job) -> Value {
    json!({
        "id": job.id, "state": job.state, "settings": settings(job.settings.as_ref()), "attempt": job.attempt,
        "driver": job.driver, "progress": job.progress.as_ref().map(job_progress), "error": job.error,
        "version": job.version, "created_ms": job.created_ms, "schema_revision": job.schema_revision,
        "waiting_reason": job.waiting_reason,
    })
}

/// Converts a schedule to JSON.
pub fn schedule(schedule: &v1::Schedule) -> Value {
    json!({
        "name": schedule.name, "settings": settings(schedule.settings.as_ref()), "every_ms": schedule.every_ms,
        "after_events": schedule.after_events, "runs": schedule.runs, "last_job": schedule.last_job,
        "since_ms": schedule.since_ms,
    })
}

fn search_range(dimension: &v1::Dimension) -> Value {
    if dimension.one_of.is_empty() {
        json!({ "low": dimension.low, "high": dimension.high, "log": dimension.log })
    } else {
        json!({ "one_of": dimension.one_of })
    }
}

fn trial(trial: &v1::Trial) -> Value {
    json!({ "job": trial.job, "values": trial.values, "score": trial.score, "is_finished": trial.is_finished })
}

/// Converts a hyperparameter study to JSON.
pub fn study(study: &v1::Study) -> Value {
    let space: Map<String, Value> =
        study.space.iter().map(|dimension| (dimension.setting.clone(), search_range(dimension))).collect();
    json!({
        "name": study.name, "settings": settings(study.settings.as_ref()), "space": space, "trials": study.trials,
        "metric": study.metric, "trial_results": array(&study.trial_results, trial), "best_job": study.best_job,
        "is_finished": study.is_finished, "created_ms": study.created_ms,
    })
}

fn model_part(part: &v1::ModelPart) -> Value {
    json!({
        "keyspace": part.keyspace, "slot_first": part.slot_first, "slot_end": part.slot_end, "hash": part.hash,
        "bytes": part.bytes,
    })
}

/// Converts a model version to JSON.
pub fn model(model: &v1::Model) -> Value {
    json!({
        "version": model.version, "state": model.state, "job": model.job, "settings": settings(model.settings.as_ref()),
        "metrics": model.metrics, "created_ms": model.created_ms, "parts": array(&model.parts, model_part),
        "error": model.error, "parent": model.parent, "held_back": model.held_back, "comparison": model.comparison,
        "split_percent": model.split_percent,
    })
}
/// Converts an error to the body that the HTTP API would return for it.
pub fn error(error: &Error) -> Value {
    json!(ErrorResponse { error: error.clone().into() })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_finite_f32_survives_its_json(bits in any::<u32>()) {
            let value = f32::from_bits(bits);
            prop_assume!(value.is_finite());
            let text = super::shortest_f32(value).to_string();
            let as_double: f64 = serde_json::from_str(&text).unwrap();
            #[allow(clippy::cast_possible_truncation, reason = "that is how a client gets its f32 back")]
            let back = as_double as f32;
            prop_assert_eq!(back.to_bits(), value.to_bits(), "{}", text);
        }
    }
}
