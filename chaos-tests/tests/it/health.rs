//! Checks that the problems of a cluster's clients reach the status, and leave the cluster ready.

use crate::support::{must, start_single_node};
use docent_client::{ClientOptions, ClusterClient, GrpcClient};
use docent_proto::v1;
use serde_json::json;
use std::time::Duration;

#[test]
fn a_failing_connector_is_a_problem_of_a_ready_cluster_until_it_is_retired() {
    let cluster = start_single_node();
    let options = ClientOptions::new(Duration::from_secs(30));
    let client = ClusterClient::with_options(&cluster.addresses(), options).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let report_failure = |name: &str| {
        let name = name.to_owned();
        let reason = "access is denied".to_owned();
        let request = v1::UpdateConnectorRequest { name, interval_s: 60, is_failing: true, is_retired: false, reason };
        runtime.block_on(client.call_idempotent(GrpcClient::update_connector, request)).is_ok()
    };
    assert!(!report_failure("'; reboot; '"));
    assert!(report_failure("kafka orders"));

    let status = cluster.run_cli(&["status", "--wait"]).unwrap();
    assert!(status.contains("keeps failing: access is denied"), "{status}");
    assert!(status.contains("connect retire 'kafka orders'"), "{status}");
    assert_eq!(must(cluster.client(0).get("/v1/cluster"))["problems"][0]["alert"], "DocentConnectorFailing");

    assert!(cluster.run_cli(&["connect", "retire", "kafka"]).is_err());
    cluster.run_cli(&["connect", "retire", "kafka orders"]).unwrap();
    assert_eq!(must(cluster.client(0).get("/v1/cluster"))["problems"], json!([]));

    let feed = cluster.dir().join("feed-2027.csv");
    std::fs::write(&feed, "item_id,title\ntea,Tea\n").unwrap();
    cluster.run_cli(&["import", "items", feed.to_str().unwrap()]).unwrap();
    let refusal = cluster.run_cli_unchecked(&["connect", "retire", "unknown"]).unwrap();
    assert!(String::from_utf8_lossy(&refusal.stderr).contains("feed-#.csv"), "the import has not reported");
}
