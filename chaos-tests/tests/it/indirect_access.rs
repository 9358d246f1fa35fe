//! Tests that no credential learns or changes more than `docs/reference/permissions.md` says through an operation that it may
//! call. `permissions.rs` tests which operations those are.

use crate::browsers::{now_ms, sign_token};
use crate::collector::{create_key, declare_traits, stored_events};
use crate::support::{eventually, must};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use docent_types::codec;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;

const DAY_MS: i64 = 86_400_000;

/// A cluster with three items of the same margin, which `ann` sells. She has bought the desk. Its port requires no key,
/// but limits a caller who presents one.
struct MarketplaceCluster {
    cluster: TestCluster,
    admin: NodeClient,
}

impl MarketplaceCluster {
    fn start() -> MarketplaceCluster {
        let options = TestClusterOptions {
            nodes: 1,
            coordinators: 1,
            replication: 1,
            user_shards: 1,
            item_shards: 1,
            ..TestClusterOptions::default()
        };
        let cluster = TestCluster::start(&options).unwrap();
        let admin = cluster.client(0);
        assert_eq!(change_schema(&admin, "item_attributes", &json!({ "seller": "user" })), 200);
        let attributes = json!({ "seller": "ann", "margin": "4" });
        let items = ["desk", "lamp", "sofa"].map(|id| json!({ "item_id": id, "attributes": attributes }));
        must(admin.put("/v1/items", &json!({ "items": items })));
        admin.ingest(&[json!({ "user_id": "ann", "item_id": "desk", "type": "purchase" })]).unwrap();
        eventually("the items are served", || item_ids(&must(admin.get("/v1/popular"))).len() == 3);
        MarketplaceCluster { cluster, admin }
    }

    fn client_with_key(&self, request: Value) -> NodeClient {
        self.admin.with_key(Some(&create_key(&self.admin, request)))
    }

    fn client_with_role(&self, role: &str) -> NodeClient {
        self.client_with_key(json!({ "roles": [role] }))
    }

    fn pseudonym_of_ann(&self) -> String {
        let listing = must(self.client_with_role("operate").get("/v1/users"));
        listing["users"][0]["user_id"].as_str().unwrap().to_owned()
    }
}

/// Replaces one field of the schema, and returns the status.
fn change_schema(client: &NodeClient, field: &str, value: &Value) -> u16 {
    let mut schema = must(client.get("/v1/schema"));
    schema[field] = value.clone();
    client.put("/v1/schema", &schema).unwrap().0
}

fn buy_again(user_id: &str) -> Value {
    json!({ "user_id": user_id, "list": "buy_again" })
}

#[test]
fn only_an_operator_changes_privacy_settings_and_only_a_trainer_schedules_jobs() {
    let shop = MarketplaceCluster::start();
    let [catalog, operator, trainer] = ["catalog", "operate", "train"].map(|role| shop.client_with_role(role));
    for (field, value, catalog_status) in [
        ("anonymity_threshold", json!(5), 403),
        ("anonymity_threshold", json!(1), 403),
        ("recommendations", json!({ "keep_days": 28 }), 403),
        ("recommendations", json!({ "keep_days": 90 }), 403),
        ("recommendations", json!({ "keep_days": 90, "fatigue": 3 }), 200),
        ("recommendations", json!({ "keep_days": 90, "purchases": ["view"] }), 403),
        ("item_attributes", json!({ "seller": "user", "author": "user", "price": "number" }), 200),
        ("item_attributes", json!({ "seller": "text" }), 403),
        ("user_attributes", json!({ "email": "text" }), 403),
        ("user_attributes", json!({}), 200),
        ("collector", json!({ "Signed Up": { "type": "view" } }), 200),
        ("collector", json!({ "Signed Up": { "type": "view", "item": "email" } }), 403),
    ] {
        assert_eq!(change_schema(&catalog, field, &value), catalog_status, "{field}: {value}");
        assert_eq!(change_schema(&operator, field, &value), 200, "{field}: {value}");
    }

    let schedule = json!({ "every": "24h" });
    assert_eq!(operator.put("/v1/schedules/nightly", &schedule).unwrap().0, 403);
    must(trainer.put("/v1/schedules/nightly", &schedule));
}

#[test]
fn a_cursor_carries_a_cap_without_revealing_its_values() {
    let shop = MarketplaceCluster::start();
    must(shop.admin.put("/v1/scenarios/home", &json!({ "caps": [{ "by": "margin", "max": 2, "within": 10 }] })));
    let browser = shop.client_with_key(json!({ "kind": "publishable" }));
    let first_page = browser.recommend_with(json!({ "user_id": "v", "scenario": "home", "n": 1 })).unwrap();
    let token = first_page["cursor"].as_str().unwrap();
    // This is the fingerprint under which the cap counts the value 4. Anybody can compute it.
    let right_guess = 0x3a59_0fbe_475b_48e0_u64.to_le_bytes();
    assert!(!URL_SAFE_NO_PAD.decode(token).unwrap().windows(8).any(|bytes| bytes == right_guess));

    // A cursor that claims that the guessed value has reached its cap must not confirm the guess either.
    let forged_fields = (Vec::<[u8; 8]>::new(), BTreeMap::from([(right_guess, 2_u16)]), 0_u64, None::<i64>);
    let forged_token = URL_SAFE_NO_PAD.encode(codec::encode(&forged_fields));
    for (cursor, item_count) in [(token, 1), (forged_token.as_str(), 2)] {
        let page = browser.recommend_with(json!({ "user_id": "v", "scenario": "home", "cursor": cursor })).unwrap();
        assert_eq!(item_ids(&page).len(), item_count, "{page}");
    }
}

#[test]
fn a_port_without_keys_refuses_a_host_name_of_the_local_network() {
    let shop = MarketplaceCluster::start();
    for (host, status) in [("localhost", 200), ("printer", 421)] {
        let mut socket = TcpStream::connect(&shop.cluster.nodes[0].query_addr).unwrap();
        let request = format!("GET /v1/keys HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n");
        socket.write_all(request.as_bytes()).unwrap();
        let mut response = String::new();
        socket.read_to_string(&mut response).unwrap();
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{response}");
    }
}

#[test]
fn an_imported_opt_out_needs_the_role_for_personal_data_and_is_audited() {
    let shop = MarketplaceCluster::start();
    let file = shop.cluster.dir().join("users.jsonl");
    let opt_out = json!({ "user_id": "ann", "consent": { "collect": true, "recommend": true, "train": false } });
    for (roles, line, is_allowed, may_train) in [
        (json!(["ingest"]), json!({ "user_id": "ann", "attributes": { "plan": "pro" } }), true, true),
        (json!(["ingest"]), opt_out.clone(), false, true),
        (json!(["ingest", "personal-data"]), opt_out, true, false),
    ] {
        std::fs::write(&file, format!("{line}\n")).unwrap();
        let key = create_key(&shop.admin, json!({ "roles": roles }));
        let mut command = shop.cluster.cli_command(&["import", "users", file.to_str().unwrap()]).unwrap();
        let output = command.env("DOCENT_KEY", key).output().unwrap();
        assert_eq!(output.status.success(), is_allowed, "{output:?}");
        assert_eq!(must(shop.admin.get("/v1/users/ann/consent"))["train"], may_train);
    }
    let audit_file = shop.cluster.nodes[0].data_dir.join("audit/personal-data.jsonl");
    eventually("the import is audited", || {
        std::fs::read_to_string(&audit_file).unwrap_or_default().contains("set_consent")
    });
}

#[test]
fn the_collector_stores_and_removes_only_declared_traits() {
    let shop = MarketplaceCluster::start();
    declare_traits(&shop.admin);
    must(shop.admin.put("/v1/users/ann", &json!({ "attributes": { "tier": "basic" } })));
    let traits = json!({ "plan": "pro", "tel": "+1 555 0101", "customer_id": "ann", "tier": null });
    must(shop.client_with_role("ingest").post("/v1/identify", &json!({ "userId": "ann", "traits": traits })));
    assert_eq!(must(shop.admin.get("/v1/users/ann"))["attributes"], json!({ "plan": "pro", "tier": "basic" }));
}

#[test]
fn the_pseudonymous_roles_name_users_only_by_pseudonym() {
    let shop = MarketplaceCluster::start();
    let pseudonym = shop.pseudonym_of_ann();
    let [trainer, operator] = ["train", "operate"].map(|role| shop.client_with_role(role));
    for (user_id, status) in [("ann", 403), (pseudonym.as_str(), 200)] {
        for request in [
            buy_again(user_id),
            json!({ "user_id": user_id, "list": "recently_viewed" }),
            json!({ "user_id": user_id, "text": "lamp" }),
            json!({ "user_id": user_id, "filter": "id in history", "include_seen": true }),
            json!({ "item_ids": ["lamp"], "filter": format!("seller == '{user_id}'") }),
        ] {
            for client in [&trainer, &operator] {
                let response = client.post("/v1/recommend:preview", &json!({ "request": request })).unwrap();
                assert_eq!(response.0, status, "{request}: {}", response.1);
            }
        }
        assert_eq!(operator.delete(&format!("/v1/users/{user_id}/events?item_id=desk")).unwrap().0, status);
    }

    // A merchandiser previews drafts, but cannot name a user even by a pseudonym.
    let merchandiser = shop.client_with_role("catalog");
    for (body, status) in [
        (json!({ "draft": { "list": "popular" }, "request": {} }), 200),
        (json!({ "draft": { "list": "popular" }, "request": { "user_id": pseudonym } }), 403),
        (json!({ "request": { "list": "popular", "user_id": pseudonym } }), 403),
        (json!({ "request": buy_again(&pseudonym) }), 403),
        (json!({ "version": 1, "request": { "list": "popular" } }), 403),
    ] {
        let response = merchandiser.post("/v1/recommend:preview", &body).unwrap();
        assert_eq!(response.0, status, "{body}: {}", response.1);
    }
}

#[test]
fn signing_up_under_a_pseudonym_does_not_reach_its_user() {
    let shop = MarketplaceCluster::start();
    let pseudonym = shop.pseudonym_of_ann();
    let browser = shop.client_with_key(json!({ "kind": "publishable", "attributes": ["seller"] }));
    let list = must(browser.get("/v1/popular"));
    let seller = list["items"][0]["item"]["attributes"]["seller"].as_str().unwrap();

    let signing_key = create_key(&shop.admin, json!({ "kind": "signing" }));
    for (user_id, status) in [("ann", 200), (seller, 403), (pseudonym.as_str(), 403), ("publishable:v", 403)] {
        let client = shop.admin.with_key(Some(&sign_token(&signing_key, user_id, None)));
        assert_eq!(client.post("/v1/recommend", &buy_again(user_id)).unwrap().0, status, "{user_id}");
    }

    // A backend that passes on what the page saw reaches the seller's items, but not the seller.
    assert_eq!(shop.admin.post("/v1/recommend", &buy_again(seller)).unwrap().0, 400);
    let same_seller = json!({ "user_id": "bob", "filter": format!("seller == '{seller}'") });
    assert_eq!(item_ids(&shop.admin.recommend_with(same_seller).unwrap()).len(), 3);
}

#[test]
fn a_browser_cannot_tell_a_hidden_item_from_an_unknown_one() {
    let shop = MarketplaceCluster::start();
    let items = json!([{ "item_id": "soon", "available_from": now_ms() + DAY_MS }, { "item_id": "banned" }]);
    must(shop.admin.put("/v1/items", &json!({ "items": items })));
    let mut purchases = Vec::new();
    for number in 0..40_i64 {
        let order = if number % 2 == 0 { ["desk", "lamp", "soon"] } else { ["sofa", "lamp", "banned"] };
        for item_id in order {
            purchases.push(json!({
                "user_id": format!("u{number}"), "item_id": item_id, "type": "purchase",
                "session_id": format!("o{number}"), "timestamp": now_ms() - DAY_MS * (1 + number % 9),
            }));
        }
    }
    shop.admin.ingest(&purchases).unwrap();
    shop.cluster.run_cli(&["train", "--algorithm", "hybrid", "--dim", "4", "--wait"]).unwrap();
    must(shop.admin.post_raw("/v1/items/banned:take-down", b""));

    let browser = shop.client_with_key(json!({ "kind": "publishable" }));
    for (item_id, is_public) in [("desk", true), ("soon", false), ("banned", false), ("invented", false)] {
        for request in [
            json!({ "item_ids": [item_id] }),
            json!({ "events": [{ "item_id": item_id, "type": "view" }] }),
            json!({ "user_id": "new", "pending_events": [{ "item_id": item_id, "type": "view" }] }),
            json!({ "list": "bought_together", "item_ids": [item_id] }),
        ] {
            assert_eq!(is_ranked_by_model(&browser, &request), is_public, "{request}");
            assert_eq!(is_ranked_by_model(&shop.admin, &request), item_id != "invented", "{request}");
        }
        let view = json!({ "user_id": "v", "item_id": item_id, "type": "view" });
        must(browser.post("/v1/events", &json!({ "events": [view] })));
    }
    assert_eq!(stored_events(&shop.admin, "publishable:v"), ["view desk"]);
}

fn is_ranked_by_model(client: &NodeClient, request: &Value) -> bool {
    let list = must(client.post("/v1/recommend", request));
    list["items"].as_array().unwrap().iter().any(|item| item["source"] != "popular")
}
