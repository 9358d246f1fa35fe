//! Tests that a wrong clock deletes neither backups nor a dropped collection.

use super::backups::run;
use super::{create_collection, small_cluster_options};
use crate::support::{eventually, must};
use docent_chaos::test_cluster::shim::{self, ShimSettings};
use docent_chaos::test_cluster::{FaultFacilities, MemberProcess, TestCluster, TestClusterOptions};
use serde_json::json;
use std::path::PathBuf;

/// Moves a clock past the week for which backups and dropped collections are kept.
fn jump_ahead(member: &mut MemberProcess) {
    let settings = ShimSettings { clock_offset_ms: 10 * 86_400_000, ..ShimSettings::default() };
    member.sandbox.shim.as_mut().unwrap().set(settings).unwrap();
}

/// Waits until another backup is complete, and returns it.
fn next_backup(cluster: &TestCluster) -> PathBuf {
    let read_location = || must(cluster.client(0).get("/v1/cluster"))["backups"]["last_success"]["location"].clone();
    let previous = read_location();
    eventually("another backup is complete", || read_location() != previous);
    PathBuf::from(read_location().as_str().unwrap())
}

#[test]
fn backups_and_a_dropped_collection_are_deleted_only_by_the_time_of_a_majority() {
    if let Some(reason) = shim::unavailable_reason() {
        println!("SKIPPED: {reason}");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = TestCluster::start(&TestClusterOptions {
        coordinator_settings: "backup_interval_s = 1\n".to_owned(),
        node_settings: format!("backup_dir = {:?}\n", dir.path()),
        facilities: FaultFacilities { shim: true, ..FaultFacilities::default() },
        ..small_cluster_options(3)
    })
    .unwrap();
    let client = cluster.client(0);
    client.ingest(&[json!({ "user_id": "ada", "item_id": "lamp" })]).unwrap();
    create_collection(&cluster, "shop");
    run(&cluster, "collections drop shop --confirm shop");
    let first_backup = next_backup(&cluster);
    let has_shop = || must(client.get("/v1/collections")).to_string().contains("shop");
    let skew_count = || must(client.get("/v1/cluster"))["problems"].to_string().matches("the clock of").count();

    jump_ahead(&mut cluster.coordinators[0]);
    jump_ahead(&mut cluster.nodes[0]);
    for _ in 0..4 {
        next_backup(&cluster);
    }
    eventually("both members are reported", || skew_count() == 2);
    assert!(first_backup.exists() && has_shop());

    cluster.members().for_each(jump_ahead);
    eventually("both have expired", || !first_backup.exists() && !has_shop() && skew_count() == 0);
}
