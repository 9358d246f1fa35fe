//! Tests that hidden values stay hidden from a later tenant, from a copy and from a page.

use super::backups::run;
use super::{create_collection, create_key_in, delete_collection, run_cli_in, small_cluster_options};
use crate::support::{eventually, must};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};

#[test]
fn a_later_collection_with_the_same_name_refuses_the_pseudonyms_of_the_earlier_one() {
    let cluster = TestCluster::start(&small_cluster_options(1)).unwrap();
    create_collection(&cluster, "shop").ingest(&[json!({ "user_id": "ada", "item_id": "lamp" })]).unwrap();
    let event: Value =
        serde_json::from_str(&run_cli_in(&cluster, "shop", &["export", "events", "--pseudonymous"])).unwrap();
    let path = format!("/v1/users/{}", event["user_id"].as_str().unwrap());
    let client = cluster.client(0).with_collection("shop");
    must(client.put(&path, &json!({})));

    for request in [json!({ "name": "shop" }), json!({ "name": "shop", "pseudonym_scope": "default" })] {
        delete_collection(&cluster, "shop");
        must(cluster.client(0).post("/v1/collections", &request));
        assert_eq!(client.put(&path, &json!({})).unwrap().0, 400, "{request}");
    }
}

#[test]
fn a_page_cannot_weigh_its_own_scores_against_a_formula() {
    let cluster = TestCluster::start(&small_cluster_options(1)).unwrap();
    let backend = cluster.client(0);
    must(backend.put("/v1/items/lamp", &json!({ "attributes": { "margin": 3 } })));
    must(backend.put("/v1/scenarios/search", &json!({ "boost_formula": "margin" })));
    let key = must(backend.post("/v1/keys", &json!({ "kind": "publishable" })));
    let page = backend.with_key(key["secret"].as_str());

    let mut request = json!({ "user_id": "visitor", "candidates": ["lamp"], "candidate_scores": [1] });
    must(page.post("/v1/recommend", &request));
    request["scenario"] = json!("search");
    must(backend.post("/v1/recommend", &request));
    assert_eq!(page.post("/v1/recommend", &request).unwrap().0, 403);
}

fn declare_seller(client: &NodeClient, attribute_type: &str) {
    let mut schema = must(client.get("/v1/schema"));
    schema["item_attributes"] = json!({ "seller": attribute_type });
    must(client.put("/v1/schema", &schema));
}

#[test]
fn a_copy_serves_its_inherited_scenarios_but_cannot_test_other_pseudonyms_of_its_origin() {
    let cluster = TestCluster::start(&TestClusterOptions { require_keys: true, ..small_cluster_options(1) }).unwrap();
    let origin = cluster.client(0);
    declare_seller(&origin, "user");
    let catalog = origin.with_key(Some(&create_key_in(&cluster, "default", &["catalog"])));
    let [inherited, secret] = [("lamp", "ada"), ("desk", "ben")].map(|(item, seller)| {
        let path = format!("/v1/items/{item}");
        must(origin.put(&path, &json!({ "attributes": { "seller": seller } })));
        must(catalog.get(&path))["attributes"]["seller"].as_str().unwrap().to_owned()
    });
    let scenario = json!({ "filter": format!("seller == '{inherited}'") });
    must(origin.put("/v1/scenarios/home", &scenario));
    run(&cluster, "backup create backups");
    run(&cluster, "backup restore backups --collection copy");
    let team = origin.with_key(Some(&create_key_in(&cluster, "copy", &["admin"])));

    must(team.put("/v1/scenarios/home", &scenario));
    eventually("the inherited scenario finds its item", || {
        let (status, list) = team.post("/v1/recommend", &json!({ "user_id": "x", "scenario": "home" })).unwrap();
        status == 200 && item_ids(&list) == ["lamp"]
    });

    let stored = format!("~{}", secret.rsplit(':').next().unwrap());
    let attributes = json!({ "plain": "ben", "exported": secret, "stored": stored });
    for user in ["ben", "cleo"] {
        must(team.put(&format!("/v1/users/{user}"), &json!({ "attributes": attributes })));
    }
    let recommend = |filter: &str| team.post("/v1/recommend", &json!({ "user_id": "cleo", "filter": filter }));
    assert_eq!(item_ids(&must(recommend("seller == user.plain"))), ["desk"]);
    assert!(item_ids(&must(recommend("seller == user.exported"))).is_empty());
    assert_eq!(recommend(&format!("seller == '{secret}'")).unwrap().0, 400);
    let probe = json!({ "filter": format!("undeclared == '{secret}'") });
    assert_eq!(team.put("/v1/scenarios/probe", &probe).unwrap().0, 400);
    let tagged = json!({ "attributes": { "undeclared": format!("a|{stored}") } });
    assert_eq!(team.put("/v1/items/probe", &tagged).unwrap().0, 400);

    declare_seller(&team, "text");
    assert_eq!(recommend(&format!("seller == '{stored}'")).unwrap().0, 400);
    assert!(item_ids(&must(recommend("seller == user.stored"))).is_empty());

    // All listings encode their cursors alike, and the position in that of the items is known.
    let page = must(team.get("/v1/items?limit=1"));
    let cursor = page["next_cursor"].as_str().unwrap();
    let content = URL_SAFE_NO_PAD.decode(cursor).unwrap();
    assert!(!String::from_utf8_lossy(&content).contains(page["items"][0]["item_id"].as_str().unwrap()));
    must(team.get(&format!("/v1/items?cursor={cursor}")));
}
