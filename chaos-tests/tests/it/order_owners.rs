//! Tests that an order counts once while its owner changes, and stays erased under any owner.

use crate::experiments::poll_until;
use crate::support::must;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::json;
use std::time::{Duration, UNIX_EPOCH};

#[test]
fn an_order_has_one_owner_through_a_merge_erasures_a_split_a_kill_and_a_restore() {
    let options = TestClusterOptions {
        nodes: 1,
        replication: 1,
        coordinators: 1,
        user_shards: 2,
        item_shards: 1,
        ..Default::default()
    };
    let mut cluster = TestCluster::start(&options).unwrap();
    let client = cluster.client(0);
    // An odd second is never midnight, which would count as a date without a time.
    let ordered_s = (UNIX_EPOCH.elapsed().unwrap().as_secs() - 7_200) | 1;
    let import = |cluster: &TestCluster, owners: [&str; 3]| {
        let mut text = "line_id,order_id,user_id,item_id,quantity,price,status,timestamp\n".to_owned();
        for (number, owner) in owners.iter().enumerate() {
            text.push_str(&format!("{number},A{number},{owner},mug,1,10,paid,{ordered_s}\n"));
        }
        // Another store has the first order's number too.
        text.push_str(&format!("9,A0,zoe,mug,1,10,paid,{ordered_s}\n"));
        let path = cluster.dir().join("orders.csv");
        std::fs::write(&path, text).unwrap();
        cluster.run_cli(&["import", "csv", path.to_str().unwrap()]).unwrap();
    };
    let event_count = |user: &str| {
        let (_, page) = poll_until(|| client.get(&format!("/v1/users/{user}/events")).ok(), Option::is_some).unwrap();
        page["events"].as_array().map_or(0, Vec::len)
    };

    import(&cluster, ["ada", "", "ben"]);
    import(&cluster, ["", "cleo", "dan"]);
    assert_eq!(["ada", "cleo", "dan", "zoe"].map(event_count), [1; 4]);
    assert_eq!(["session:A0", "session:A1", "ben"].map(event_count), [0; 3]);

    must(client.post("/v1/users/eve/merge", &json!({ "from": "cleo" })));
    import(&cluster, ["", "", ""]);
    assert_eq!(["session:A1", "eve"].map(event_count), [0, 1]);
    let backups = cluster.dir().join("backups").to_str().unwrap().to_owned();
    cluster.run_cli(&["backup", "create", &backups, "--name", "b"]).unwrap();
    must(client.delete("/v1/users/ben"));
    must(client.delete("/v1/users/ada"));
    must(client.delete("/v1/users/eve"));
    import(&cluster, ["", "", ""]);
    cluster.run_cli(&["purge", "--wait", "--backup-dir", &backups]).unwrap();
    cluster.run_cli(&["shards", "split", "users", "--wait"]).unwrap();
    cluster.nodes[0].kill().unwrap();
    cluster.nodes[0].start().unwrap();
    cluster.wait_ready(Duration::from_secs(90)).unwrap();
    import(&cluster, ["", "fay", ""]);
    assert_eq!(["session:A0", "session:A1", "session:A2", "fay"].map(event_count), [0; 4]);
    assert_eq!(["dan", "zoe"].map(event_count), [1; 2]);
    poll_until(|| must(client.get("/v1/results"))["total"]["shop_revenue"].as_f64(), |revenue| *revenue == Some(40.0));

    // The shop corrects its time zone by an hour.
    let path = cluster.dir().join("orders.csv");
    let shifted = std::fs::read_to_string(&path)
        .unwrap()
        .replace("fay", "")
        .replace(&ordered_s.to_string(), &(ordered_s + 3_600).to_string());
    std::fs::write(&path, shifted).unwrap();
    cluster.run_cli(&["import", "csv", path.to_str().unwrap()]).unwrap();
    assert_eq!(["session:A0", "session:A1", "session:A2"].map(event_count), [0; 3]);

    // The backup is older than the erasures, which the purge has listed beside it.
    let restored = cluster.start_another(&options).unwrap();
    restored.run_cli(&["backup", "restore", &format!("{backups}/b")]).unwrap();
    import(&restored, ["", "", ""]);
    let events = restored.run_cli(&["export", "events"]).unwrap();
    assert_eq!(events.lines().count(), 2, "only dan and zoe should have an order: {events}");

    // A merge changes an `event_id`, so the account's line does not replace the one that the merge has brought.
    let import_with_event_id = |owner: &str, price: u32| {
        let header = "event_id,order_id,user_id,item_id,quantity,price,status,timestamp";
        let path = cluster.dir().join("keyed.csv");
        std::fs::write(&path, format!("{header}\n17,B,{owner},mug,1,{price},paid,{ordered_s}\n")).unwrap();
        cluster.run_cli(&["import", "csv", path.to_str().unwrap()]).unwrap();
    };
    import_with_event_id("gil", 5);
    must(client.post("/v1/users/hal/merge", &json!({ "from": "gil" })));
    import_with_event_id("hal", 7);
    poll_until(|| must(client.get("/v1/results"))["total"]["shop_revenue"].as_f64(), |revenue| *revenue == Some(47.0));
}
