//! Tests the chaos runner, the `docent-chaos` command, and drills against an existing cluster.

use anyhow::{Context, Result};
use docent_chaos::client::NodeClient;
use docent_chaos::docs::{code_block, code_blocks};
use docent_chaos::drill::cluster_file::ClusterFile;
use docent_chaos::run::{self, ChaosRun};
use docent_chaos::scenarios;
use docent_chaos::test_cluster::backend::LocalBackend;
use docent_chaos::test_cluster::{self, TestCluster, TestClusterOptions};
use docent_checker::check::CheckerKind;
use docent_checker::{ChaosScenario, History};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use std::fmt::Write;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::atomic::AtomicBool;

const DOCUMENT: &str = "docs/drills.md";
const REFERENCE: &str = "chaos-tests/SCENARIOS.md";

fn run_chaos(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_docent-chaos")).args(arguments).output().unwrap()
}

fn combined_output(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

/// Runs a complete scenario with load, a killed leader, healing and an audit. Every applicable checker must pass, and
/// checking the saved history must give the same result.
#[test]
fn killing_a_leader_loses_no_acknowledged_write_and_passes_every_checker() {
    let scenario = scenarios::find("leader-loss").unwrap();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("history.jsonl");
    let mut backend = LocalBackend::for_requirements(&scenario.cluster).unwrap();
    let is_cancelled = AtomicBool::new(false);
    let options =
        run::RunOptions { seed: 1, history: Some(&file), prefix: "", is_cancelled: &is_cancelled, is_verbose: false };
    let result = run::run(&mut backend, &scenario, &options).unwrap();
    // Only the simulation's workload has merges, backups, and changes of keys.
    for checker in CheckerKind::ALL.iter().filter(|checker| {
        !matches!(
            checker,
            CheckerKind::Merges | CheckerKind::Backups | CheckerKind::Metadata | CheckerKind::Collections
        )
    }) {
        let verdict = result.check_results.verdict(*checker).unwrap();
        assert!(verdict.is_pass(), "{checker}: {verdict}\n{}", backend.cluster().log_tails(10));
    }
    let ChaosRun { metrics, history, check_results, .. } = result;
    assert_eq!((metrics.events_lost, metrics.queries_failed), (Some(0), 0));
    let leader_kill = &metrics.faults[0];
    assert!(
        leader_kill.leaders_lost > 0
            && leader_kill.detected_s.is_some()
            && leader_kill.recovered_s >= leader_kill.detected_s,
        "{leader_kill:?}"
    );
    let saved_history = History::read(std::io::BufReader::new(std::fs::File::open(&file).unwrap())).unwrap();
    assert_eq!(saved_history.operations.len(), history.operations.len());
    assert_eq!(
        run::check_recorded_run(&scenario, saved_history).check_results,
        check_results,
        "the saved history must get the same verdicts"
    );
    let checked = run_chaos(&["check", "--history", file.to_str().unwrap()]);
    assert!(checked.status.success(), "{}", combined_output(&checked));
}

#[test]
fn exposure_counts_converge_after_faults_and_trials_obey_blocks_and_take_downs() {
    let scenario = scenarios::find("exposure").unwrap();
    let mut backend = LocalBackend::for_requirements(&scenario.cluster).unwrap();
    let is_cancelled = AtomicBool::new(false);
    let options =
        run::RunOptions { seed: 1, history: None, prefix: "", is_cancelled: &is_cancelled, is_verbose: false };
    let result = run::run(&mut backend, &scenario, &options).unwrap();
    assert!(result.is_passed, "{:#?}\n{}", result.check_results, backend.cluster().log_tails(10));
}

#[test]
fn checking_a_history_file_reports_a_lost_event() {
    let header = r#"{"record":"header","format":2,"backend":"local","scenario":"mine","seed":1,"nodes":3,"coordinators":3,"replication":3,"user_shards":8,"item_shards":4,"election_timeout_max_ms":1500}"#;
    let acked = r#"{"record":"operation","id":1,"client":1,"gateway":"node-1","call":{"op":"event","event_id":"e1","user":"u1","item":"i1","type":"click"},"called_us":1,"returned_us":2,"outcome":{"ok":{"event":{"outcome":"accepted","position":"users/1@4"}}}}"#;
    let end = r#"{"record":"observation","at_us":9,"kind":"export_end","events":0}"#;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("h.jsonl");
    std::fs::write(&file, [header, acked, end].join("\n")).unwrap();
    let checked = run_chaos(&["check", "--history", file.to_str().unwrap(), "--output", "json"]);
    assert_eq!(checked.status.code(), Some(1), "{}", combined_output(&checked));
    let result: Value = serde_json::from_slice(&checked.stdout).unwrap();
    assert_eq!((&result["is_passed"], &result["metrics"]["events_lost"]), (&Value::Bool(false), &Value::from(1)));
}

#[test]
fn invalid_arguments_and_files_are_rejected_with_a_clear_message() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let unknown = write("unknown.toml", "name = \"a\"\ndescription = \"b\"\nstepz = []\n");
    let late = write("late.toml", "name = \"a\"\ndescription = \"b\"\nsteps = [\"90s kill node-1\"]\n");
    let fault = write("fault.toml", "name = \"a\"\ndescription = \"b\"\nsteps = [\"1s explode node-1\"]\n");
    let nameless = write("cluster.toml", "[[members]]\nname = \"node-1\"\n");
    let cases: &[(&[&str], &str)] = &[
        (&["run", "--scenario", "no-such-thing"], "there is no scenario `no-such-thing`"),
        (&["run", "--scenario", &unknown], "unknown field `stepz`"),
        (&["run", "--scenario", &late], "`steps[0]` in the scenario must start before the end"),
        (&["run", "--scenario", &fault], "explode"),
        (&["run", "--scenario", "leader-loss", "--backend", "cluster"], "needs --cluster FILE"),
        (&["run", "--scenario", "leader-loss", "--cluster", &nameless], "`members[0].query` is missing"),
        (&["run", "--scenario", "leader-loss", "--backend", "local", "--cluster", &nameless], "choose"),
        (&["check", "--history", &nameless], "line 1 of the history is not a valid record"),
    ];
    for (arguments, expected) in cases {
        let output = run_chaos(arguments);
        assert_eq!(output.status.code(), Some(2), "{arguments:?}: {}", combined_output(&output));
        assert!(
            combined_output(&output).contains(expected),
            "{arguments:?}: {expected:?} is not in {}",
            combined_output(&output)
        );
    }
}

#[test]
fn the_scenario_list_names_the_backends_of_each_scenario() {
    let output = run_chaos(&["list", "--output", "json"]);
    let list: Value = serde_json::from_slice(&output.stdout).unwrap();
    let rows = list["rows"].as_array().unwrap();
    let is_listed =
        |name: &str, backend: &str| rows.iter().any(|row| row["scenario"] == name && row["backend"] == backend);
    assert!(is_listed("leader-loss", "local") && is_listed("leader-loss", "drill"));
    assert!(!is_listed("whole-cluster-kill", "drill"));
}

#[test]
fn the_example_files_of_the_guide_parse_and_the_reference_mentions_every_fault() {
    let mut blocks = code_blocks(DOCUMENT).unwrap();
    blocks.extend(code_blocks(REFERENCE).unwrap());
    let names: Vec<String> = blocks.into_iter().map(|block| block.name).collect();
    assert_eq!(names, ["cluster.toml", "dry", "drill", "check", "scenario.toml", "skip"]);
    let cluster = ClusterFile::parse(&code_block(DOCUMENT, "cluster.toml").unwrap()).unwrap();
    assert_eq!(cluster.members.len(), 4);
    let scenario = ChaosScenario::from_toml(&code_block(REFERENCE, "scenario.toml").unwrap()).unwrap();
    assert_eq!(scenario.steps.len(), 2);
    // The reference must mention every kind of fault.
    let reference = std::fs::read_to_string(docent_chaos::docs::workspace_root().join(REFERENCE)).unwrap();
    for kind in docent_checker::FaultKind::ALL {
        assert!(reference.contains(&format!("`{kind}")), "{REFERENCE} does not mention {kind}");
    }
}

/// Describes a test cluster in a cluster file as an operator would, with a pid file and a start command for each
/// member.
fn cluster_file_text(cluster: &TestCluster, dir: &Path) -> Result<String> {
    let id = cluster.client(0).get("/v1/cluster")?.1["cluster_id"].clone();
    let mut text = format!("cluster_id = {id}\ntool = {:?}\n", test_cluster::docent_binary()?);
    let key_file = dir.join("admin.key");
    std::fs::write(&key_file, cluster.admin_key().context("the cluster has no key")?)?;
    writeln!(text, "ca_file = {:?}\nkey_file = {key_file:?}", cluster.dir().join("ca.pem"))?;
    let member_path = format!("{}/{{name}}", cluster.dir().display());
    let binary = test_cluster::docent_binary()?;
    let recover = format!("{} recover --coordinator {member_path}.toml --accept-loss", binary.display());
    let set_data_aside = format!("mv {member_path} {member_path}.old");
    writeln!(text, "[commands]\nrecover = {recover:?}\nset_data_aside = {set_data_aside:?}")?;
    for member in cluster.coordinators.iter().chain(&cluster.nodes) {
        let name = &member.name;
        let pid_file = dir.join(format!("{name}.pid"));
        std::fs::write(&pid_file, member.pid().context("not running")?.to_string())?;
        let kind = name.split('-').next().unwrap_or_default();
        let log = member.log_path().display();
        let start = format!(
            "{} {kind} --config {} {} >> {log} 2>&1 & echo $! > {}",
            test_cluster::docent_binary()?.display(),
            cluster.dir().join(format!("{name}.toml")).display(),
            member.arguments.join(" "),
            pid_file.display()
        );
        write!(
            text,
            "\n[[members]]\nname = {name:?}\npid_file = {pid_file:?}\nlog_file = \"{log}\"\ncommands = {{ start = {start:?} }}\n"
        )?;
        if kind == "node" {
            writeln!(text, "query = {:?}", member.query_addr)?;
        }
    }
    Ok(text)
}

/// Kills the processes that a drill restarted when it is dropped. They are not children of the test, so nothing else
/// would.
struct ProcessCleanupGuard<'a>(&'a Path);

impl Drop for ProcessCleanupGuard<'_> {
    fn drop(&mut self) {
        for entry in std::fs::read_dir(self.0)
            .into_iter()
            .flatten()
            .flatten()
            .filter(|entry| entry.path().extension().is_some_and(|extension| extension == "pid"))
        {
            let pid = std::fs::read_to_string(entry.path()).ok().and_then(|text| text.trim().parse().ok());
            // It does not matter if the process has already exited.
            let _gone = pid.map(|pid| kill(Pid::from_raw(pid), Signal::SIGKILL));
        }
    }
}

#[test]
fn a_drill_needs_confirmation_heals_the_cluster_and_leaves_no_data_behind() {
    let test_cluster =
        TestCluster::start(&TestClusterOptions { is_secure: true, ..TestClusterOptions::default() }).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let _cleanup = ProcessCleanupGuard(dir.path());
    let cluster = dir.path().join("cluster.toml");
    let scenario = dir.path().join("scenario.toml");
    let report = dir.path().join("report.json");
    let text = cluster_file_text(&test_cluster, dir.path()).unwrap();
    std::fs::write(&cluster, &text).unwrap();
    std::fs::write(&scenario, code_block(REFERENCE, "scenario.toml").unwrap()).unwrap();
    let file = cluster.to_str().unwrap();
    let plan = scenario.to_str().unwrap();
    let run = |flags: &[&str]| run_chaos(&[&["run", "--scenario", plan, "--cluster", file], flags].concat());

    let unconfirmed = run(&[]);
    assert_eq!(unconfirmed.status.code(), Some(2), "{}", combined_output(&unconfirmed));
    assert!(combined_output(&unconfirmed).contains("--yes-break-this-cluster"), "{}", combined_output(&unconfirmed));
    let dry = run(&["--dry-run"]);
    assert!(
        dry.status.success() && combined_output(&dry).contains("leader-of-most-shards is now node-"),
        "{}",
        combined_output(&dry)
    );
    std::fs::write(&cluster, text.replace("cluster_id = \"", "cluster_id = \"another-")).unwrap();
    let wrong_cluster = run(&["--yes-break-this-cluster"]);
    assert!(
        !wrong_cluster.status.success() && combined_output(&wrong_cluster).contains("`cluster_id` is another-"),
        "{}",
        combined_output(&wrong_cluster)
    );
    std::fs::write(&cluster, text.replace("commands = {", "other = {")).unwrap();
    assert!(combined_output(&run(&["--yes-break-this-cluster"])).contains("unknown field `other`"));
    std::fs::write(&cluster, &text).unwrap();
    let unsupported =
        run_chaos(&["run", "--scenario", "partition-symmetric", "--cluster", file, "--yes-break-this-cluster"]);
    assert_eq!(unsupported.status.code(), Some(2), "{}", combined_output(&unsupported));
    assert!(
        test_cluster.coordinators.iter().chain(&test_cluster.nodes).all(|member| is_alive(member.pid().unwrap())),
        "a rejected drill must not stop any member"
    );

    let done = run(&["--yes-break-this-cluster", "--report", report.to_str().unwrap()]);
    assert!(done.status.success(), "{}\n{}", combined_output(&done), test_cluster.log_tails(10));
    let result: Value = serde_json::from_str(&std::fs::read_to_string(&report).unwrap()).unwrap();
    assert_eq!((&result["backend"], &result["is_passed"]), (&Value::from("drill"), &Value::Bool(true)), "{result:#}");
    assert_eq!(result["metrics"]["events_lost"], 0);
    let clients: Vec<NodeClient> = (0..3).map(|i| test_cluster.client(i)).collect();
    assert!(clients.iter().all(NodeClient::is_ready), "every node must be ready after the drill");
    assert_eq!(
        test_cluster.run_cli(&["export", "events"]).unwrap().lines().count(),
        0,
        "the drill should erase its users when it ends"
    );
}

#[test]
fn a_drill_needs_recovery_commands_to_rehearse_the_loss_of_a_majority() {
    let options = TestClusterOptions { is_secure: true, ..TestClusterOptions::default() };
    let test_cluster = TestCluster::start(&options).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let _cleanup = ProcessCleanupGuard(dir.path());
    let cluster = dir.path().join("cluster.toml");
    let text = cluster_file_text(&test_cluster, dir.path()).unwrap();
    let file = cluster.to_str().unwrap();
    let arguments = ["run", "--scenario", "coordinator-majority-lost", "--cluster", file, "--yes-break-this-cluster"];

    std::fs::write(&cluster, text.replace("set_data_aside =", "# set_data_aside =")).unwrap();
    let refused = run_chaos(&arguments);
    assert!(combined_output(&refused).contains("`set_data_aside`"), "{}", combined_output(&refused));
    assert!(test_cluster.coordinators.iter().all(|member| is_alive(member.pid().unwrap())));

    std::fs::write(&cluster, &text).unwrap();
    let done = run_chaos(&arguments);
    assert!(done.status.success(), "{}\n{}", combined_output(&done), test_cluster.log_tails(10));
    let (status, body) = test_cluster.client(0).post("/v1/purges", &serde_json::json!({})).unwrap();
    assert_eq!(status, 200, "the recovered coordinators must take changes: {body}");
}

fn is_alive(pid: i32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z"))
}
