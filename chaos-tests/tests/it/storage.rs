//! Tests disk failures on one node. No acknowledged write may be lost, clients must still be served, and the node must
//! recover automatically where that is possible.

use docent_chaos::disk_faults::{self, FailingSyncs, SmallDisk};
use docent_chaos::gateway_pool::GatewayPool;
use docent_chaos::leaders::{self, GaugesByGroup};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use docent_chaos::traffic::{TrafficGenerator, TrafficReport, TrafficSpec};
use serde_json::Value;
use std::collections::BTreeMap;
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
const PATIENCE: Duration = Duration::from_secs(90);
/// The zero-based index of the node whose disk fails.
const VICTIM: usize = 2;
/// Settings that keep files small, so that little data produces several of each kind. Periodic verification is off, so
/// that replicas are verified only when the test requests it.
const SMALL_FILES: &str = "verify_interval_s = 0\nraft.snapshot_entries = 60\nraft.purge_margin_entries = 20\njournal.segment_bytes_max = 65536\nstore.memtable_bytes = 1048576";

fn options(node_settings: &str) -> TestClusterOptions {
    TestClusterOptions { coordinators: 1, node_settings: node_settings.to_owned(), ..TestClusterOptions::default() }
}

/// Returns true, and prints the reason, if the test cannot run on this machine.
fn skipped(reason: Option<String>) -> bool {
    if let Some(reason) = &reason {
        println!("SKIPPED: {reason}");
    }
    reason.is_some()
}

fn until(what: &str, cluster: &TestCluster, mut is_there: impl FnMut() -> bool) {
    let start = Instant::now();
    while !is_there() {
        assert!(start.elapsed() < PATIENCE, "{what} did not happen\n{}", cluster.log_tails(20));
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
            more(&traffic, 60, cluster);
            change(cluster, &traffic);
            more(&traffic, 60, cluster);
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
        "{name}: {} events acked, {} tries refused meanwhile",
        traffic.acked_events().acked_count(),
        report.failed_attempts.len()
    );
    traffic.acked_events().audit_with_prefix(cluster, name).unwrap();
    report
}

/// Waits until `events` more events have been acknowledged.
fn more(traffic: &TrafficGenerator<'_>, events: usize, cluster: &TestCluster) {
    let wanted = traffic.acked_events().acked_count() + events;
    until("further acks", cluster, || traffic.acked_events().acked_count() >= wanted);
}

fn seed(cluster: &TestCluster) {
    let gateways = GatewayPool::new(&[]);
    TrafficGenerator::new("seed", &gateways, LOAD).seed_histories(&cluster.client(0), 8).unwrap();
}

fn caught_up(cluster: &TestCluster) {
    let others: Vec<GaugesByGroup> =
        (0..VICTIM).map(|index| leaders::fetch_replica_gauges(&cluster.client(index)).unwrap()).collect();
    until("catching up", cluster, || {
        leaders::fetch_replica_gauges(&cluster.client(VICTIM)).is_ok_and(|own| leaders::has_caught_up(&own, &others))
    });
}

/// Waits for the faulted node to catch up, and asserts that the replicas of every shard are identical.
fn agrees(cluster: &TestCluster) {
    caught_up(cluster);
    cluster.run_cli(&["verify"]).unwrap();
}

#[test]
fn a_failed_sync_ends_the_node_at_once_and_loses_nothing() {
    if skipped(disk_faults::tracing_unavailable_reason()) {
        return;
    }
    let mut lab = TestCluster::start(&options("")).unwrap();
    seed(&lab);
    let trace = lab.dir().join("syncs");
    under_load(&mut lab, "sync", |lab, traffic| {
        let syncs = FailingSyncs::attach(lab.nodes[VICTIM].pid().unwrap(), trace).unwrap();
        let status = disk_faults::wait_for_exit(&mut lab.nodes[VICTIM], PATIENCE).unwrap();
        let failed = syncs.failed_files().unwrap();
        println!("{status}; failed syncs: {failed:?}\n{}", lab.nodes[VICTIM].log_tail(12));
        assert_eq!(status.code(), Some(1), "{status}");
        let journal: Vec<&String> = failed.iter().filter(|file| file.ends_with(".journal")).collect();
        assert_eq!(journal.len(), 1, "a sync that failed was tried again: {failed:?}");
        assert!(lab.nodes[VICTIM].log_tail(40).contains("cannot sync"), "{}", lab.nodes[VICTIM].log_tail(40));
        more(traffic, 200, lab);
    });
    lab.nodes[VICTIM].start().unwrap();
    lab.wait_ready(PATIENCE).unwrap();
    agrees(&lab);
}

fn cluster(test_cluster: &TestCluster) -> Value {
    test_cluster.client(0).get("/v1/cluster").unwrap().1
}

/// Returns the faulted node's replica id for each shard, or `None` while a move is in progress.
fn replicas(test_cluster: &TestCluster) -> Option<BTreeMap<String, u64>> {
    let state = cluster(test_cluster);
    // Node ids are assigned in join order, so find the node by its address.
    let is_victim = |node: &&Value| node["query_addr"] == test_cluster.nodes[VICTIM].query_addr.as_str();
    let victim = &state["nodes"].as_array()?.iter().find(is_victim).expect("the victim is a member")["id"];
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

fn victim_leads(cluster: &TestCluster) -> usize {
    leaders::led_groups(&leaders::fetch_replica_gauges(&cluster.client(VICTIM)).unwrap()).len()
}

/// Asserts that the faulted node itself still serves recommendations for an existing user.
fn victim_reads(cluster: &TestCluster) {
    let response = cluster.client(VICTIM).recommend("u5", 10).unwrap();
    assert_eq!(response["items"].as_array().unwrap().len(), 10, "{response}");
}

#[test]
fn a_full_disk_takes_no_writes_goes_on_reading_and_comes_back_by_itself() {
    if skipped(disk_faults::mounting_unavailable_reason()) {
        return;
    }
    const MIB: u64 = 1 << 20;
    let mut lab = TestCluster::start(&options("")).unwrap();
    seed(&lab);
    lab.nodes[VICTIM].kill().unwrap();
    let disk = SmallDisk::mount_over(&lab.dir().join(format!("node-{}", VICTIM + 1)), 512 * MIB).unwrap();
    lab.nodes[VICTIM].start().unwrap();
    lab.wait_ready(PATIENCE).unwrap();
    // First the disk is nearly full, so the node can transfer its leaderships before it has to reject writes. Then the
    // disk fills completely, without warning.
    for (name, left) in [("full", 40 * MIB), ("brimful", 0)] {
        until("leaderships of the victim", &lab, || victim_leads(&lab) > 0);
        let pid = lab.nodes[VICTIM].pid();
        under_load(&mut lab, name, |lab, traffic| {
            disk.fill_leaving(left).unwrap();
            until("handing over", lab, || victim_leads(lab) == 0);
            more(traffic, 200, lab);
            victim_reads(lab);
            // The node with the full disk still works as a gateway, and the other replicas store the event.
            let event = docent_chaos::traffic::event(&format!("{name}-through-victim"), 5, 5);
            traffic.acked_events().send(&lab.client(VICTIM), &[event]).unwrap();
            assert_eq!(victim_leads(lab), 0);
            disk.remove_filler().unwrap();
        });
        lab.wait_ready(PATIENCE).unwrap();
        assert_eq!(lab.nodes[VICTIM].pid(), pid);
        agrees(&lab);
    }
}

#[test]
fn when_all_disks_are_full_writes_are_refused_in_plain_words_and_reads_go_on() {
    if skipped(disk_faults::mounting_unavailable_reason()) {
        return;
    }
    let mut cluster = TestCluster::start(&options("")).unwrap();
    seed(&cluster);
    let mut disks = Vec::new();
    for index in 0..cluster.nodes.len() {
        cluster.nodes[index].terminate().unwrap();
        disks.push(SmallDisk::mount_over(&cluster.dir().join(format!("node-{}", index + 1)), 512 << 20).unwrap());
        cluster.nodes[index].start().unwrap();
        cluster.wait_ready(PATIENCE).unwrap();
    }
    disks.iter().for_each(|disk| disk.fill_leaving(0).unwrap());
    let gateways = GatewayPool::new(&[]);
    let traffic = TrafficGenerator::new("all", &gateways, LOAD);
    let mut number = 0;
    let mut refused = String::new();
    until("a refusal", &cluster, || {
        number += 1;
        refused = traffic
            .acked_events()
            .send(&cluster.client(0), &[event(number)])
            .err()
            .map(|error| error.to_string())
            .unwrap_or_default();
        refused.contains("429") && refused.contains("full")
    });
    (0..3).for_each(|index| {
        assert_eq!(cluster.client(index).recommend("u5", 10).unwrap()["items"].as_array().unwrap().len(), 10)
    });
    disks.iter().for_each(|disk| disk.remove_filler().unwrap());
    until("an ack", &cluster, || {
        number += 1;
        traffic.acked_events().send(&cluster.client(1), &[event(number)]).is_ok()
    });
    agrees(&cluster);
    traffic.acked_events().audit_with_prefix(&cluster, "all").unwrap();
}

fn event(number: usize) -> Value {
    docent_chaos::traffic::event(&format!("all-{number}"), number, number)
}

/// A way to damage the files of a stopped node, and the expected result.
struct CorruptionCase {
    name: &'static str,
    of: fn(&Path),
    /// The message expected from the node.
    said: &'static str,
    /// True if replicas must be recreated with new ids. Otherwise the node repairs them under their existing ids.
    is_lost: bool,
}

const DAMAGES: [CorruptionCase; 5] = [
    CorruptionCase { name: "a torn tail", of: torn_tail, said: "cutting a torn, never synced tail", is_lost: false },
    CorruptionCase {
        name: "flipped bytes in the journal",
        of: flipped_journal,
        said: "is damaged at byte",
        is_lost: true,
    },
    CorruptionCase { name: "a journal segment cut short", of: cut_journal, said: "is quarantined", is_lost: true },
    CorruptionCase { name: "bad snapshots", of: bad_snapshots, said: "removing a damaged snapshot", is_lost: false },
    CorruptionCase {
        name: "bad tables",
        of: bad_tables,
        said: "removed and rebuilt from snapshots and logs",
        is_lost: false,
    },
];

fn torn_tail(dir: &Path) {
    let last = disk_faults::files_with_suffix(&dir.join("journal"), ".journal").unwrap().pop().unwrap();
    disk_faults::truncate_file(&last, disk_faults::written_length(&last).unwrap() - 5).unwrap();
}

/// Corrupts bytes shortly before the end of the journal, where no Raft snapshot covers them yet. It skips a nearly
/// empty segment, because no later record there proves that the first ones were synced, so the damage would look like a
/// torn tail.
fn flipped_journal(dir: &Path) {
    let segments = disk_faults::files_with_suffix(&dir.join("journal"), ".journal").unwrap();
    let mut ends = segments.iter().rev().map(|segment| (segment, disk_faults::written_length(segment).unwrap()));
    let (segment, end) = ends.find(|(_, end)| *end > 8_192).expect("a segment with records in it");
    disk_faults::flip_bits(segment, end - 4_096, 512).unwrap();
}

/// Truncates the second-to-last segment. This is detectable because the next segment records its length.
fn cut_journal(dir: &Path) {
    let segments = disk_faults::files_with_suffix(&dir.join("journal"), ".journal").unwrap();
    let segment = &segments[segments.len().checked_sub(2).expect("two segments at least")];
    disk_faults::truncate_file(segment, disk_faults::written_length(segment).unwrap() / 2).unwrap();
}

/// Deletes one Raft snapshot, corrupts a byte of another, and truncates a third.
fn bad_snapshots(dir: &Path) {
    let snapshots = disk_faults::files_with_suffix(&dir.join("snapshots"), ".snap").unwrap();
    let length = |path: &Path| std::fs::metadata(path).unwrap().len();
    std::fs::remove_file(&snapshots[0]).unwrap();
    disk_faults::flip_bits(&snapshots[1], length(&snapshots[1]) / 2, 1).unwrap();
    disk_faults::truncate_file(&snapshots[2], length(&snapshots[2]) / 2).unwrap();
}

fn bad_tables(dir: &Path) {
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
fn start_until_it_stays(cluster: &mut TestCluster) -> usize {
    for ends in 0..3 {
        cluster.nodes[VICTIM].start().unwrap();
        match cluster.wait_ready(PATIENCE) {
            Ok(()) => return ends,
            Err(error) => println!("{}", error.to_string().lines().last().unwrap_or_default()),
        }
        // The process has already exited, so this only collects its status.
        let status = cluster.nodes[VICTIM].terminate().unwrap();
        assert_eq!(status.code(), Some(1), "{status}\n{}", cluster.nodes[VICTIM].log_tail(30));
    }
    panic!("the node ends again and again:\n{}", cluster.nodes[VICTIM].log_tail(60));
}

#[test]
fn damaged_files_are_found_and_rebuilt_without_an_operator() {
    let coordinator_settings = "moves_in_flight_max = 6".to_owned();
    let mut lab = TestCluster::start(&TestClusterOptions { coordinator_settings, ..options(SMALL_FILES) }).unwrap();
    seed(&lab);
    for CorruptionCase { name, of, said, is_lost } in &DAMAGES {
        let before = replicas(&lab).expect("nothing moves");
        let lost_before = lost_so_far(&lab);
        under_load(&mut lab, name, |lab, traffic| {
            more(traffic, 300, lab);
            lab.nodes[VICTIM].kill().unwrap();
            of(&lab.dir().join(format!("node-{}", VICTIM + 1)));
            more(traffic, 100, lab);
            let ends = start_until_it_stays(lab);
            assert!(ends <= 1, "{name}: {ends} ends");
            until(name, lab, || {
                let lost = lost_so_far(lab) - lost_before;
                (lost > 0) == *is_lost && replicas(lab).is_some_and(|now| changed(&before, &now) == lost)
            });
            println!(
                "{name}: {} of {} replicas made anew, {ends} ends",
                changed(&before, &replicas(lab).unwrap_or_default()),
                before.len()
            );
        });
        agrees(&lab);
        let log = lab.nodes[VICTIM].log_tail(100_000);
        assert!(log.contains(said) && !log.contains("panicked"), "{name}: {log}");
    }
}

/// Counts the replicas that the faulted node has reported as lost because their logs are corrupt or truncated.
fn lost_so_far(cluster: &TestCluster) -> usize {
    let log = cluster.nodes[VICTIM].log_tail(1_000_000);
    ["replica is lost and must be recreated", "lacks acknowledged entries and will be recreated"]
        .map(|said| log.matches(said).count())
        .iter()
        .sum()
}

fn changed(before: &BTreeMap<String, u64>, now: &BTreeMap<String, u64>) -> usize {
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
    let whole = std::fs::read(&database).unwrap();
    let damages: [(&str, &dyn Fn()); 3] = [
        ("zeros", &|| std::fs::write(&database, vec![0; whole.len()]).unwrap()),
        ("noise", &|| std::fs::write(&database, whole.iter().map(|byte| byte ^ 0xa5).collect::<Vec<u8>>()).unwrap()),
        ("gone", &|| std::fs::remove_dir_all(&meta).unwrap()),
    ];
    for (name, damage) in damages {
        damage();
        cluster.nodes[VICTIM].start().unwrap();
        let status = disk_faults::wait_for_exit(&mut cluster.nodes[VICTIM], PATIENCE).unwrap();
        let said = cluster.nodes[VICTIM].log_tail(3);
        assert_eq!(status.code(), Some(1), "{name}: {said}");
        assert!(
            said.contains("node-3") && said.contains("nodes remove") && said.contains("docent token create"),
            "{name}: {said}"
        );
    }
}
