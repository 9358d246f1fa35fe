//! Tests whose events the rows of a source become: nobody's against a person's choice, and guests' under a shared id.

use crate::experiments::poll_until;
use crate::importing::run;
use crate::support::must;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::json;

fn start_cluster() -> TestCluster {
    let options = TestClusterOptions {
        nodes: 1,
        coordinators: 1,
        replication: 1,
        user_shards: 2,
        item_shards: 1,
        ..TestClusterOptions::default()
    };
    TestCluster::start(&options).unwrap()
}

fn import(cluster: &TestCluster, kind: &str, table: &str) {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("rows.csv"), table).unwrap();
    run(cluster, dir.path(), "the import", &format!("docent import {kind} rows.csv"));
}

fn count_events(cluster: &TestCluster, user: &str) -> u64 {
    cluster.client(0).get(&format!("/v1/users/{user}")).unwrap().1["events"].as_u64().unwrap_or(0)
}

#[test]
fn a_changed_file_overrides_no_erasure_deletion_or_opt_out() {
    let cluster = start_cluster();
    let client = cluster.client(0);
    import(&cluster, "csv", "event_id,user_id,item_id\ne1,ada,a\ne2,ben,c\n");
    must(client.delete("/v1/users/ada"));
    must(client.delete("/v1/users/ben/events/e2"));
    import(&cluster, "users", "user_id,consent.collect\ncleo,false\ndan,true\n");
    import(&cluster, "csv", "user_id,item_id,type\nada,a,like\nben,c,like\ncleo,a,like\ndan,b,like\n");
    assert_eq!(["ada", "ben", "cleo", "dan"].map(|user| count_events(&cluster, user)), [0, 0, 0, 1]);
}

#[test]
fn orders_under_a_shared_id_are_guests_and_their_revenue_names_its_currency() {
    let cluster = start_cluster();
    let client = cluster.client(0);
    let mut schema = must(client.get("/v1/schema"));
    schema["guest_ids"] = json!(["till"]);
    must(client.put("/v1/schema", &schema));

    let orders = "order_id,customer_id,sku,quantity,price,currency,created_at\n\
                  1001,till,a,1,30,EUR,2024-05-01T10:00:00Z\n1002,ada,b,1,20,EUR,2024-05-02T10:00:00Z\n";
    import(&cluster, "", orders);
    let read_results = || must(client.get("/v1/results?from=2024-05-01&to=2024-05-31"));
    assert_eq!(poll_until(read_results, |report| report["total"]["shop_orders"] == 2)["currency"], "EUR");

    let purchase = json!({
        "user_id": "undefined", "item_id": "a", "type": "purchase", "value": 4800,
        "timestamp": 1_715_000_000_000_i64, "context": { "order_id": "1003", "currency": "JPY" },
    });
    assert_eq!(client.ingest(&[purchase]).unwrap(), ["accepted"]);
    let report = poll_until(read_results, |report| report["total"]["shop_orders"] == 3);
    assert_eq!((&report["currency"], report["total"]["shop_revenue"].as_f64()), (&json!("EUR"), Some(50.0)));
    assert_eq!(report["warnings"][0]["kind"], "mixed_currencies");

    let users = ["till", "undefined", "session:1001", "session:1003"];
    assert_eq!(users.map(|user| count_events(&cluster, user)), [0, 0, 1, 1]);
    for (account, status) in [("till", 409), ("undefined", 409), ("0", 200)] {
        let response = client.post(&format!("/v1/users/{account}/merge"), &json!({ "from": "session:1001" })).unwrap();
        assert_eq!(response.0, status, "{account}");
    }
}
