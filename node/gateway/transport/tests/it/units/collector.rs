//! Tests the translation of messages. `chaos-tests/tests/it/collector.rs` tests what depends on stored data.

use docent_gateway::data::events::EventInput;
use docent_handlers::collector::body::BodyKind;
use docent_handlers::collector::split_off_batch;
use docent_handlers::collector::track::{OrderCall, TrackedEvent};
use docent_handlers::collector::translate::CollectorCaller::{self, PublishableKey, Server, UserToken};
use docent_handlers::collector::translate::{CollectorPlan, translate};
use docent_types::schema::Schema;
use docent_types::schema::attribute::AttributeType;
use docent_types::schema::collector::CollectorMapping;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const NOW_MS: i64 = 1_800_000_000_000;

fn plan_with(schema: &Schema, caller: CollectorCaller<'_>, messages: &[Value]) -> CollectorPlan {
    translate(json!({ "batch": messages }).to_string().as_bytes(), BodyKind::Batch, caller, schema, NOW_MS).unwrap()
}

fn plan(caller: CollectorCaller<'_>, messages: &[Value]) -> CollectorPlan {
    let mut schema = Schema::default();
    schema.attributes.users.insert("plan".to_owned(), AttributeType::Text);
    plan_with(&schema, caller, messages)
}

fn events(plan: &CollectorPlan) -> Vec<EventInput> {
    plan.tracked_events.iter().flat_map(TrackedEvent::to_inputs).collect()
}

/// Returns each event as its type, item and value.
fn summaries(plan: &CollectorPlan) -> Vec<String> {
    let describe = |event: EventInput| format!("{} {} {:?}", event.event_type.unwrap(), event.item_id, event.value);
    events(plan).into_iter().map(describe).collect()
}

/// Returns each unused input as its reason, name and count.
fn unused(plan: &CollectorPlan) -> Vec<String> {
    let entries = plan.unused.iter();
    entries
        .map(|((reason, name), count)| format!("{} {} {count}", reason.name(), name.as_deref().unwrap_or("-")))
        .collect()
}

fn track(event: &str, properties: Value) -> Value {
    json!({ "type": "track", "event": event, "messageId": "m", "userId": "ann", "properties": properties })
}

fn view_with(fields: Value) -> Value {
    let mut message = track("Product Viewed", json!({ "product_id": "lamp" }));
    message.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    message
}

#[test]
fn an_order_becomes_one_purchase_for_each_product_with_the_order_as_session_and_its_amount_as_value() {
    let products = json!([
        { "product_id": "lamp", "sku": "L-1", "price": 9.5, "quantity": 2, "recommendation_id": "r1", "position": 3 },
        { "name": "gift wrap" },
        { "sku": 77, "price": "4" },
        { "product_id": "lamp", "price": "free" },
    ]);
    let plan = plan(Server, &[track("order_completed", json!({ "order_id": 17, "total": 99, "products": products }))]);
    assert_eq!(summaries(&plan), ["purchase lamp Some(19.0)", "purchase 77 Some(4.0)", "purchase lamp None"]);
    assert_eq!(unused(&plan), ["no_item order_completed 1", "invalid_property price 1"]);

    let events = events(&plan);
    let event_ids: Vec<&str> = events.iter().filter_map(|event| event.event_id.as_deref()).collect();
    assert_eq!(event_ids, ["m:1", "m:3", "m:4"]);
    assert!(events.iter().all(|event| event.session_id.as_deref() == Some("17")));
    assert_eq!((events[0].recommendation_id.as_deref(), events[0].position), (Some("r1"), Some(3)));
    assert_eq!((events[1].recommendation_id.as_deref(), events[1].position), (None, None));
}

#[test]
fn only_purchases_refunds_and_ratings_have_values_and_a_checkout_is_no_purchase() {
    let unpriced = json!({ "revenue": 40, "products": [{ "product_id": "a", "quantity": 3 }, { "product_id": "b" }] });
    let plan = plan(
        Server,
        &[
            track("Order Completed", unpriced.clone()),
            track("Order Refunded", unpriced.clone()),
            track("Order Cancelled", json!({ "products": [{ "product_id": "a", "price": 2 }] })),
            track("Product Reviewed", json!({ "product_id": "a", "rating": "5" })),
            track("Product Added", json!({ "product_id": "a", "price": 2 })),
            track("Checkout Started", unpriced.clone()),
            track("Order Updated", unpriced),
            track("Order Refunded", json!({ "id": "o1" })),
            track("Order Refunded", json!({ "order_id": "o1" })),
        ],
    );
    let expected = [
        "purchase a Some(30.0)",
        "purchase b Some(10.0)",
        "refund a None",
        "refund b None",
        "cancel a Some(2.0)",
        "review a Some(5.0)",
        "add_to_cart a None",
    ];
    assert_eq!(summaries(&plan), expected);
    let expected = ["ignored_event Checkout Started 1", "ignored_event Order Updated 1", "no_item Order Refunded 1"];
    assert_eq!(unused(&plan), expected);
    let orders = plan.tracked_events.iter().filter(|tracked| tracked.order_call.is_some());
    assert_eq!(orders.map(TrackedEvent::session_id).collect::<Vec<_>>(), [Some("o1")]);
}

#[test]
fn the_lines_of_an_order_share_its_discount_but_not_its_tax_or_shipping() {
    for (amounts, paid) in [
        (json!({ "discount": 20, "coupon": "SPRING" }), 80.0),
        (json!({ "discount": -20, "subtotal": 100, "total": 105, "tax": 20, "shipping": 5 }), 80.0),
        (json!({ "revenue": 100, "subtotal": 90, "total": 104, "tax": 9, "shipping": 5 }), 90.0),
        (json!({ "coupon": "SPRING", "total": 75, "shipping": 5 }), 70.0),
        (json!({ "discount": 120 }), 0.0),
        // The prices are net of the discount, include the tax, or are only some of the order's.
        (json!({ "discount": 20, "total": 105, "shipping": 5 }), 100.0),
        (json!({ "revenue": 84, "total": 100, "tax": 16 }), 100.0),
        (json!({ "total": 150 }), 100.0),
    ] {
        let mut properties = amounts.clone();
        properties["order_id"] = json!("o1");
        properties["products"] = json!([{ "sku": "a", "price": 25, "quantity": 3 }, { "sku": "b", "price": 25 }]);
        let order =
            plan(Server, &[track("Order Completed", properties)]).tracked_events[0].to_order(NOW_MS, String::new);
        assert_eq!(
            Vec::from_iter(order.lines.iter().filter_map(|line| line.paid)),
            [0.75 * paid, 0.25 * paid],
            "{amounts}"
        );
    }
}

#[test]
fn only_a_server_changes_an_order() {
    let order = json!({ "order_id": "o1", "products": [{ "sku": "a", "price": 25 }] });
    let messages =
        ["Completed", "Updated", "Cancelled", "Refunded"].map(|verb| track(&format!("Order {verb}"), order.clone()));
    let calls =
        |caller| Vec::from_iter(plan(caller, &messages).tracked_events.iter().filter_map(|tracked| tracked.order_call));
    assert_eq!(calls(Server), [OrderCall::Completed, OrderCall::Updated, OrderCall::Cancelled, OrderCall::Refunded]);
    assert_eq!(calls(UserToken("ann")), []);
}

#[test]
fn the_schema_adds_overrides_and_disables_mappings() {
    let mut schema = Schema::default();
    for (name, event_type, item, value) in [
        ("Video Played", Some("play"), Some("video.id"), Some("seconds")),
        ("Queue Saved", Some("save"), Some("queue.videos.id"), Some("queue.videos.length")),
        ("Videos Liked", Some("like"), Some("ids"), Some("weight")),
        ("Order Completed", Some("purchase"), Some("products.sku"), None),
        ("Product Removed", None, None, None),
    ] {
        let [event_type, item, value] = [event_type, item, value].map(|text| text.map(str::to_owned));
        schema.collector.insert(name.to_owned(), CollectorMapping { event_type, item, value });
    }
    let messages = [
        track("videoPlayed", json!({ "video": { "id": 5 }, "seconds": 12 })),
        track("Queue Saved", json!({ "queue": { "videos": [{ "id": "a", "length": 1 }, { "id": "b" }] } })),
        track("Videos Liked", json!({ "ids": ["c", 6], "weight": 2 })),
        track("Order Completed", json!({ "products": [{ "product_id": "lamp", "sku": "L-1", "price": 3 }] })),
        track("Product Removed", json!({ "product_id": "lamp" })),
        track("Signed Up", json!({})),
    ];
    let plan = plan_with(&schema, Server, &messages);
    let expected = [
        "play 5 Some(12.0)",
        "save a Some(1.0)",
        "save b None",
        "like c Some(2.0)",
        "like 6 Some(2.0)",
        "purchase L-1 Some(3.0)",
    ];
    assert_eq!(summaries(&plan), expected);
    assert_eq!(unused(&plan), ["unmapped_event Signed Up 1", "ignored_event Product Removed 1"]);
}

#[test]
fn event_ids_are_stable_distinct_and_short_enough_for_browsers() {
    let long_id = format!("node-next-1714557600000-{}", "a".repeat(36));
    let messages = [
        view_with(json!({ "messageId": long_id })),
        view_with(json!({ "messageId": format!("{long_id}b") })),
        view_with(json!({ "messageId": "m:1" })),
        view_with(json!({ "messageId": "m", "properties": { "products": ["lamp"] } })),
        view_with(json!({ "messageId": "x".repeat(48), "properties": { "products": vec!["lamp"; 1_000] } })),
        view_with(json!({ "messageId": null, "timestamp": "2026-01-01T00:00:00Z" })),
    ];
    let [first, repeated] = [0; 2].map(|_| events(&plan(Server, &messages)));
    assert_eq!(first, repeated);
    let event_ids: BTreeSet<String> = first.into_iter().filter_map(|event| event.event_id).collect();
    assert_eq!(event_ids.len(), 1_005);
    assert!(event_ids.iter().all(|event_id| event_id.len() <= 56));
}

#[test]
fn the_time_is_timestamp_then_original_timestamp_then_the_arrival() {
    let plan = plan(
        Server,
        &[
            view_with(
                json!({ "timestamp": "2024-05-01T12:00:00.123456+02:00", "originalTimestamp": "2025-01-01T00:00:00Z" }),
            ),
            view_with(json!({ "timestamp": null, "originalTimestamp": "2024-05-01T10:00:00.000Z" })),
            view_with(json!({})),
            view_with(json!({ "timestamp": 1_714_557_600 })),
            view_with(json!({ "timestamp": "yesterday" })),
        ],
    );
    let times: Vec<Option<i64>> = events(&plan).iter().map(|event| event.timestamp_ms).collect();
    assert_eq!(times, [Some(1_714_557_600_123), Some(1_714_557_600_000), None]);
    assert_eq!(unused(&plan), ["malformed_message timestamp 2"]);
}

#[test]
fn an_event_keeps_its_session_device_and_locale_and_nothing_else_of_the_context() {
    let context = json!({
        "sessionId": 1_714_557_600, "locale": "de-DE", "userAgentData": { "mobile": true }, "ip": "192.0.2.7",
        "userAgent": "Mozilla", "page": { "url": "https://shop.example/?email=ann" }, "traits": { "plan": "pro" },
    });
    let plan = plan(Server, &[view_with(json!({ "context": context }))]);
    let event = &events(&plan)[0];
    assert_eq!(json!(event.context), json!({ "device": "mobile", "locale": "de-DE" }));
    assert_eq!(event.session_id.as_deref(), Some("1714557600"));
    assert!(!plan.changes_users());
}

#[test]
fn the_credential_decides_whom_a_message_is_about() {
    let messages = [
        view_with(json!({ "userId": 42, "anonymousId": "v" })),
        view_with(json!({ "userId": null, "anonymousId": "ann" })),
        view_with(json!({ "userId": "ann" })),
        view_with(json!({ "userId": "" })),
    ];
    let cases: [(_, &[&str], &[&str]); 3] = [
        (Server, &["42", "publishable:ann", "ann"], &["no_user - 1"]),
        (UserToken("ann"), &["ann", "ann", "ann"], &["other_user - 1"]),
        (PublishableKey, &["v", "ann"], &["no_user - 2", "publishable_key userId 2"]),
    ];
    for (caller, expected_users, expected_unused) in cases {
        let plan = plan(caller, &messages);
        let users: Vec<String> = events(&plan).into_iter().map(|event| event.user_id).collect();
        assert_eq!(users, expected_users, "{caller:?}");
        assert_eq!(unused(&plan), expected_unused, "{caller:?}");
    }
}

#[test]
fn only_a_server_merges_and_a_publishable_key_sets_no_traits() {
    let messages = [
        json!({ "type": "identify", "userId": "ann", "anonymousId": "v", "context": { "traits": { "plan": "pro" } } }),
        json!({ "type": "alias", "userId": "ann", "previousId": 7 }),
        json!({ "type": "alias", "userId": "ann", "previousId": "ann" }),
        json!({ "type": "identify", "userId": "ann", "anonymousId": "ann" }),
    ];
    let server = plan(Server, &messages);
    let visitors: Vec<&str> = server.merges.iter().map(|merge| merge.anonymous_id.as_str()).collect();
    assert_eq!((visitors, server.trait_updates.len(), unused(&server).len()), (vec!["v", "7"], 1, 0));

    let token = plan(UserToken("ann"), &messages);
    assert_eq!((token.merges.len(), token.trait_updates.len()), (0, 1));
    assert_eq!(unused(&token), ["merge_needs_secret_key - 2"]);
    assert!(!plan(UserToken("bob"), &messages).changes_users());

    let publishable = plan(PublishableKey, &messages);
    assert!(!publishable.changes_users());
    assert_eq!(
        unused(&publishable),
        ["publishable_key alias 2", "publishable_key traits 1", "publishable_key userId 2"]
    );
}

#[test]
fn undeclared_nested_and_ill_typed_traits_are_left_out_one_by_one() {
    let mut schema = Schema::default();
    let declared = [
        ("age", AttributeType::Number),
        ("address_country", AttributeType::Text),
        ("birthday", AttributeType::Time),
        ("plan", AttributeType::Text),
        ("old", AttributeType::Text),
        ("tags", AttributeType::Tags),
        ("mixed", AttributeType::Tags),
    ];
    schema.attributes.users.extend(declared.map(|(name, attribute_type)| (name.to_owned(), attribute_type)));
    let traits = json!({
        "plan": "pro", "tags": ["a", "b"], "old": null, "birthday": "1990-01-02", "age": "unknown", "mixed": [1, "a"],
        "email": "ann@shop.example", "firstName": "Ann", "login": "ann@shop.example", "seen_from": "192.0.2.7",
        "address": { "country": "DE", "street": "Hof 1" },
    });
    let plan = plan_with(&schema, Server, &[json!({ "type": "identify", "userId": "ann", "traits": traits })]);
    let expected =
        json!({ "plan": "pro", "tags": "a|b", "old": null, "birthday": "1990-01-02", "address_country": "DE" });
    assert_eq!(json!(plan.trait_updates[0].changes), expected);
    let expected = [
        "personal_trait email 1",
        "personal_trait firstName 1",
        "personal_trait login 1",
        "personal_trait seen_from 1",
        "nested_trait address 1",
        "invalid_trait age 1",
        "invalid_trait mixed 1",
    ];
    assert_eq!(unused(&plan), expected);
}

#[test]
fn no_single_message_fails_its_batch() {
    let order = |extra: &str| {
        format!(r#"{{"type":"track","event":"Order Completed","userId":"u","properties":{{"sku":"\"NaN\\",{extra}}}}}"#)
    };
    let messages = [
        order(r#""price":NaN,"tax":-Infinity"#),
        order(r#""price":-2,"name":"\ud83d\ude00 cut \ud83d""#),
        order(r#""price":1e999"#),
        order(&format!(r#""deep":{}{}"#, "[".repeat(500), "]".repeat(500))),
        order(&format!(r#""long":"{}""#, "x".repeat(200_000))),
        r#"null,7,{"type":"page"},{"type":"track"},{"event":"Product Viewed"}"#.to_owned(),
    ];
    let body = format!(r#"{{"batch":[{}]}}"#, messages.join(","));
    let plan = translate(body.as_bytes(), BodyKind::Batch, Server, &Schema::default(), NOW_MS).unwrap();
    assert_eq!(summaries(&plan), [r#"purchase "NaN\ None"#, r#"purchase "NaN\ Some(-2.0)"#]);
    let expected = [
        "malformed_message event 1",
        "malformed_message message 4",
        "malformed_message type 1",
        "over_limit message 1",
        "unsupported_call page 1",
    ];
    assert_eq!(unused(&plan), expected);
}

#[test]
fn a_body_that_is_no_batch_is_refused_without_being_quoted() {
    let too_many = json!({ "batch": vec![json!({}); 101] }).to_string();
    for body in ["", "[[]]", "{", r#"{"batch":"secret"}"#, r#"{"secret":[]}"#, r#"{"batch":["\"#, &too_many] {
        let error =
            translate(body.as_bytes(), BodyKind::Batch, PublishableKey, &Schema::default(), NOW_MS).unwrap_err();
        assert!(error.field.is_some() && !error.message.contains("secret"), "{body}: {error}");
    }
}

#[test]
fn the_events_and_the_names_of_a_request_are_bounded() {
    let list = view_with(json!({ "anonymousId": "v", "userId": null, "properties": { "products": vec![1; 1_200] } }));
    let browser = plan(PublishableKey, &vec![list.clone(); 3]);
    assert_eq!((events(&browser).len(), unused(&browser)), (2_000, vec!["over_limit products 1600".to_owned()]));

    let server = plan(Server, &vec![list; 11]);
    let (first_batch, rest) = split_off_batch(&server.tracked_events);
    assert_eq!((first_batch.len(), rest.len()), (10, 1));

    let invented: Vec<Value> = (0..500).map(|number| track(&format!("event {number}"), json!({}))).collect();
    let response = plan(Server, &invented).unused.into_response(false);
    assert_eq!((response.len(), response.iter().map(|entry| entry.count).sum::<u64>()), (51, 500));
}
