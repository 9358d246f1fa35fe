//! Tests disk failures on one node. No acknowledged write may be lost, clients must still be served, and the node must
//! recover automatically where that is possible.

use docent_chaos::disk_faults::{self, FailingSyncs, SmallDisk};
use docent_chaos::gateway_pool::GatewayPool;
use docent_chaos::leaders::{self, GaugesByGroup};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use docent_chaos::traffic::{TrafficGenerator, TrafficReport, TrafficSpec};
use serde_json::Value;
use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const LOAD: TrafficSpec = TrafficSpec {
    events_per_s: 120.0,
    batch_size: 4,
    queries_per_s: 15.0,
    page_size: 10,
    user_count: 300,
    item_count: 300,
};
/// A timeout far longer than any step of these tests takes.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
/// The zero-based index of the node whose disk fails.
const VICTIM: usize = 2;
/// Settings that keep files small, so that little data produces several of each kind. Periodic verification is off, so
/// that replicas are verified only when the test requests it.
const SMALL_FILES: &str = "verify_interval_s = 0\nraft.snapshot_entries = 60\nraft.purge_margin_entries = 20\njournal.segment_bytes_max = 65536\nstore.memtable_bytes = 1048576";

fn options(node_settings: &str) -> TestClusterOptions {
    TestClusterOptions { coordinators: 1, node_settings: node_settings.to_owned(), ..TestClusterOptions::default() }
}

/// Returns true, and prints the reason, if the test cannot run on this machine.
fn is_skipped(reason: Option<String>) -> bool {
    if let Some(reason) = &reason {
        println!("SKIPPED: {reason}");
    }
    reason.is_some()
}

fn wait_until(what: &str, cluster: &TestCluster, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < WAIT_TIMEOUT, "timed out waiting for {what}\n{}", cluster.log_tails(20));
        std::thread::sleep(Duration::from_millis(50)); // between polls of another process
    }
}

/// Runs `change` under load through the healthy nodes. Asserts that no query fails and that every event is eventually
/// acknowledged.
fn under_load(
    cluster: &mut TestCluster,
    name: &str,
    change: impl FnOnce(&mut TestCluster, &TrafficGenerator<'_>),
) -> TrafficReport {
    let gateways = GatewayPool::new(&cluster.addresses()[..VICTIM]);
    let traffic = TrafficGenerator::new(name, &gateways, LOAD);
    let report = std::thread::scope(|scope| {
        let running = scope.spawn(|| traffic.run());
        let outcome = std::panic::catch_unwind(AssertUnwindSafe(|| {
            wait_for_more_acks(&traffic, 60, cluster);
            change(cluster, &traffic);
            wait_for_more_acks(&traffic, 60, cluster);
        }));
        traffic.stop();
        let report = running.join().unwrap().unwrap();
        outcome.unwrap();
        report
    });
    assert!(
        report.queries.failures.is_empty() && report.events.failures.is_empty(),
        "{report:#?}\n{}",
        cluster.log_tails(10)
    );
    println!(
        "{name}: {} events acked, {} attempts failed",
        traffic.acked_events().acked_count(),
        report.failed_attempts.len()
    );
    traffic.acked_events().audit_with_prefix(cluster, name).unwrap();
    report
}

/// Waits until `events` more events have been acknowledged.
fn wait_for_more_acks(traffic: &TrafficGenerator<'_>, events: usize, cluster: &TestCluster) {
    let wanted = traffic.acked_events().acked_count() + events;
    wait_until("more acknowledged events", cluster, || traffic.acked_events().acked_count() >= wanted);
}

fn seed(cluster: &TestCluster) {
    let gateways = GatewayPool::new(&[]);
    TrafficGenerator::new("seed", &gateways, LOAD).seed_histories(&cluster.client(0), 8).unwrap();
}

fn wait_until_caught_up(cluster: &TestCluster) {
    let others: Vec<GaugesByGroup> =
        (0..VICTIM).map(|index| leaders::fetch_replica_gauges(&cluster.client(index)).unwrap()).collect();
    wait_until("the faulted node to catch up", cluster, || {
        leaders::fetch_replica_gauges(&cluster.client(VICTIM)).is_ok_and(|own| leaders::has_caught_up(&own, &others))
    });
}

/// Waits for the faulted node to catch up, and asserts that the replicas of every shard are identical.
fn assert_replicas_agree(cluster: &TestCluster) {
    wait_until_caught_up(cluster);
    cluster.run_cli(&["verify"]).unwrap();
}

#[test]
fn a_failed_sync_stops_the_node_immediately_and_loses_nothing() {
    if is_skipped(disk_faults::tracing_unavailable_reason()) {
        return;
    }
    let mut cluster = TestCluster::start(&options("")).unwrap();
    seed(&cluster);
    let trace = cluster.dir().join("syncs");
    under_load(&mut cluster, "sync", |cluster, traffic| {
        let syncs = FailingSyncs::attach(cluster.nodes[VICTIM].pid().unwrap(), trace).unwrap();
        let status = cluster.nodes[VICTIM].wait_for_exit(WAIT_TIMEOUT).unwrap();
        let failed = syncs.failed_files().unwrap();
        println!("{status}; failed syncs: {failed:?}\n{}", cluster.nodes[VICTIM].log_tail(12));
        assert_eq!(status.code(), Some(1), "{status}");
        let journal: Vec<&String> = failed.iter().filter(|file| file.ends_with(".journal")).collect();
        assert_eq!(journal.len(), 1, "a failed sync must not be retried: {failed:?}");
        assert!(cluster.nodes[VICTIM].log_tail(40).contains("cannot sync"), "{}", cluster.nodes[VICTIM].log_tail(40));
        wait_for_more_acks(traffic, 200, cluster);
    });
    cluster.nodes[VICTIM].start().unwrap();
    cluster.wait_ready(WAIT_TIMEOUT).unwrap();
    assert_replicas_agree(&cluster);
}

fn cluster_status(cluster: &TestCluster) -> Value {
    cluster.client(0).get("/v1/cluster").unwrap().1
}

/// Returns the faulted node's replica id for each shard, or `None` while a move is in progress.
fn victim_replicas(cluster: &TestCluster) -> Option<BTreeMap<String, u64>> {
    let state = cluster_status(cluster);
    // Node ids are assigned in join order, so find the node by its address.
    let is_victim = |node: &&Value| node["query_addr"] == cluster.nodes[VICTIM].query_addr.as_str();
    let victim = &state["nodes"]
        .as_array()?
        .iter()
        .find(is_victim)
        .expect("the targeted process should be a member of the cluster")["id"];
    let mut found = BTreeMap::new();
    for shard in state["shards"].as_array()? {
        if !shard["move"].is_null() {
            return None;
        }
        let own = shard["replicas"].as_array()?.iter().find(|replica| replica["node"] == *victim)?;
        found.insert(shard["id"].as_str()?.to_owned(), own["id"].as_u64()?);
    }
    Some(found)
}

fn victim_leader_count(cluster: &TestCluster) -> usize {
    leaders::led_groups(&leaders::fetch_replica_gauges(&cluster.client(VICTIM)).unwrap()).len()
}

/// Asserts that the faulted node itself still serves recommendations for an existing user.
fn assert_victim_serves_reads(cluster: &TestCluster) {
    let response = cluster.client(VICTIM).recommend("u5", 10).unwrap();
    assert_eq!(response["items"].as_array().unwrap().len(), 10, "{response}");
}

#[test]
fn a_node_with_a_full_disk_gives_up_leadership_serves_reads_and_recovers() {
    if is_skipped(disk_faults::mounting_unavailable_reason()) {
        return;
    }
    const MIB: u64 = 1 << 20;
    let mut cluster = TestCluster::start(&options("")).unwrap();
    seed(&cluster);
    cluster.nodes[VICTIM].kill().unwrap();
    let disk = SmallDisk::mount_over(&cluster.dir().join(format!("node-{}", VICTIM + 1)), 512 * MIB).unwrap();
    cluster.nodes[VICTIM].start().unwrap();
    cluster.wait_ready(WAIT_TIMEOUT).unwrap();
    // First the disk is nearly full, so the node can transfer its leaderships before it has to reject writes. Then the
    // disk fills completely, without warning.
    for (name, left) in [("full", 40 * MIB), ("brimful", 0)] {
        wait_until("the faulted node to lead a shard", &cluster, || victim_leader_count(&cluster) > 0);
        let pid = cluster.nodes[VICTIM].pid();
        under_load(&mut cluster, name, |cluster, traffic| {
            disk.fill_leaving(left).unwrap();
            wait_until("the transfer of leaderships", cluster, || victim_leader_count(cluster) == 0);
            wait_for_more_acks(traffic, 200, cluster);
            assert_victim_serves_reads(cluster);
            // The node with the full disk still works as a gateway, and the other replicas store the event.
            let event = docent_chaos::traffic::event(&format!("{name}-through-victim"), 5, 5);
            traffic.acked_events().send(&cluster.client(VICTIM), &[event]).unwrap();
            assert_eq!(victim_leader_count(cluster), 0);
            disk.remove_filler().unwrap();
        });
        cluster.wait_ready(WAIT_TIMEOUT).unwrap();
        assert_eq!(cluster.nodes[VICTIM].pid(), pid);
        assert_replicas_agree(&cluster);
    }
}

#[test]
fn when_all_disks_are_full_writes_get_a_clear_error_and_reads_succeed() {
    if is_skipped(disk_faults::mounting_unavailable_reason()) {
        return;
    }
    let mut cluster = TestCluster::start(&options("")).unwrap();
    seed(&cluster);
    let mut disks = Vec::new();
    for index in 0..cluster.nodes.len() {
        cluster.nodes[index].terminate().unwrap();
        disks.push(SmallDisk::mount_over(&cluster.dir().join(format!("node-{}", index + 1)), 512 << 20).unwrap());
        cluster.nodes[index].start().unwrap();
        cluster.wait_ready(WAIT_TIMEOUT).unwrap();
    }
    disks.iter().for_each(|disk| disk.fill_leaving(0).unwrap());
    let gateways = GatewayPool::new(&[]);
    let traffic = TrafficGenerator::new("all", &gateways, LOAD);
    let mut number = 0;
    wait_until("a rejected write", &cluster, || {
        number += 1;
        let result = traffic.acked_events().send(&cluster.client(0), &[event(number)]);
        let message = result.err().map(|error| error.to_string()).unwrap_or_default();
        message.contains("429") && message.contains("full")
    });
    for index in 0..3 {
        let response = cluster.client(index).recommend("u5", 10).unwrap();
        assert_eq!(response["items"].as_array().unwrap().len(), 10);
    }
    disks.iter().for_each(|disk| disk.remove_filler().unwrap());
    wait_until("an acknowledged write", &cluster, || {
        number += 1;
        traffic.acked_events().send(&cluster.client(1), &[event(number)]).is_ok()
    });
    assert_replicas_agree(&cluster);
    traffic.acked_events().audit_with_prefix(&cluster, "all").unwrap();
}

fn event(number: usize) -> Value {
    docent_chaos::traffic::event(&format!("all-{number}"), number, number)
}

/// A way to damage the files of a stopped node, and the expected result.
struct CorruptionCase {
    name: &'static str,
    corrupt: fn(&Path),
    /// The message expected from the node.
    expected_log: &'static str,
    /// True if replicas must be recreated with new ids. Otherwise the node repairs them under their existing ids.
    loses_replicas: bool,
}

const CORRUPTION_CASES: [CorruptionCase; 5] = [
    CorruptionCase {
        name: "a torn tail",
        corrupt: tear_journal_tail,
        expected_log: "truncating an incomplete write",
        loses_replicas: false,
    },
    CorruptionCase {
        name: "flipped bytes in the journal",
        corrupt: flip_journal_bits,
        expected_log: "is damaged at byte",
        loses_replicas: true,
    },
    CorruptionCase {
        name: "a journal segment cut short",
        corrupt: truncate_journal_segment,
        expected_log: "is quarantined",
        loses_replicas: true,
    },
    CorruptionCase {
        name: "bad snapshots",
        corrupt: corrupt_snapshots,
        expected_log: "removing a damaged snapshot",
        loses_replicas: false,
    },
    CorruptionCase {
        name: "bad tables",
        corrupt: corrupt_tables,
        expected_log: "removed and rebuilt from snapshots and logs",
        loses_replicas: false,
    },
];

/// Leaves a few bytes of an unfinished write after the last record. Cutting that record short would be a different
/// fault, because the node may have acknowledged it before it was killed.
fn tear_journal_tail(dir: &Path) {
    let last = disk_faults::files_with_suffix(&dir.join("journal"), ".journal").unwrap().pop().unwrap();
    // The last record may end with zeros, which `written_length` does not count.
    let offset = disk_faults::written_length(&last).unwrap() + 128;
    let file = std::fs::File::options().write(true).open(&last).unwrap();
    file.write_all_at(&[0x5a; 5], offset).unwrap();
}

/// Corrupts bytes shortly before the end of the journal, where no Raft snapshot covers them yet. It skips a nearly
/// empty segment, because no later record there proves that the first ones were synced, so the damage would look like a
/// torn tail.
fn flip_journal_bits(dir: &Path) {
    let segments = disk_faults::files_with_suffix(&dir.join("journal"), ".journal").unwrap();
    let mut ends = segments.iter().rev().map(|segment| (segment, disk_faults::written_length(segment).unwrap()));
    let (segment, end) =
        ends.find(|(_, end)| *end > 8_192).expect("the journal should have a segment that contains records");
    disk_faults::flip_bits(segment, end - 4_096, 512).unwrap();
}

/// Truncates the second-to-last segment. This is detectable because the next segment records its length.
fn truncate_journal_segment(dir: &Path) {
    let segments = disk_faults::files_with_suffix(&dir.join("journal"), ".journal").unwrap();
    let segment = &segments[segments.len().checked_sub(2).expect("the journal should have at least two segments")];
    disk_faults::truncate_file(segment, disk_faults::written_length(segment).unwrap() / 2).unwrap();
}

/// Deletes one Raft snapshot, corrupts a byte of another, and truncates a third.
fn corrupt_snapshots(dir: &Path) {
    let snapshots = disk_faults::files_with_suffix(&dir.join("snapshots"), ".snap").unwrap();
    let length = |path: &Path| std::fs::metadata(path).unwrap().len();
    std::fs::remove_file(&snapshots[0]).unwrap();
    disk_faults::flip_bits(&snapshots[1], length(&snapshots[1]) / 2, 1).unwrap();
    disk_faults::truncate_file(&snapshots[2], length(&snapshots[2]) / 2).unwrap();
}

fn corrupt_tables(dir: &Path) {
    let tables: Vec<PathBuf> = disk_faults::files_with_suffix(&dir.join("state"), "")
        .unwrap()
        .into_iter()
        .filter(|path| path.parent().is_some_and(|dir| dir.ends_with("tables")))
        .collect();
    assert!(!tables.is_empty(), "the state has no tables yet");
    for table in tables {
        let length = std::fs::metadata(&table).unwrap().len();
        (0..length / 4_096)
            .for_each(|block| disk_faults::flip_bits(&table, block * 4_096 + 2_000.min(length / 2), 8).unwrap());
    }
}

/// Starts the faulted node until it keeps running, and returns the number of times that it exited first.
fn start_until_stable(cluster: &mut TestCluster) -> usize {
    for exits in 0..3 {
        cluster.nodes[VICTIM].start().unwrap();
        match cluster.wait_ready(WAIT_TIMEOUT) {
            Ok(()) => return exits,
            Err(error) => println!("{}", error.to_string().lines().last().unwrap_or_default()),
        }
        // The process has already exited, so this only collects its status.
        let status = cluster.nodes[VICTIM].terminate().unwrap();
        assert_eq!(status.code(), Some(1), "{status}\n{}", cluster.nodes[VICTIM].log_tail(30));
    }
    panic!("the node keeps exiting:\n{}", cluster.nodes[VICTIM].log_tail(60));
}

#[test]
fn damaged_files_are_found_and_rebuilt_without_an_operator() {
    let coordinator_settings = "moves_in_flight_max = 6".to_owned();
    let mut cluster = TestCluster::start(&TestClusterOptions { coordinator_settings, ..options(SMALL_FILES) }).unwrap();
    seed(&cluster);
    for CorruptionCase { name, corrupt, expected_log, loses_replicas } in &CORRUPTION_CASES {
        let before = victim_replicas(&cluster).expect("expected a replica move in progress");
        let lost_before = lost_replica_count(&cluster);
        under_load(&mut cluster, name, |cluster, traffic| {
            wait_for_more_acks(traffic, 300, cluster);
            cluster.nodes[VICTIM].kill().unwrap();
            corrupt(&cluster.dir().join(format!("node-{}", VICTIM + 1)));
            wait_for_more_acks(traffic, 100, cluster);
            let exits = start_until_stable(cluster);
            assert!(exits <= 1, "{name}: the node exited {exits} times");
            wait_until(name, cluster, || {
                let lost = lost_replica_count(cluster) - lost_before;
                (lost > 0) == *loses_replicas
                    && victim_replicas(cluster).is_some_and(|now| recreated_count(&before, &now) == lost)
            });
            println!(
                "{name}: {} of {} replicas recreated, {exits} exits",
                recreated_count(&before, &victim_replicas(cluster).unwrap_or_default()),
                before.len()
            );
        });
        assert_replicas_agree(&cluster);
        let log = cluster.nodes[VICTIM].log_tail(100_000);
        assert!(log.contains(expected_log) && !log.contains("panicked"), "{name}: {log}");
    }
}

/// Counts the replicas that the faulted node has reported as lost because their logs are corrupt or truncated.
fn lost_replica_count(cluster: &TestCluster) -> usize {
    let log = cluster.nodes[VICTIM].log_tail(1_000_000);
    ["replica is lost and must be recreated", "lacks acknowledged entries and will be recreated"]
        .map(|expected_log| log.matches(expected_log).count())
        .iter()
        .sum()
}

fn recreated_count(before: &BTreeMap<String, u64>, now: &BTreeMap<String, u64>) -> usize {
    before.iter().filter(|(shard, replica)| now.get(*shard) != Some(replica)).count()
}

/// Damage that cannot be repaired is reported together with a remedy.
#[test]
fn a_node_without_its_metadata_says_what_is_damaged_and_what_to_do() {
    let mut cluster = TestCluster::start(&options("")).unwrap();
    seed(&cluster);
    cluster.nodes[VICTIM].kill().unwrap();
    let meta = cluster.dir().join(format!("node-{}", VICTIM + 1)).join("meta");
    let database = meta.join("db");
    let original = std::fs::read(&database).unwrap();
    let damages: [(&str, &dyn Fn()); 3] = [
        ("zeros", &|| std::fs::write(&database, vec![0; original.len()]).unwrap()),
        ("noise", &|| std::fs::write(&database, original.iter().map(|byte| byte ^ 0xa5).collect::<Vec<u8>>()).unwrap()),
        ("gone", &|| std::fs::remove_dir_all(&meta).unwrap()),
    ];
    for (name, damage) in damages {
        damage();
        cluster.nodes[VICTIM].start().unwrap();
        let status = cluster.nodes[VICTIM].wait_for_exit(WAIT_TIMEOUT).unwrap();
        let log = cluster.nodes[VICTIM].log_tail(3);
        assert_eq!(status.code(), Some(1), "{name}: {log}");
        assert!(
            log.contains("node-3") && log.contains("nodes remove") && log.contains("docent token create"),
            "{name}: {log}"
        );
    }
}
