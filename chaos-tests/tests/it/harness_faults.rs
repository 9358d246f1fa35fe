//! Tests the disk, clock and CPU faults of the test cluster. Each must affect a real node as described, and end on
//! healing.

use crate::support::{eventually, must};
use docent_chaos::test_cluster::backend::LocalBackend;
use docent_chaos::test_cluster::disk::{self, DiskImages};
use docent_chaos::test_cluster::{self, HostCapabilities, TestClusterOptions};
use docent_checker::history::{Observation, ObservationKind};
use docent_checker::{FaultBackend, FaultKind, GroupName, InjectionResult};
use serde_json::json;
use std::fs;
use std::time::Duration;

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

fn inject(backend: &mut LocalBackend, fault: &str) {
    let applied = backend.inject(&fault.parse().unwrap(), 7);
    assert!(matches!(applied, InjectionResult::Injected { .. }), "{fault}: {applied}");
}

/// Returns true if this machine cannot inject one of these kinds of fault, and prints the reasons.
fn is_skipped(backend: &LocalBackend, kinds: &[FaultKind]) -> bool {
    let skipped: Vec<String> = kinds
        .iter()
        .filter_map(|kind| backend.check_support(*kind).err().map(|reason| format!("{kind}: {reason}")))
        .collect();
    skipped.iter().for_each(|reason| println!("SKIPPED: {reason}"));
    !skipped.is_empty()
}

#[test]
fn a_disk_can_be_filled_made_read_only_and_repaired() {
    if let Err(reason) = &HostCapabilities::detect().disks {
        println!("SKIPPED: {reason}");
        return;
    }
    let _machine_lock = test_cluster::lock_machine().unwrap();
    let dir = disk::create_work_dir().unwrap();
    let images = DiskImages::mount(&dir.path().join("images")).unwrap();
    let disk = images.create_disk(dir.path(), "full").unwrap();
    let file = disk.root().join("x");
    disk.fill().unwrap();
    let full = fs::write(&file, vec![1; 1 << 16]).unwrap_err();
    assert_eq!(full.kind(), std::io::ErrorKind::StorageFull);
    disk.remove_filler().unwrap();
    fs::write(&file, vec![1; 1 << 16]).unwrap();
    assert!(!disk.is_read_only());
    disk.fail_read_only().unwrap();
    assert!(disk.is_read_only());
    assert_eq!(fs::write(&file, [2]).unwrap_err().kind(), std::io::ErrorKind::ReadOnlyFilesystem);
    disk.repair().unwrap();
    fs::write(&file, [2]).unwrap();
    drop((disk, images));
    assert_eq!(disk::leftovers_for_pid(std::process::id()), Vec::<String>::new());
}

/// Makes every disk sync of node 3 fail, and sends it an event. Checks that the node exits with status 1 and without a
/// panic, and returns the end of its log.
fn stop_node_3_by_a_failed_sync(backend: &mut LocalBackend) -> String {
    inject(backend, "sync-error node-3");
    let event = json!({ "user_id": "u0", "item_id": "i1", "type": "like" });
    let _refused = backend.cluster().client(2).ingest(&[event]);
    let status = backend.cluster_mut().nodes[2].wait_for_exit(WAIT_TIMEOUT).unwrap();
    let log = backend.cluster().nodes[2].log_tail(100);
    assert_eq!(status.code(), Some(1), "a failed sync must stop the process with an error, not {status}:\n{log}");
    assert!(!log.contains("panicked"), "the node must not panic:\n{log}");
    log
}

/// Injects the faults one after another into the same cluster, which must recover each time.
#[test]
fn a_node_serves_with_a_wrong_clock_a_slow_disk_and_little_cpu_but_exits_when_a_sync_fails() {
    let mut backend =
        LocalBackend::start(&TestClusterOptions { coordinators: 1, ..TestClusterOptions::default() }).unwrap();
    if is_skipped(
        &backend,
        &[FaultKind::ClockJump, FaultKind::SlowSync, FaultKind::SyncError, FaultKind::Cpu, FaultKind::DiskReadOnly],
    ) {
        return;
    }
    inject(&mut backend, "clock-jump node-3 -86400000ms");
    inject(&mut backend, "slow-sync node-3 20ms");
    inject(&mut backend, "cpu node-3 30%");
    let client = backend.cluster().client(2);
    let event = |id: &str, user: usize| serde_json::json!({ "event_id": id, "user_id": format!("u{user}"), "item_id": "i1", "type": "like" });
    let events: Vec<_> = (0..50).map(|n| event(&format!("local-{n}"), n)).collect();
    let outcomes = client.ingest(&events).unwrap();
    assert!(outcomes.iter().all(|outcome| outcome == "accepted"), "{outcomes:?}");
    assert_eq!(backend.cluster().run_cli(&["export", "events"]).unwrap().lines().count(), 50);
    eventually("the cluster reports the wrong clock", || {
        must(client.get("/v1/cluster"))["problems"].to_string().contains("clock_skew")
    });
    inject(&mut backend, "heal node-3 everything");
    assert_eq!(client.ingest(&[event("healed", 1)]).unwrap(), ["accepted"]);

    let log = stop_node_3_by_a_failed_sync(&mut backend);
    assert!(log.contains("\nerror: "), "the log must give the error:\n{log}");
    let seen = backend.observe();
    assert!(
        seen.iter().any(|one| matches!(one, Observation::Counter { counter: ObservationKind::SyncErrors, .. })),
        "{seen:?}"
    );
    backend.cluster_mut().nodes[2].arguments.extend(["--output", "json"]);
    inject(&mut backend, "heal all everything");
    backend.cluster_mut().wait_ready(WAIT_TIMEOUT).unwrap();

    let log = stop_node_3_by_a_failed_sync(&mut backend);
    assert!(log.contains("\n{\"error\":"), "the log must give the error as JSON:\n{log}");
    inject(&mut backend, "heal all everything");
    backend.cluster_mut().wait_ready(WAIT_TIMEOUT).unwrap();

    inject(&mut backend, "disk-read-only node-3");
    let healthy_client = backend.cluster().client(0);
    let more: Vec<_> = (0..50).map(|n| event(&format!("after-{n}"), n)).collect();
    while !healthy_client
        .ingest(&more)
        .is_ok_and(|outcomes| outcomes.iter().all(|o| o == "accepted" || o == "duplicate"))
    {}
    inject(&mut backend, "heal all everything");
    backend.cluster_mut().wait_ready(WAIT_TIMEOUT).unwrap();
    backend.cluster().run_cli(&["verify"]).unwrap();
}

#[test]
fn a_leader_whose_disk_stalls_yields_and_lists_stay_complete_when_all_disks_do() {
    let options =
        TestClusterOptions { coordinators: 1, user_shards: 1, item_shards: 1, ..TestClusterOptions::default() };
    let mut backend = LocalBackend::start(&options).unwrap();
    if is_skipped(&backend, &[FaultKind::SlowSync]) {
        return;
    }
    let events = json!({ "events": [{ "user_id": "ann", "item_id": "cup" }] });
    must(backend.cluster().client(0).post("/v1/events", &events));
    let members = backend.cluster_roles().members;
    let leader = members.iter().find(|role| role.leads.contains(&GroupName::Users(0))).unwrap().member;
    let client = backend.cluster().client(leader.number as usize % 3);
    let is_accepted =
        || client.post("/v1/events", &events).is_ok_and(|(_, body)| body["results"][0]["outcome"] == "accepted");

    inject(&mut backend, &format!("slow-sync {leader} 60000ms"));
    eventually("another leader accepts events", is_accepted);

    inject(&mut backend, "slow-sync node-1+node-2+node-3 60000ms");
    // The write times out after more than an election timeout, so only leases that need no disk are left.
    assert!(!is_accepted());
    let list = must(client.post("/v1/recommend", &json!({ "user_id": "ann", "deadline_ms": 10_000 })));
    assert!(!list["coverage"].to_string().contains("user_state"), "{list}");
}

#[test]
fn a_sole_replica_that_applies_nothing_is_reported() {
    let options = TestClusterOptions { nodes: 1, coordinators: 1, replication: 1, ..TestClusterOptions::default() };
    let mut backend = LocalBackend::start(&options).unwrap();
    if is_skipped(&backend, &[FaultKind::SlowSync]) {
        return;
    }
    let client = backend.cluster().client(0);
    inject(&mut backend, "slow-sync node-1 600000ms");
    assert_ne!(client.put("/v1/users/ann", &json!({})).unwrap().0, 200);
    eventually("the status reports the shard", || {
        must(client.get("/v1/cluster"))["problems"].to_string().contains("no_writes")
    });
}
