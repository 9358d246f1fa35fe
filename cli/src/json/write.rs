//! Messages of the interface as JSON. Absent things are left out of lines, so that exports stay small.

use docent_api::errors::ErrorResponse;
use docent_api::users::{Consent, Profile};
use docent_proto::v1;
use docent_types::Error;
use serde_json::{Map, Value, json};

/// `map[key] = text` unless it is empty.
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

/// An `f32` that reads back as the same `f32`: the shortest decimal that no other `f32` is nearer to.
pub fn shortest_f32(value: f32) -> Value {
    // Through the decimal text: `Value` keeps an f64, and 0.1f32 as f64 would print as 0.10000000149011612.
    value.to_string().parse::<f64>().ok().and_then(serde_json::Number::from_f64).map_or(Value::Null, Value::Number)
}

/// An event, in the form of `POST /v1/events`; `timestamp` in milliseconds.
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

/// An item's metadata; with its state where `is_answer`.
pub fn item(item: &v1::Item, is_answer: bool) -> Value {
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
    if is_answer {
        map.insert("is_taken_down".to_owned(), item.is_taken_down.into());
        map.insert("events".to_owned(), item.events.into());
    }
    Value::Object(map)
}

/// Converts a profile to JSON.
pub fn profile(profile: &v1::Profile) -> Value {
    json!(Profile { user_id: profile.user_id.clone(), attributes: profile.attributes.clone() })
}

/// A user as an answer.
pub fn user(user: &v1::User) -> Value {
    let given = user.consent.unwrap_or(v1::Consent { collect: true, recommend: true, train: true });
    let consent = Consent { collect: given.collect, recommend: given.recommend, train: given.train };
    let mut object = json!({
        "user_id": user.user_id, "attributes": user.attributes, "blocks": user.blocks, "events": user.events,
        "consent": consent,
    });
    // Of most users there is nothing to say.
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

fn recommended_item(one: &v1::RecommendedItem) -> Value {
    let reason = |r: &v1::Reason| json!({ "item_id": r.item_id, "title": r.title, "contribution": shortest_f32(r.contribution) });
    let (reasons, item): (Vec<Value>, _) =
        (one.reasons.iter().map(reason).collect(), one.item.as_ref().map(|i| item(i, false)));
    json!({
        "id": one.id, "score": shortest_f32(one.score), "source": one.source, "reasons": reasons, "item": item,
        "probability": one.probability.map(shortest_f32),
    })
}

fn coverage(coverage: Option<&v1::Coverage>) -> Value {
    let v1::Coverage { asked, answered, items, degraded } = coverage.cloned().unwrap_or_default();
    let degraded: Vec<Value> =
        degraded.iter().map(|d| json!({ "kind": d.kind, "shard": d.shard, "node": d.node })).collect();
    json!({ "asked": asked, "answered": answered, "items": items, "degraded": degraded })
}

/// An answer to a query.
pub fn recommend_response(answer: &v1::RecommendResponse) -> Value {
    let model = answer.model.clone().unwrap_or_default();
    json!({
        "recommendation_id": answer.recommendation_id,
        "items": answer.items.iter().map(recommended_item).collect::<Vec<_>>(),
        "model": { "version": model.version, "arm": model.arm },
        "coverage": coverage(answer.coverage.as_ref()),
        "session": answer.session, "took_ms": shortest_f32(answer.took_ms),
        "profile": answer.profile.iter().map(|one| json!({ "stage": one.stage, "ms": shortest_f32(one.ms) })).collect::<Vec<_>>(),
        "scenario": answer.scenario.as_ref().map(|one| json!({ "name": one.name, "revision": one.revision })),
        "cursor": (!answer.cursor.is_empty()).then_some(&answer.cursor),
        "backfilled": answer.backfilled, "warnings": answer.warnings,
    })
}

/// The fate of an item in a list.
pub fn explanation(why: &v1::Explanation) -> Value {
    let feature = |one: &v1::Feature| json!({ "name": one.name, "value": one.value, "contribution": one.contribution });
    json!({
        "verdict": why.verdict, "message": why.message, "clause": why.clause, "rank": why.rank,
        "scored": why.scored.as_ref().map(recommended_item),
        "features": why.features.iter().map(feature).collect::<Vec<_>>(),
        "model": { "version": why.model.as_ref().map_or(0, |model| model.version) },
        "coverage": coverage(why.coverage.as_ref()),
    })
}

/// A replica on its way, or in a plan.
pub fn replica_move(m: &v1::ReplicaMove) -> Value {
    let from = (m.from > 0).then_some(m.from);
    json!({ "shard": m.shard, "from": from, "to": m.to, "cause": m.cause, "is_cancelled": m.is_cancelled })
}

/// The state of the cluster.
pub fn cluster(cluster: &v1::Cluster) -> Value {
    let members = |members: &[v1::Member]| -> Vec<Value> {
        members
            .iter()
            .map(|m| {
                json!({
                    "id": m.id, "internal_addr": m.internal_addr, "query_addr": m.query_addr, "zone": m.zone,
                    "is_alive": m.is_alive, "state": m.state,
                })
            })
            .collect()
    };
    let shards: Vec<Value> = cluster
        .shards
        .iter()
        .map(|s| {
            json!({
                "id": s.id, "slot_first": s.slot_first, "slot_end": s.slot_end, "nodes": s.nodes, "leader": s.leader,
                "move": s.r#move.as_ref().map(replica_move),
            })
        })
        .collect();
    let problems = cluster.problems.iter().map(|p| {
        let (shard, member) = (Some(&p.shard).filter(|shard| !shard.is_empty()), (p.member > 0).then_some(p.member));
        json!({ "kind": p.kind, "shard": shard, "member": member, "message": p.message })
    });
    json!({
        "cluster_id": cluster.cluster_id, "coordinators": members(&cluster.coordinators), "nodes": members(&cluster.nodes),
        "shards": shards, "metadata_index": cluster.metadata_index, "node": cluster.node, "is_ready": cluster.is_ready,
        "live_version": cluster.live_version, "replication": cluster.replication, "format": cluster.format,
        "problems": problems.collect::<Vec<_>>(),
    })
}

/// Converts training settings to JSON.
pub fn settings(settings: Option<&v1::TrainSettings>) -> Value {
    let given = docent_proto::convert::metadata::settings_from_proto(settings);
    serde_json::to_value(given).unwrap_or(Value::Null)
}

/// A training job.
pub fn job(job: &v1::Job) -> Value {
    let progress = job.progress.as_ref().map(|p| {
        json!({
            "phase": p.phase, "epoch": p.epoch, "epochs": p.epochs, "loss": p.loss, "seconds": p.seconds, "bytes": p.bytes,
        })
    });
    json!({
        "id": job.id, "state": job.state, "settings": settings(job.settings.as_ref()), "attempt": job.attempt,
        "driver": job.driver, "progress": progress, "error": job.error, "version": job.version,
        "created_ms": job.created_ms, "schema_revision": job.schema_revision, "waiting_reason": job.waiting_reason,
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

/// A search for settings.
pub fn study(study: &v1::Study) -> Value {
    let space: serde_json::Map<String, Value> = study
        .space
        .iter()
        .map(|d| {
            let values = match d.one_of.is_empty() {
                true => json!({ "low": d.low, "high": d.high, "log": d.log }),
                false => json!({ "one_of": d.one_of }),
            };
            (d.setting.clone(), values)
        })
        .collect();
    let tried: Vec<Value> = study
        .trial_results
        .iter()
        .map(|t| json!({ "job": t.job, "values": t.values, "score": t.score, "is_finished": t.is_finished }))
        .collect();
    json!({
        "name": study.name, "settings": settings(study.settings.as_ref()), "space": space, "trials": study.trials,
        "metric": study.metric, "trial_results": tried, "best_job": study.best_job, "is_finished": study.is_finished,
        "created_ms": study.created_ms,
    })
}

/// A model version.
pub fn model(model: &v1::Model) -> Value {
    let parts: Vec<Value> = model
        .parts
        .iter()
        .map(|p| {
            json!({
                "keyspace": p.keyspace, "slot_first": p.slot_first, "slot_end": p.slot_end, "hash": p.hash,
                "bytes": p.bytes,
            })
        })
        .collect();
    json!({
        "version": model.version, "state": model.state, "job": model.job, "settings": settings(model.settings.as_ref()),
        "metrics": model.metrics, "created_ms": model.created_ms, "parts": parts, "error": model.error,
        "parent": model.parent, "held_back": model.held_back, "comparison": model.comparison,
        "split_percent": model.split_percent,
    })
}

/// An error, as over HTTP.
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
