//! Tests boost formulas together with stores, consent, time and browsers. `business_rules.rs` compares them with
//! constant boosts for each algorithm.

use crate::browsers::{BrowserTestCluster, now_ms};
use crate::support::{eventually, must};
use docent_chaos::client::{NodeClient, item_ids};
use serde_json::{Value, json};

const DAY_MS: i64 = 86_400_000;

/// Returns the factor of `sofa` in a list of popular items, after checking that it explains the score from the shard.
fn sofa_factor(client: &NodeClient, mut request: Value) -> f64 {
    request["list"] = json!("popular");
    request["explain"] = json!(true);
    let response = must(client.post("/v1/recommend", &request));
    let sofa = response["items"].as_array().unwrap().iter().find(|item| item["id"] == "sofa").unwrap();
    let factor = sofa["formula_factor"].as_f64().unwrap();
    // An item without likes has the odds 0.1.
    assert!((sofa["score"].as_f64().unwrap() - 0.1 * (factor - 1.0)).abs() < 1e-4, "{response}");
    factor
}

#[test]
fn a_formula_reads_current_values_of_the_store_the_user_and_the_time() {
    let shop = BrowserTestCluster::start();
    let client = &shop.admin;
    assert_eq!(sofa_factor(client, json!({ "boost_formula": "price" })), 9.0);
    let published_ms = now_ms() - DAY_MS;
    must(client.patch("/v1/items/sofa", &json!({ "published": published_ms, "attributes": { "price": 20 } })));
    must(client.patch("/v1/items/sofa", &json!({ "store_code": "north", "attributes": { "price": 30 } })));
    eventually("the store lists the sofa", || item_ids(&must(client.get("/v1/popular?store=north"))) == ["sofa"]);
    assert_eq!(sofa_factor(client, json!({ "boost_formula": "price + popularity" })), 20.0);
    assert_eq!(sofa_factor(client, json!({ "boost_formula": "price + margin", "store": "north" })), 34.0);

    let fading = json!({ "boost_formula": "8 * decay(age(published), 1w)", "at": published_ms + 14 * DAY_MS });
    assert_eq!(sofa_factor(client, fading), 2.0);

    must(client.put("/v1/users/bob", &json!({ "attributes": { "budget": 60 } })));
    let affordable = json!({ "boost_formula": "default(user.budget / price, 5)", "user_id": "bob" });
    assert_eq!(sofa_factor(client, affordable.clone()), 3.0);
    must(client.put("/v1/users/bob/consent", &json!({ "collect": true, "recommend": false, "train": true })));
    assert_eq!(sofa_factor(client, affordable), 5.0);

    assert_eq!(sofa_factor(client, json!({ "boost_formula": "prise" })), 1.0);
    let warnings = must(client.get("/v1/popular?boost_formula=prise"))["warnings"].to_string();
    assert!(warnings.contains("attribute prise") && warnings.contains("their factor is 1"), "{warnings}");
}

#[test]
fn a_browser_gets_the_order_of_a_scenarios_formula_but_no_scores() {
    let shop = BrowserTestCluster::start();
    let (status, refused) = shop.admin.put("/v1/scenarios/home", &json!({ "boost_formula": "margin *" })).unwrap();
    assert_eq!((status, &refused["error"]["field"]), (400, &json!("home.boost_formula")));
    must(shop.admin.put("/v1/scenarios/home", &json!({ "boost_formula": "if(id == 'sofa', 100 * margin, 1)" })));

    let browser = shop.browser(&shop.create_key(&["--publishable", "--attribute", "docent.reason"]));
    let list = must(browser.get("/v1/popular?scenario=home&n=1&explain=true"));
    assert_eq!(item_ids(&list), ["sofa"]);
    assert_eq!(list["items"][0]["score"], 0.0);
    assert!(list["items"][0]["formula_factor"].is_null());
    assert_eq!(browser.get("/v1/popular?boost_formula=margin").unwrap().0, 403);
}
