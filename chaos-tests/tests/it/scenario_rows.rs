//! Tests scenarios as whole rows: their kinds of list, fallbacks and conditions, and the calls of an editor.

use crate::browsers::{BrowserTestCluster, now_ms};
use crate::support::{eventually, must};
use docent_chaos::client::item_ids;
use serde_json::{Value, json};

#[test]
fn a_browser_gets_the_row_that_its_scenario_or_arm_chooses() {
    let shop = BrowserTestCluster::start();
    let browser = shop.browser(&shop.create_key(&["--publishable"]));
    let save = |scenario: Value| must(shop.admin.put("/v1/scenarios/row", &scenario));
    let row = |mut request: Value| {
        request["scenario"] = json!("row");
        must(browser.post("/v1/recommend", &request))
    };

    let full_page = json!({ "session_id": "s", "item_id": "desk", "item_ids": ["lamp"] });
    let shop_lists = ["recommendations", "similar", "bought_together", "buy_again", "popular", "trending"];
    for list in shop_lists.into_iter().chain(["recently_viewed", "continue", "because_you_viewed", "latest"]) {
        save(json!({ "list": list }));
        for request in [json!({}), json!({ "item_id": "invented" }), full_page.clone()] {
            assert_eq!(row(request)["list"], list);
        }
        save(json!({ "list": list, "fallback": "popular" }));
        assert_eq!(item_ids(&row(full_page.clone())), ["sofa"], "{list}");
    }

    let when = json!({ "until": now_ms() + 3_600_000, "condition": "item.id == 'lamp'" });
    let expired_pin = json!({ "item_id": "desk", "position": 1, "when": { "until": "2020-01-01T00:00:00Z" } });
    let pins = json!([expired_pin, { "item_id": "sofa", "position": 1, "when": when }]);
    save(json!({ "list": "similar", "fallback": "popular", "pins": pins }));
    assert_eq!(row(json!({}))["fallback"], json!({ "list": "popular", "reason": "missing_item" }));
    let on_lamp_page = row(json!({ "item_id": "lamp" }));
    assert_eq!(item_ids(&on_lamp_page), ["sofa", "desk"]);
    assert_eq!(on_lamp_page["fallback"]["reason"], "empty_list");

    let first_page = row(json!({ "item_id": "invented", "n": 1 }));
    assert_eq!(first_page["items"][0]["source"], "popular");
    let second_page = row(json!({ "item_id": "invented", "cursor": first_page["cursor"] }));
    assert_eq!(item_ids(&second_page).len(), 2);
    assert_eq!(second_page["fallback"]["reason"], "unknown_item");

    must(shop.admin.put("/v1/scenarios/hidden", &json!({ "list": "none", "fallback": "popular" })));
    must(shop.admin.put("/v1/scenarios/short", &json!({ "n": 1 })));
    let arms = json!([{ "name": "shown", "scenario": "short" }, { "name": "hidden", "scenario": "hidden" }]);
    must(shop.admin.post("/v1/experiments", &json!({ "name": "proof", "scenario": "row", "arms": arms })));
    let mut hidden_count = 0_u64;
    for visitor in 0..30 {
        let request = json!({ "scenario": "row", "user_id": format!("u{visitor}"), "item_id": "lamp" });
        let response = must(shop.admin.post("/v1/recommend", &request));
        let is_hidden = response["experiment"]["arm"] == "hidden";
        assert_eq!(item_ids(&response).is_empty(), is_hidden, "{response}");
        assert_eq!(response["list"], if is_hidden { "none" } else { "similar" });
        hidden_count += u64::from(is_hidden);
    }
    assert!(hidden_count > 0);
    eventually("the users without a row are counted", || {
        must(shop.admin.get("/v1/experiments/proof"))["arms"][1]["users"] == hidden_count
    });
    must(shop.admin.post("/v1/experiments/proof/roll-out?arm=shown", &json!({})));
    assert_eq!(must(shop.admin.get("/v1/scenarios/row"))["list"], "similar");
}

#[test]
fn an_editor_previews_a_draft_and_undoes_a_change() {
    let shop = BrowserTestCluster::start();
    let admin = &shop.admin;
    assert!(must(admin.get("/v1/item-fields"))["attributes"].to_string().contains("margin"));

    let tomorrow_ms = now_ms() + 86_400_000;
    let filters = json!([{ "filter": "title contains 'SOFA'", "when": { "from": tomorrow_ms } }]);
    let draft = json!({ "list": "popular", "filters": filters });
    let preview = |at_ms: i64| {
        let body = json!({ "draft": draft, "request": { "scenario": "row", "at": at_ms } });
        item_ids(&must(admin.post("/v1/recommend:preview", &body)))
    };
    assert_eq!(preview(now_ms()).len(), 3);
    assert_eq!(preview(tomorrow_ms), ["sofa"]);
    must(admin.put("/v1/scenarios/row", &draft));
    let served = must(admin.post("/v1/recommend", &json!({ "scenario": "row", "at": tomorrow_ms })));
    assert_eq!(item_ids(&served).len(), 3);

    must(admin.put("/v1/scenarios/row?if_revision=1", &json!({ "list": "none" })));
    let history = must(admin.get("/v1/scenarios/row/history"));
    let previous = &history["revisions"][0]["scenario"];
    assert_eq!(admin.put("/v1/scenarios/row?if_revision=1", previous).unwrap().0, 409);
    assert_eq!(must(admin.put("/v1/scenarios/row?if_revision=2", previous))["list"], "popular");

    for (path, cause) in [("/v1/trending", "needs recent events"), ("/v1/items/sofa/bought-together", "needs orders")] {
        assert!(must(admin.get(path))["warnings"].to_string().contains(cause), "{path}");
    }

    // A scenario must not give the role `query` reasons from a user's stored history.
    must(admin.put("/v1/scenarios/personal", &json!({ "list": "recommendations" })));
    let key = must(admin.post("/v1/keys", &json!({ "roles": ["query"] })));
    let backend = admin.with_key(key["secret"].as_str());
    let list = must(backend.get("/v1/popular?scenario=personal&user_id=ann&explain=true"));
    assert!(list["warnings"].to_string().contains("has no reasons"), "{list}");
}
