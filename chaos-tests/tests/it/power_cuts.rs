//! Tests that a power cut of all members, at any point of a recorded run, loses nothing that was acknowledged, and that
//! the commands which write files have synced them when they return.
//!
//! `DOCENT_POWER_CUTS` is the number of points, and `DOCENT_SEED` chooses them. `make power-cuts` tries 50.

use crate::membership::{cluster_status, shards, wait_for};
use crate::released_data::{assert_serves_as_recorded, fixture_dir, fixture_options, unpack};
use crate::support::must;
use anyhow::{Result, ensure};
use docent_chaos::acked_events::AckedEvents;
use docent_chaos::client::NodeClient;
use docent_chaos::disk_faults::files_with_suffix;
use docent_chaos::power_cut::{DiskState, SeededChoices, Survivors, Trace, TraceRecorder};
use docent_chaos::test_cluster::{MemberProcess, TestCluster, TestClusterOptions, docent_binary, lock_machine};
use docent_chaos::traffic::event;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
const IMPORTED_EVENTS: usize = 1_500;
const TRAININGS: u64 = 10;
const ERASED_USER: &str = "erased";
/// Small limits make a short run replace snapshots, and start and delete journal segments.
const MEMBER_SETTINGS: &str =
    "raft.snapshot_entries = 60\nraft.purge_margin_entries = 20\njournal.segment_bytes_max = 65536";
/// The stages that the points lie in, in turn. The first ones are those of a short run.
const STAGES: [&str; 10] =
    ["trainings", "split", "import", "backup", "trainings", "start", "purge", "trainings", "split", "restart"];

fn number_from_environment(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name} must be a number")))
}

/// Returns the cuts to try: a position from `candidates(number)` for each point, and what survives there. At every
/// point all that was not synced is discarded. Every second one is tried again with some of it left.
fn choose_cuts(default_count: usize, candidates: impl Fn(usize) -> Vec<usize>) -> Vec<(usize, Survivors)> {
    let mut choices = SeededChoices::new(number_from_environment("DOCENT_SEED", 1) as u64);
    let mut cuts = Vec::new();
    for number in 0..number_from_environment("DOCENT_POWER_CUTS", default_count) {
        let positions = candidates(number);
        let position = positions[choices.below(positions.len())];
        cuts.push((position, Survivors::Nothing));
        // The second term shifts the pattern in each round of the stages, so that every stage gets every kind.
        match (number + number / STAGES.len()) % 4 {
            0 => cuts.push((position, Survivors::Names)),
            2 => cuts.push((position, Survivors::Torn { seed: position as u64 })),
            _ => {}
        }
    }
    cuts
}

/// What the cluster has confirmed to a client.
enum Acknowledgement {
    Events(Vec<Value>),
    Import,
    Scenario { path: String, body: Value },
    Model { version: u64 },
    Erasure,
    Split,
}

/// A run of a cluster whose members write to a trace.
struct RecordedRun {
    cluster: TestCluster,
    recorder: TraceRecorder,
    /// Each with the position of the trace at which it had arrived.
    acknowledgements: Vec<(usize, Acknowledgement)>,
    stages: Vec<(&'static str, Range<usize>)>,
    /// Every event that was sent outside the import, with an unknown outcome.
    sent_events: AckedEvents,
}

impl RecordedRun {
    fn new(mut cluster: TestCluster) -> RecordedRun {
        let recorder = TraceRecorder::start(cluster.dir()).unwrap();
        for member in cluster.members() {
            member.environment.extend(recorder.environment().unwrap());
        }
        let sent_events = AckedEvents::default();
        RecordedRun { cluster, recorder, acknowledgements: Vec::new(), stages: Vec::new(), sent_events }
    }

    fn start_members(&mut self) {
        self.cluster.members().try_for_each(MemberProcess::start).unwrap();
        self.cluster.wait_ready(WAIT_TIMEOUT).unwrap();
    }

    fn kill_members(&mut self) {
        let _paused = self.recorder.pause().unwrap();
        self.cluster.members().try_for_each(MemberProcess::kill).unwrap();
    }

    fn acknowledge(&mut self, acknowledgement: Acknowledgement) {
        self.acknowledgements.push((self.recorder.position().unwrap(), acknowledgement));
    }

    fn run_cli(&self, arguments: &[&str]) {
        let mut command = self.cluster.cli_command(arguments).unwrap();
        let output = command.envs(self.recorder.environment().unwrap()).output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    }

    fn stage(&mut self, name: &'static str, work: impl FnOnce(&mut RecordedRun)) {
        let start = self.recorder.position().unwrap();
        work(self);
        self.stages.push((name, start..self.recorder.position().unwrap()));
    }

    /// Runs a stage while another client sends events.
    fn stage_with_events(&mut self, name: &'static str, work: impl FnOnce(&mut RecordedRun)) {
        let client = self.cluster.client(1);
        let recorder = self.recorder.clone();
        let is_finished = AtomicBool::new(false);
        let batches = std::thread::scope(|scope| {
            let sender = scope.spawn(|| send_events(name, &client, &recorder, &is_finished));
            let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| self.stage(name, work)));
            is_finished.store(true, Ordering::Relaxed);
            outcome.unwrap();
            sender.join().unwrap()
        });
        for (events, acknowledged_at) in batches {
            self.sent_events.record_batch(&events, None);
            self.acknowledgements.extend(acknowledged_at.map(|position| (position, Acknowledgement::Events(events))));
        }
    }

    /// Kills the members, and checks that the trace holds all that they have written.
    fn finish(&mut self) -> Trace {
        self.kill_members();
        self.cluster.members().for_each(|member| member.environment.retain(|(name, _)| name != "LD_PRELOAD"));
        let trace = self.recorder.read().unwrap();
        let replayed = tempfile::tempdir().unwrap();
        self.restore_members(&trace, trace.end(), Survivors::Everything, replayed.path());
        let files = files_with_suffix(replayed.path(), "").unwrap();
        assert!(files.iter().any(|path| path.ends_with("meta/db")), "the trace lacks the meta store: {files:?}");
        for path in files {
            let relative_path = path.strip_prefix(replayed.path()).unwrap();
            // A member that is killed just after a rename by a direct system call has not recorded it.
            if let Ok(written) = std::fs::read(self.cluster.dir().join(relative_path))
                && !path.ends_with("current")
            {
                let recorded = std::fs::read(&path).unwrap();
                // Space that was allocated but not synced is not recorded either.
                let is_complete = written.starts_with(&recorded) && written[recorded.len()..].iter().all(|b| *b == 0);
                assert!(is_complete, "the trace lacks a write to {}", relative_path.display());
            }
        }
        trace
    }

    fn restore_members(&self, trace: &Trace, position: usize, survivors: Survivors, dir: &Path) {
        let members = self.cluster.coordinators.iter().chain(&self.cluster.nodes);
        let names: Vec<&str> = members.map(|member| member.name.as_str()).collect();
        DiskState::at(trace, position).unwrap().restore(dir, &names, survivors).unwrap();
    }

    /// Starts the members on what a power cut at `position` leaves.
    fn start_after_cut(&mut self, trace: &Trace, position: usize, survivors: Survivors) -> Result<()> {
        self.cluster.members().try_for_each(MemberProcess::kill)?;
        self.restore_members(trace, position, survivors, self.cluster.dir());
        for member in self.cluster.members() {
            std::fs::write(member.log_path(), "")?;
            member.start()?;
        }
        self.cluster.wait_ready(WAIT_TIMEOUT)
    }

    fn stage_at(&self, position: usize) -> &'static str {
        self.stages.iter().find(|(_, range)| range.contains(&position)).unwrap().0
    }

    /// Checks that the running cluster has all that it had acknowledged at `position`.
    fn check_acknowledged(&self, position: usize) -> Result<()> {
        let client = self.cluster.client(0);
        let mut events = self.sent_events.clone();
        let mut newest_version = None;
        let exported = self.cluster.run_cli(&["export", "events"])?;
        let exported = exported.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
        let is_sent = |event: &Value| event["event_id"].as_str().is_some_and(|id| id.starts_with("sent-"));
        let (sent, imported): (Vec<Value>, Vec<Value>) = exported.into_iter().partition(is_sent);
        let erased_count = imported.iter().filter(|event| event["user_id"] == ERASED_USER).count();

        for (_, acknowledgement) in self.acknowledgements.iter().filter(|(arrived_at, _)| *arrived_at <= position) {
            match acknowledgement {
                Acknowledgement::Events(batch) => {
                    batch.iter().for_each(|event| events.record(event["event_id"].as_str().unwrap(), "accepted"));
                }
                Acknowledgement::Import => {
                    let count = imported.len() - erased_count;
                    ensure!(count == IMPORTED_EVENTS, "{count} of {IMPORTED_EVENTS} imported events are stored");
                }
                Acknowledgement::Scenario { path, body } => {
                    let (_, stored) = client.get(path)?;
                    let last_pin = body["pins"].as_array().unwrap().last().unwrap()["item_id"].to_string();
                    ensure!(stored.to_string().contains(&last_pin), "{path} is lost: {stored}");
                }
                Acknowledgement::Model { version } => newest_version = Some(*version),
                Acknowledgement::Erasure => ensure!(erased_count == 0, "an erased user is back"),
                Acknowledgement::Split => {
                    let (_, status) = client.get("/v1/cluster")?;
                    ensure!(status["shards"].as_array().is_some_and(|all| all.len() == 4), "the split is undone");
                }
            }
        }
        let violations = events.violations(sent.into_iter());
        ensure!(violations.is_empty(), "{violations:?}");

        if let Some(version) = newest_version {
            for node in 0..self.cluster.nodes.len() {
                let list = self.cluster.client(node).recommend("u1", 5)?;
                let is_served = list["model"]["version"].as_u64() >= Some(version);
                ensure!(is_served && list["coverage"]["degraded"] == json!([]), "version {version} is lost: {list}");
            }
        }
        Ok(())
    }

    fn check_after_cut(&mut self, trace: &Trace, position: usize, survivors: Survivors) -> Result<()> {
        self.start_after_cut(trace, position, survivors)?;
        // A node that is ready may still be catching up with the metadata, or loading the model.
        let start = Instant::now();
        while let Err(error) = self.check_acknowledged(position) {
            ensure!(start.elapsed() < WAIT_TIMEOUT, "{error:#}\n{}", self.cluster.log_tails(10));
            std::thread::sleep(Duration::from_millis(300)); // between polls of other processes
        }
        // Other replicas must not hide what one member has lost. Only a store that was being created may be discarded.
        let mut damage = self.cluster.logged_problems();
        damage.retain(|line| ["corrupt", "damaged", "is lost", "panicked"].iter().any(|word| line.contains(word)));
        damage.retain(|line| self.stage_at(position) != "start" || !line.contains("the state store was corrupt"));
        ensure!(damage.is_empty(), "{damage:#?}");
        Ok(())
    }
}

/// Sends batches until `is_finished` is set. Returns each with the position at which it was acknowledged, if it was.
fn send_events(
    stage: &str,
    client: &NodeClient,
    recorder: &TraceRecorder,
    is_finished: &AtomicBool,
) -> Vec<(Vec<Value>, Option<usize>)> {
    let mut batches = Vec::new();
    while !is_finished.load(Ordering::Relaxed) {
        let numbers = batches.len() * 3..(batches.len() + 1) * 3;
        let events: Vec<Value> = numbers.map(|n| event(&format!("sent-{stage}-{n}"), n % 100, n * 7 % 60)).collect();
        let is_acknowledged = AckedEvents::default().send(client, &events).is_ok();
        batches.push((events, is_acknowledged.then(|| recorder.position().unwrap())));
        std::thread::sleep(Duration::from_millis(100)); // keeps the load light
    }
    batches
}

fn import_events(run: &mut RecordedRun) {
    let mut text = format!("user_id,item_id\n{ERASED_USER},i1\n");
    for number in 0..IMPORTED_EVENTS {
        let user = number % 100;
        text += &format!("u{user},i{}\n", (user + number / 100 * 3) % 60);
    }
    let file = tempfile::Builder::new().suffix(".csv").tempfile().unwrap();
    std::fs::write(file.path(), text).unwrap();
    run.run_cli(&["import", "csv", file.path().to_str().unwrap()]);
    run.acknowledge(Acknowledgement::Import);
}

/// Scenarios with long pins give the metadata the size that ten default trainings would, at a fraction of their cost.
fn save_scenarios(run: &mut RecordedRun, version: u64) {
    for number in 0..4 {
        let pin = |k: usize| json!({ "item_id": format!("{version}-{number}-{k:0100}"), "position": k + 1 });
        let body = json!({ "pins": (0..40).map(pin).collect::<Vec<Value>>() });
        let path = format!("/v1/scenarios/row-{version}-{number}");
        must(run.cluster.client(0).put(&path, &body));
        run.acknowledge(Acknowledgement::Scenario { path, body });
    }
}

fn train_models(run: &mut RecordedRun) {
    for version in 1..=TRAININGS {
        save_scenarios(run, version);
        run.run_cli(&["train", "--algorithm", "ials", "--dim", "4", "--epochs", "1", "--holdout", "0", "--wait"]);
        run.acknowledge(Acknowledgement::Model { version });
    }
}

/// Returns what a power cut would undo now, except for lock files, which are created again when they are needed.
fn unsynced_paths(recorder: &TraceRecorder) -> Vec<PathBuf> {
    let trace = recorder.read().unwrap();
    let mut paths = DiskState::at(&trace, trace.end()).unwrap().unsynced_paths();
    paths.retain(|path| path.extension().is_none_or(|extension| extension != "lock"));
    paths
}

#[test]
fn a_power_cut_of_all_members_at_any_point_loses_nothing_that_was_acknowledged() {
    let options = TestClusterOptions {
        user_shards: 2,
        item_shards: 1,
        node_settings: MEMBER_SETTINGS.to_owned(),
        coordinator_settings: MEMBER_SETTINGS.to_owned(),
        ..TestClusterOptions::default()
    };
    let mut run = RecordedRun::new(TestCluster::create(&options).unwrap());
    let backups = run.cluster.dir().join("backups/nightly").display().to_string();
    let mut failures = Vec::new();

    run.stage("start", RecordedRun::start_members);
    run.stage_with_events("import", import_events);
    run.stage_with_events("trainings", train_models);
    run.stage("restart", |run| {
        run.kill_members();
        run.start_members();
    });
    run.stage_with_events("backup", |run| {
        run.run_cli(&["backup", "create", &backups, "--name", "first"]);
        let unsynced = unsynced_paths(&run.recorder).into_iter().filter(|path| path.starts_with("backups"));
        failures.extend(unsynced.map(|path| format!("the backup has not synced {}", path.display())));
    });
    run.stage_with_events("split", |run| {
        let shard_count = shards(&cluster_status(&run.cluster)).count();
        run.run_cli(&["shards", "split", "users/0"]);
        wait_for(&run.cluster, "the end of the split", |status| shards(status).count() > shard_count);
        run.acknowledge(Acknowledgement::Split);
    });
    run.stage_with_events("purge", |run| {
        must(run.cluster.client(0).delete(&format!("/v1/users/{ERASED_USER}")));
        run.acknowledge(Acknowledgement::Erasure);
        run.run_cli(&["purge", "--wait", "--backup-dir", &backups]);
    });
    let trace = run.finish();

    let positions = trace.positions().unwrap();
    let cuts = choose_cuts(3, |number| {
        let (_, stage) = run.stages.iter().find(|(name, _)| *name == STAGES[number % STAGES.len()]).unwrap();
        positions.iter().copied().filter(|position| stage.contains(position)).collect()
    });
    for (position, survivors) in cuts {
        let cut =
            format!("cut at {position} of {} in {:?}, {survivors:?} survives", trace.end(), run.stage_at(position));
        let result = run.check_after_cut(&trace, position, survivors);
        println!("{cut}: {}", if result.is_ok() { "passed" } else { "FAILED" });
        failures.extend(result.err().map(|error| format!("{cut}: {error:#}")));
    }
    assert!(failures.is_empty(), "{} failures:\n{}", failures.len(), failures.join("\n\n"));
}

#[test]
fn a_power_cut_while_the_meta_store_of_a_release_is_rewritten_loses_nothing() {
    let fixtures = fixture_dir("0.3.0");
    let cluster = TestCluster::create(&fixture_options()).unwrap();
    unpack(&fixtures, "coordinator", cluster.dir());
    unpack(&fixtures, "node", cluster.dir());
    let mut run = RecordedRun::new(cluster);
    run.start_members();
    let trace = run.finish();

    // Nothing outside the temporary folder changes while the new database is built, so those points are left out.
    let during_rewrite = trace.positions_with_entry("rewrite").unwrap();
    assert!(!during_rewrite.is_empty(), "the meta store was not rewritten");
    let mut positions = trace.positions().unwrap();
    positions.retain(|position| during_rewrite.iter().any(|listed| (*listed..listed + 200).contains(position)));
    let mut cuts = choose_cuts(1, |_| positions.clone());
    cuts.sort_by_key(|(position, survivors)| (*position, format!("{survivors:?}")));
    cuts.dedup();
    for (position, survivors) in cuts {
        let cut = format!("cut at {position}, {survivors:?} survives");
        run.start_after_cut(&trace, position, survivors).unwrap_or_else(|error| panic!("{cut}: {error:#}"));
        assert_serves_as_recorded(&run.cluster, &fixtures, &cut);
        println!("{cut}: passed");
    }
}

fn recorded_command(recorder: &TraceRecorder, dir: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(docent_binary().unwrap());
    command.args(arguments).current_dir(dir).envs(recorder.environment().unwrap()).stdin(Stdio::null());
    command.env("XDG_CONFIG_HOME", dir.join("home/config"));
    command
}

#[test]
fn commands_have_synced_their_files_when_they_return() {
    let cluster = crate::support::start_single_node();
    let node = &cluster.addresses()[0];
    cluster.client(0).ingest(&[event("first", 1, 1)]).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let recorder = TraceRecorder::start(dir.path()).unwrap();
    let commands: [&[&str]; 8] = [
        &["secret", "create", "secret"],
        &["data-key", "create", "data.key"],
        &["setup", "create", "shop", "--machines", "10.0.0.1,10.0.0.2,10.0.0.3"],
        &["export", "events", "--out", "events.jsonl", "--node", node],
        &["backup", "create", "all/backups", "--name", "first", "--node", node],
        &["backup", "create", "all/backups", "--name", "second", "--node", node],
        &["backup", "expire", "all/backups", "--older-than", "0s"],
        &["profile", "set", "shop", "--node", node],
    ];
    let mut failures = Vec::new();
    for arguments in commands {
        let output = recorded_command(&recorder, dir.path(), arguments).output().unwrap();
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        let unsynced = unsynced_paths(&recorder);
        if !unsynced.is_empty() {
            failures.push(format!("after {arguments:?}: {unsynced:?}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Runs `docent up` until it is ready, calls `work` with a client, and stops it.
fn with_local_cluster(mut command: Command, work: impl FnOnce(&NodeClient)) {
    command.args(["up", "--nodes", "1", "--coordinators", "1", "--base-port", "18900", "--data-dir", "local/data"]);
    let (reader, writer) = std::io::pipe().unwrap();
    let mut up = command.stdout(writer.try_clone().unwrap()).stderr(writer).spawn().unwrap();
    drop(command);
    let mut lines = BufReader::new(reader).lines().map_while(Result::ok);
    let mut output = String::new();
    let is_ready = lines.by_ref().inspect(|line| output += line).any(|line| line.contains("ready: gRPC and HTTP"));
    assert!(is_ready, "`docent up` has failed: {output}");
    let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| work(&NodeClient::new("127.0.0.1:18901"))));
    kill(Pid::from_raw(i32::try_from(up.id()).unwrap()), Signal::SIGTERM).unwrap();
    lines.for_each(drop);
    up.wait().unwrap();
    outcome.unwrap();
}

#[test]
fn docent_up_starts_again_after_a_power_cut() {
    let _machine_lock = lock_machine().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let recorder = TraceRecorder::start(dir.path()).unwrap();
    let events = [event("first", 1, 1)];
    let mut acknowledged_at = 0;
    with_local_cluster(recorded_command(&recorder, dir.path(), &[]), |client| {
        assert_eq!(client.ingest(&events).unwrap(), ["accepted"]);
        acknowledged_at = recorder.position().unwrap();
    });

    let trace = recorder.read().unwrap();
    let topology_created_at = trace.positions_with_entry("cluster.toml").unwrap()[0];
    // The second entry of the cluster's directory, after the lock file, is the topology under its temporary name.
    let first_write_at = trace.positions_with_entry(".lock").unwrap()[1];
    for (position, survivors, outcome) in [
        (first_write_at, Survivors::Names, "accepted"),
        (topology_created_at, Survivors::Names, "accepted"),
        (acknowledged_at, Survivors::Nothing, "duplicate"),
    ] {
        DiskState::at(&trace, position).unwrap().restore(dir.path(), &["local"], survivors).unwrap();
        let mut command = recorded_command(&recorder, dir.path(), &[]);
        command.env_remove("LD_PRELOAD");
        with_local_cluster(command, |client| assert_eq!(client.ingest(&events).unwrap(), [outcome]));
    }
}
