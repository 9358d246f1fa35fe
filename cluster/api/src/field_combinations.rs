//! Adds to the OpenAPI document which fields of a request go together, such as those that each kind of list takes.
//!
//! The combinations of training settings are in [`crate::training_combinations`].

use crate::conditions::{all_of, any_of, equals, has, has_matching, if_present, lacks, lacks_or_equals, require};
use crate::patterns;
use docent_types::experiment::DEFAULT_REFUND_TYPES;
use serde_json::{Value, json};

/// The fields of items that cannot be the product attribute, unless the schema declares an attribute of that name.
const BUILT_IN_ITEM_FIELDS: [&str; 6] = ["id", "item_id", "title", "description", "category", "categories"];

/// Adds the conditions to `schemas`, the named schemas of the document.
pub(crate) fn add_to(schemas: &mut Value) {
    for (name, condition) in [
        (
            "RecommendRequest",
            all_of([
                fields_of_each_list(),
                scores_belong_to_candidates(),
                pending_events_need_a_user(),
                values_have_one_subject_and_one_page(),
            ]),
        ),
        ("IngestEventsRequest", any_of([lacks(&["columns"]), if_present("events", json!({"maxItems": 0}))])),
        ("Reserve", count_or_share()),
        ("ChangePlacementRequest", fields_of_each_placement_action()),
        ("CreateKeyRequest", fields_of_each_kind_of_key()),
        ("StartExperimentRequest", purchases_are_not_default_refunds()),
        ("ArmRequest", any_of([lacks(&["version"]), lacks(&["schedule"])])),
        ("SetScheduleRequest", any_of([has("every"), has("after_events")])),
        ("StartModelUploadRequest", only_vectors_have_dim()),
        ("SearchRangeSpec", interval_or_choice()),
        ("ComparisonCandidate", version_or_training()),
        ("Schema", all_of([product_attribute_is_not_built_in(), rates_need_a_currency()])),
        ("EventType", all_of([only_positive_types_have_thresholds(), only_negative_types_undo()])),
        ("CollectorMapping", any_of([has("type"), lacks(&["item", "value"])])),
    ] {
        require(&mut schemas[name], condition);
    }
}

/// Returns the condition that a candidate with a stored version has nothing to train.
fn version_or_training() -> Value {
    let fields = ["settings", "weights", "item_attributes", "user_attributes"];
    any_of([lacks(&["version"]), all_of(fields.map(|field| if_present(field, json!({"maxProperties": 0}))))])
}

/// Returns a JSON Schema that says which fields each kind of list requires and forbids. The server enforces the same
/// rules in `docent_types::list_kind::SubjectFields`.
fn fields_of_each_list() -> Value {
    let has_user = any_of([has("user_id"), has("session_id")]);
    let has_only_page_item = all_of([has("item_id"), lacks(&["item_ids"])]);
    let has_related_value = has_matching("values", all_of([json!({"type": "object"}), has("related_to")]));
    let user_or_basket = any_of([
        all_of([
            any_of([has_user.clone(), has("user_vector"), has("scenario"), has_related_value]),
            lacks(&["item_ids", "events"]),
        ]),
        all_of([has("item_ids"), lacks(&["events"])]),
        all_of([has("events"), lacks(&["item_ids"])]),
    ]);
    let about_text = all_of([
        has("text"),
        if_present("list", json!({"enum": ["recommendations", "similar", null]})),
        lacks(&["item_ids", "events", "event_types", "category", "window", "user_vector", "candidate_scores"]),
    ]);
    let about_users_or_items = any_of([
        all_of([
            lacks_or_equals("list", "recommendations"),
            user_or_basket,
            lacks(&["event_types", "category", "window"]),
        ]),
        all_of([
            has_matching("list", json!({"enum": ["buy_again", "recently_viewed", "continue", "because_you_viewed"]})),
            has_user,
            lacks(&["item_ids", "events", "category", "window", "user_vector"]),
        ]),
        all_of([
            equals("list", "bought_together"),
            any_of([has_matching("item_ids", json!({"type": "array", "minItems": 1})), has_only_page_item.clone()]),
            lacks(&["events", "event_types", "category", "window", "user_vector"]),
        ]),
        all_of([
            equals("list", "similar"),
            any_of([
                has_matching("item_ids", json!({"type": "array", "minItems": 1, "maxItems": 1})),
                has_only_page_item,
            ]),
            lacks(&["events", "event_types", "category", "window", "user_vector"]),
        ]),
        all_of([
            has_matching("list", json!({"enum": ["popular", "trending"]})),
            lacks(&["item_ids", "events", "event_types", "user_vector"]),
        ]),
        all_of([equals("list", "latest"), lacks(&["item_ids", "events", "event_types", "window", "user_vector"])]),
    ]);
    any_of([about_text, all_of([lacks(&["text"]), about_users_or_items])])
}

fn values_have_one_subject_and_one_page() -> Value {
    let has_no_other_subject =
        all_of([lacks_or_equals("list", "recommendations"), lacks(&["text", "item_ids", "events", "user_vector"])]);
    let has_one_subject = any_of([if_present("values", lacks(&["related_to"])), has_no_other_subject]);
    any_of([lacks(&["values"]), all_of([lacks(&["cursor"]), has_one_subject])])
}

fn pending_events_need_a_user() -> Value {
    let are_empty = has_matching("pending_events", json!({"type": "array", "maxItems": 0}));
    any_of([lacks(&["pending_events"]), are_empty, has("user_id"), has("session_id")])
}

fn scores_belong_to_candidates() -> Value {
    any_of([lacks(&["candidate_scores"]), all_of([has("candidates"), lacks_or_equals("list", "recommendations")])])
}

fn only_vectors_have_dim() -> Value {
    any_of([
        all_of([equals("kind", "vectors"), has("dim")]),
        all_of([equals("kind", "ranker"), lacks(&["dim"])]),
        all_of([equals("kind", "encoder"), lacks(&["dim"])]),
    ])
}

fn count_or_share() -> Value {
    any_of([all_of([has("count"), lacks(&["share"])]), all_of([has("share"), lacks(&["count"])])])
}

/// Returns a JSON Schema that says which of `node`, `shard`, `from` and `to` each placement action requires and
/// forbids. The server enforces the same rules in [`crate::cluster::ChangePlacementRequest::into_change`], so change
/// both together.
fn fields_of_each_placement_action() -> Value {
    let has_one_shard = has_matching("shard", json!({"type": "string", "pattern": patterns::shard()}));
    any_of([
        all_of([
            has_matching("action", json!({"enum": ["drain", "resume", "remove"]})),
            has("node"),
            lacks(&["shard", "from", "to"]),
        ]),
        all_of([equals("action", "move"), has_one_shard.clone(), has("from"), has("to"), lacks(&["node"])]),
        all_of([equals("action", "split"), has("shard"), lacks(&["node", "from", "to"])]),
        all_of([equals("action", "cancel"), has_one_shard, lacks(&["node", "from", "to"])]),
    ])
}

/// Returns a JSON Schema that requires roles for a secret key, and allows the limits of a browser credential only for
/// the other kinds. The server enforces the same rules in `docent_types::api_key::ApiKey::validate`.
fn fields_of_each_kind_of_key() -> Value {
    let is_empty = |field| if_present(field, json!({"maxItems": 0}));
    any_of([
        all_of([
            lacks_or_equals("kind", "secret"),
            has_matching("roles", json!({"minItems": 1})),
            is_empty("origins"),
            is_empty("scenarios"),
            is_empty("attributes"),
            is_empty("event_types"),
        ]),
        all_of([has_matching("kind", json!({"enum": ["publishable", "signing"]})), is_empty("roles")]),
    ])
}

/// No type may be both a purchase and a refund. JSON Schema can state that only for the default refund types.
fn purchases_are_not_default_refunds() -> Value {
    let other_types = json!({"items": {"not": {"enum": DEFAULT_REFUND_TYPES}}});
    any_of([has("refund_types"), if_present("purchase_types", other_types)])
}

fn interval_or_choice() -> Value {
    let suits_its_scale = any_of([lacks_or_equals("log", false), if_present("low", json!({"exclusiveMinimum": 0}))]);
    any_of([
        all_of([has("low"), has("high"), suits_its_scale, lacks(&["one_of"])]),
        all_of([has("one_of"), lacks(&["low", "high", "log"])]),
    ])
}

fn product_attribute_is_not_built_in() -> Value {
    let mut alternatives = vec![if_present("product_attribute", json!({"not": {"enum": BUILT_IN_ITEM_FIELDS}}))];
    for name in BUILT_IN_ITEM_FIELDS {
        let is_declared = has_matching("item_attributes", has_matching(name, json!({"enum": ["text", "number"]})));
        alternatives.push(all_of([equals("product_attribute", name), is_declared]));
    }
    any_of(alternatives)
}

fn only_positive_types_have_thresholds() -> Value {
    any_of([equals("meaning", "positive"), lacks(&["likes_from", "dislikes_below"])])
}

fn only_negative_types_undo() -> Value {
    any_of([equals("meaning", "negative"), if_present("undoes", json!({"maxItems": 0}))])
}

fn rates_need_a_currency() -> Value {
    any_of([has("currency"), if_present("exchange_rates", json!({"maxProperties": 0}))])
}
