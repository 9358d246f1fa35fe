//! Tests power loss: the test cluster really discards unsynced data, and Docent still loses no acknowledged write.

use docent_chaos::client::NodeClient;
use docent_chaos::gateway_pool::GatewayPool;
use docent_chaos::test_cluster::backend::LocalBackend;
use docent_chaos::test_cluster::disk::{self, DiskImages};
use docent_chaos::test_cluster::{self, HostCapabilities, TestClusterOptions};
use docent_chaos::traffic::{TrafficGenerator, TrafficSpec, event};
use docent_checker::history::{Observation, ObservationKind};
use docent_checker::{FaultBackend, InjectionResult};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const LOAD: TrafficSpec = TrafficSpec {
    events_per_s: 1.0,
    batch_size: 1,
    queries_per_s: 1.0,
    page_size: 10,
    user_count: 500,
    item_count: 300,
};
const BATCH: u64 = 10;
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

/// A script that appends numbered records to a file and acknowledges each on stdout, either after a sync or, as a
/// faulty store would, without one.
const WRITER: &str = "
import os, sys
f = os.open(sys.argv[1], os.O_CREAT | os.O_WRONLY | os.O_APPEND, 0o600)
d = os.open(os.path.dirname(sys.argv[1]), os.O_RDONLY)
os.fsync(f); os.fsync(d)
number = 0
while True:
    os.write(f, b'%d\\n' % number)
    if sys.argv[2] == 'synced': os.fdatasync(f)
    print(number, flush=True)
    number += 1
";

fn start_writer(path: &Path, sync_mode: &str) -> (Child, BufReader<ChildStdout>) {
    let mut child =
        Command::new("python3").args(["-c", WRITER]).arg(path).arg(sync_mode).stdout(Stdio::piped()).spawn().unwrap();
    let output = BufReader::new(child.stdout.take().unwrap());
    (child, output)
}

/// Returns the number of records that a writer acknowledged before a power loss, and the number that survived it.
fn acked_and_kept(sync_mode: &str) -> (u64, u64) {
    let dir = disk::create_work_dir().unwrap();
    let images = DiskImages::mount(&dir.path().join("images")).unwrap();
    let disk = images.create_disk(dir.path(), "fake").unwrap();
    let path = disk.root().join("records");
    let (mut child, mut output) = start_writer(&path, sync_mode);
    let mut line = String::new();
    while line.trim() != "499" {
        line.clear();
        assert!(output.read_line(&mut line).unwrap() > 0, "the writer process exited early");
    }
    child.kill().unwrap();
    child.wait().unwrap();
    let acked = output.lines().map_while(Result::ok).last().map_or(499, |last| last.parse().unwrap()) + 1;
    let loss = disk.lose_power(false).unwrap();
    assert!(sync_mode == "synced" || loss.damaged_files > 0, "the power loss must report the files that it damaged");
    let kept = std::fs::read_to_string(&path).unwrap();
    (acked, kept.lines().count() as u64)
}

#[test]
fn a_power_loss_discards_unsynced_records_and_keeps_synced_ones() {
    if let Err(reason) = &HostCapabilities::detect().disks {
        println!("SKIPPED: {reason}");
        return;
    }
    let _machine_lock = test_cluster::lock_machine().unwrap();
    let (acked, kept) = acked_and_kept("unsynced");
    assert!(kept < acked, "all {acked} records that were never synced survived the loss of power");
    let (acked, kept) = acked_and_kept("synced");
    assert!(kept >= acked, "{} of {acked} synced records were lost", acked - kept);
}

/// Returns the number of rounds: `DOCENT_ROUNDS` if it is set, and otherwise the given default.
fn rounds(default: u64) -> u64 {
    let given = std::env::var("DOCENT_ROUNDS").ok().map(|text| text.parse().expect("DOCENT_ROUNDS must be a number"));
    given.unwrap_or(default)
}

fn inject(backend: &mut LocalBackend, fault: &str) {
    let applied = backend.inject(&fault.parse().unwrap(), 7);
    assert!(matches!(applied, InjectionResult::Injected { .. }), "{fault}: {applied}");
}

/// Sends events through every node, and cuts the power while they are in flight. Returns the number of batches sent.
fn lose_power_under_load(backend: &mut LocalBackend, traffic: &TrafficGenerator<'_>, round: u64) -> u64 {
    let clients: Vec<NodeClient> =
        (0..backend.cluster().nodes.len()).map(|index| backend.cluster().client(index)).collect();
    let next = AtomicU64::new(0);
    let acked = AtomicU64::new(0);
    std::thread::scope(|scope| {
        for client in clients.iter().chain(&clients) {
            // A failed request means that the power is off. Its events have an unknown outcome, and the writer stops.
            scope.spawn(|| {
                loop {
                    let events = batch(round, next.fetch_add(1, Ordering::Relaxed));
                    let outcomes = client.ingest(&events);
                    traffic.acked_events().record_batch(&events, outcomes.as_ref().ok().map(Vec::as_slice));
                    acked.fetch_add(1, Ordering::Relaxed);
                    if outcomes.is_err() {
                        return;
                    }
                }
            });
        }
        while acked.load(Ordering::Relaxed) < 40 {
            std::thread::sleep(Duration::from_millis(1)); // between looks at the counter
        }
        // In every second round, the write in progress is torn.
        if round % 2 == 1 {
            inject(backend, "torn-write all");
        }
        inject(backend, "power-loss all");
    });
    next.load(Ordering::Relaxed)
}

fn batch(round: u64, number: u64) -> Vec<serde_json::Value> {
    let numbers = (0..BATCH).map(|i| number * BATCH + i);
    numbers.map(|n| event(&format!("power-{round}-{n}"), (n * 31 % 500) as usize, (n * 17 % 300) as usize)).collect()
}

/// Set `DOCENT_ROUNDS=50` for the full-length test.
#[test]
fn repeated_power_loss_of_the_whole_cluster_loses_no_acknowledged_event() {
    if let Err(reason) = &HostCapabilities::detect().disks {
        println!("SKIPPED: {reason}");
        return;
    }
    let mut backend = LocalBackend::start(&TestClusterOptions::default()).unwrap();
    let gateways = GatewayPool::new(&[]);
    let traffic = TrafficGenerator::new("before", &gateways, LOAD);
    traffic.seed_histories(&backend.cluster().client(0), 4).unwrap();
    let mut lost = 0;
    let mut torn = 0;
    for round in 0..rounds(2) {
        let sent = lose_power_under_load(&mut backend, &traffic, round);
        inject(&mut backend, "restart all");
        backend.cluster_mut().wait_ready(WAIT_TIMEOUT).unwrap();
        traffic
            .acked_events()
            .audit(backend.cluster())
            .unwrap_or_else(|error| panic!("round {round}: {error:#}\n{}", backend.cluster().log_tails(20)));
        // Events with an unknown outcome can be resent with the same id, and must be stored only once.
        for number in sent.saturating_sub(8)..sent {
            traffic.acked_events().send(&backend.cluster().client(number as usize % 3), &batch(round, number)).unwrap();
        }
        for seen in backend.observe() {
            match seen {
                Observation::Counter { counter: ObservationKind::LostUnsyncedWrites, count } => lost += count,
                Observation::Counter { counter: ObservationKind::TornWrites, count } => torn += count,
                _ => {}
            }
        }
    }
    traffic.acked_events().audit(backend.cluster()).unwrap();
    backend.cluster().run_cli(&["verify"]).unwrap();
    assert!(lost > 0, "no file lost any data, so the test proves nothing");
    println!(
        "{} rounds, {lost} files lost what was not synced, {torn} torn, {} events acked",
        rounds(2),
        traffic.acked_events().acked_count()
    );
}
