//! Tests `docent export stored-recommendations` on a cluster.

use crate::fatigue::{configure_store, recommend_and_store, send_likes};
use crate::support::{must, start_single_node};
use docent_chaos::test_cluster::TestCluster;
use serde_json::{Value, json};

/// Runs the export into a file of this name, and returns the file's lines.
fn export(cluster: &TestCluster, file_name: &str, flags: &[&str]) -> anyhow::Result<Vec<String>> {
    let path = cluster.dir().join(file_name);
    cluster.run_cli(&[&["export", "stored-recommendations", "--out", path.to_str().unwrap()], flags].concat())?;
    Ok(std::fs::read_to_string(path)?.lines().map(str::to_owned).collect())
}

#[test]
fn the_export_has_probabilities_and_outcomes_and_respects_consent_erasure_merges_and_pseudonyms() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    send_likes(&client);
    cluster.run_cli(&["train", "--wait", "--algorithm", "ials", "--dim", "8", "--holdout", "0"]).unwrap();
    assert!(export(&cluster, "default.jsonl", &[]).unwrap().is_empty());
    configure_store(&client, json!({ "keep_days": 1 }));
    assert_eq!(export(&cluster, "empty.csv", &[]).unwrap().len(), 1);

    let (response, _) = recommend_and_store(&client, json!({ "user_id": "u0", "n": 2, "exploration": 0.5 }));
    must(client.post("/v1/users/Lovelace,%20Ada/merge", &json!({ "from": "u0" })));
    let bought = &response["items"][1];
    let purchase = json!({
        "event_id": "order 17",
        "user_id": "Lovelace, Ada",
        "item_id": bought["id"],
        "type": "purchase",
        "recommendation_id": response["recommendation_id"],
    });
    client.ingest(&[purchase]).unwrap();
    for user in ["u1", "u2"] {
        recommend_and_store(&client, json!({ "user_id": user }));
    }
    must(client.patch("/v1/users/u1", &json!({ "consent": { "train": false } })));
    must(client.delete("/v1/users/u2"));

    let lines = export(&cluster, "lists.jsonl", &[]).unwrap();
    let [line] = &lines[..] else { panic!("expected one list: {lines:?}") };
    let list: Value = serde_json::from_str(line).unwrap();
    let item = &list["items"][1];
    assert!(bought["probability"].is_f64(), "{bought}");
    assert_eq!(
        json!([list["user_id"], item["item_id"], item["probability"], item["events"][0]["type"]]),
        json!(["Lovelace, Ada", bought["id"], bought["probability"], "purchase"])
    );
    assert!(line.contains("order 17"), "{line}");

    let rows = export(&cluster, "lists.csv", &[]).unwrap();
    let [_header, ignored_row, bought_row] = &rows[..] else { panic!("expected two items: {rows:?}") };
    assert!(ignored_row.starts_with("\"Lovelace, Ada\",") && ignored_row.ends_with(",false,false,"), "{ignored_row}");
    assert!(bought_row.ends_with(",true,true,purchase"), "{bought_row}");

    let pseudonymous = export(&cluster, "pseudonymous.jsonl", &["--pseudonymous"]).unwrap().concat();
    assert!(pseudonymous.contains("purchase"), "{pseudonymous}");
    assert!(!pseudonymous.contains("Lovelace") && !pseudonymous.contains("order 17"), "{pseudonymous}");
}
