//! Checks that a new user can follow the README and the pages after it. Every shell command in them is either run here
//! or listed with the reason for skipping it.
//!
//! A code block is named by a comment before it: `<!-- test: NAME -->`. The tutorial's blocks run in order in one
//! directory, against the README's `docent up`. The reference's installation on several machines runs with one
//! loopback address per machine.
#![allow(clippy::disallowed_methods, reason = "drives real processes in real time")]

mod recipes;

use crate::python_client::InstalledClient;
use anyhow::{Context, Result, bail, ensure};
use docent_chaos::credentials;
use docent_chaos::docs::{self, CodeBlock, workspace_root};
use docent_chaos::test_cluster;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::fs::File;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

/// The pages whose commands are all accounted for here, in reading order.
const PAGES: &[&str] = &["README.md", "docs/guide.md", "bench/README.md"];
/// The page that installs a cluster on several machines by hand.
const DEPLOYMENT: &str = "docs/reference/deployment.md";

/// The tutorial's blocks after `up`, in order, with the texts that each must print. Consecutive whitespace counts as
/// one space.
const TUTORIAL_STEPS: &[(&str, &[&str])] = &[
    ("data", &[]),
    ("import", &["(ready)", "books.csv ┆ items ┆ 7 ┆ 0", "reads.csv ┆ events ┆ 16 ┆ 0"]),
    (
        "train",
        &[
            "version 1 is live",
            "1 ┆ foundation ┆ Foundation ┆ science fiction",
            "┆ model ┆ Because of Solaris",
            "4 of 4 item shards",
        ],
    ),
    (
        "curl",
        &[
            "\"outcome\":\"accepted\"",
            "\"items\":[{\"id\":\"neuromancer\"",
            "Because of Foundation",
            "\"source\":\"similar\"",
        ],
    ),
    ("again", &["reads.csv ┆ events ┆ 0 ┆ 16 ┆ 0 ┆ 0"]),
    (
        "tool",
        &[
            "┆ similar",
            "┆ popular",
            "┆ live ┆ hybrid ┆ 64",
            "meaning = \"positive\", likes_from = 3.5",
            "┆ succeeded",
            "wrote 17 lines to events.jsonl",
            "wrote 6 lines to top3.tsv",
            "events.jsonl ┆ events ┆ 0 ┆ 17",
        ],
    ),
    ("python", &["2 accepted", "foundation ", "Because of "]),
    (
        "protect",
        &[
            "blocks ┆ middlemarch",
            "recommend ┆ no",
            "train ┆ no",
            "item dune is taken down",
            "item dune is restored and can be recommended again",
            "erased all data of user cleo",
        ],
    ),
];

/// Commands of `skip` blocks, and why they are not run.
const SKIPPED: &[(&str, &str)] = &[
    ("make demo", "installs packages and builds Docent before it runs `docent demo`"),
    ("make test", "would run this test recursively"),
    ("cargo install --locked --git URL docent", "needs a production build; `make test-install` runs it"),
    ("export PATH=\"$PWD/target/demo:$PATH\"", "this test sets PATH itself"),
    ("make proof", "uses all cores for minutes; proof.rs runs a short version"),
    ("SABOTAGE=ack-before-quorum make proof", "needs a separate build with planted bugs"),
    (
        "docent-chaos run --scenario leader-loss --cluster cluster.toml --yes-break-this-cluster --report report.html",
        "injects faults into an existing cluster; drills.rs runs it on a test cluster",
    ),
    ("make chaos", "uses all cores for half an hour; smoke.rs runs a few of its scenarios"),
    ("make quality", "uses all cores for up to half an hour"),
    ("bench/run queries", "uses all cores for several minutes"),
    ("bench/run training", "takes several minutes and needs packages from PyPI"),
    ("bench/run training --live", "takes several minutes"),
    ("bench/run training --scaling --repeats 6", "takes several minutes"),
    ("bench/run training --kills", "takes half an hour"),
    ("bench/run training --size --dims 64", "takes half an hour and needs gigabytes of disk space"),
    ("bench/run failover", "uses all cores for several minutes"),
    ("bench/run failover --drain", "uses all cores for several minutes"),
    ("make soak", "uses all cores for half an hour"),
    ("make test-upgrade", "builds the last release, and then runs the rolling upgrade test in upgrade.rs"),
    (
        "DOCENT_OUTAGE_S=60 cargo test --release -p docent-chaos --test cluster quorum::",
        "a longer run of tests that this suite already runs in a short form",
    ),
    (
        "DOCENT_ROUNDS=20 cargo test --release -p docent-chaos --test cluster cluster_kills::",
        "a longer run of tests that this suite already runs in a short form",
    ),
    (
        "DOCENT_MOVES=200 cargo test --release -p docent-chaos --test cluster moves::",
        "a longer run of tests that this suite already runs in a short form",
    ),
];

fn blocks() -> Result<Vec<CodeBlock>> {
    Ok(PAGES.iter().map(|page| docs::code_blocks(page)).collect::<Result<Vec<_>>>()?.concat())
}

fn block(name: &str) -> Result<String> {
    let block = blocks()?.into_iter().find(|block| block.name == name);
    Ok(block.with_context(|| format!("no block {name} in {PAGES:?}"))?.text)
}

/// A child process that is stopped on drop, so that it does not outlive the test.
struct ChildGuard(Child);

impl ChildGuard {
    fn pid(&self) -> Result<Pid> {
        Ok(Pid::from_raw(i32::try_from(self.0.id())?))
    }

    /// Sends a signal, and waits up to 30 seconds for the process to exit.
    fn stop(&mut self, signal: Signal) -> Result<std::process::ExitStatus> {
        kill(self.pid()?, signal)?;
        let start = Instant::now();
        while start.elapsed() < Duration::from_secs(30) {
            if let Some(status) = self.0.try_wait()? {
                return Ok(status);
            }
            std::thread::sleep(Duration::from_millis(20)); // between looks at another process
        }
        bail!("process {} did not end on {signal}", self.0.id())
    }
}

impl Drop for ChildGuard {
    fn drop(&mut self) {
        // `docent up` stops its members on SIGTERM. If it has to be killed instead, the members exit too, because they
        // have requested a parent-death signal from the kernel.
        if !matches!(self.0.try_wait(), Ok(Some(_))) && self.stop(Signal::SIGTERM).is_err() {
            let _gone = self.0.kill();
            let _gone = self.0.wait();
        }
    }
}

/// A directory in which commands run as in a reader's shell.
struct ReaderShell {
    dir: tempfile::TempDir,
    path: String,
    /// The value of `DOCENT_NODES`; set only if the README's ports are taken.
    nodes: Option<String>,
}

impl ReaderShell {
    fn new(nodes: Option<String>) -> Result<ReaderShell> {
        for tool in ["bash", "timeout", "curl", "python3"] {
            let exists = Command::new(tool).arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status();
            ensure!(exists.is_ok_and(|status| status.success()), "the README's commands need {tool}: install it");
        }
        let bin = test_cluster::docent_binary()?;
        let bin = bin.parent().context("the binary has no directory")?.display();
        let path = format!("{bin}:{}", std::env::var("PATH")?);
        Ok(ReaderShell { dir: tempfile::Builder::new().prefix("docent-readme-").tempdir()?, path, nodes })
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        credentials::isolate_cli(&mut command).env("XDG_CONFIG_HOME", self.dir.path().join("config"));
        command.current_dir(self.dir.path()).env("PATH", &self.path).env("no_proxy", "*").stdin(Stdio::null());
        if let Some(nodes) = &self.nodes {
            command.env("DOCENT_NODES", nodes);
        }
        command
    }

    /// Runs `text` with an interpreter, and returns the output with whitespace normalized. Fails on a non-zero exit
    /// status.
    fn run(&self, program: &[&str], text: &str) -> Result<String> {
        let output = self.command("timeout").args(["180"]).args(program).arg(text).output()?;
        let printed = printed(&output);
        ensure!(output.status.success(), "ended with {}:\n{text}\n{printed}", output.status);
        Ok(printed.split_whitespace().collect::<Vec<_>>().join(" "))
    }

    /// Starts a command line in the background, with its output redirected to a file.
    fn start(&self, line: &str, log: &str) -> Result<ChildGuard> {
        let log = File::create(self.dir.path().join(log))?;
        let mut words = line.split_whitespace();
        let mut command = self.command(words.next().context("an empty command line")?);
        command.args(words).env("DOCENT_PARENT_PID", std::process::id().to_string());
        Ok(ChildGuard(command.stdout(log.try_clone()?).stderr(log).spawn()?))
    }
}

fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

fn are_ports_free(base: u16) -> bool {
    let ports = [base - 100, base, base + 100].into_iter().flat_map(|first| (1..=3).map(move |n| first + n));
    ports.into_iter().all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok())
}

#[test]
fn every_command_of_the_readme_is_run_or_skipped_for_a_reason() {
    let blocks = blocks().unwrap();
    let run: Vec<&str> = blocks.iter().map(|block| block.name.as_str()).filter(|name| *name != "skip").collect();
    let expected: Vec<&str> = ["up"].into_iter().chain(TUTORIAL_STEPS.iter().map(|(name, _)| *name)).collect();
    assert_eq!(run, expected, "the code blocks that are run from {PAGES:?} differ from the expected list");
    let skipped: Vec<&str> =
        blocks.iter().filter(|block| block.name == "skip").flat_map(|block| block.text.lines()).collect();
    let listed: Vec<&str> = SKIPPED.iter().map(|(command, _)| *command).collect();
    assert_eq!(skipped, listed, "the commands that are skipped in {PAGES:?} differ from the expected list");
    let make_help = printed(&Command::new("make").arg("help").current_dir(workspace_root()).output().unwrap());
    for target in skipped.iter().filter_map(|command| command.strip_prefix("make ")?.split(' ').next()) {
        assert!(make_help.contains(&format!("\n  {target} ")), "`make help` lists no target {target}");
    }
    let benchmarks = printed(&Command::new(workspace_root().join("bench/run")).output().unwrap());
    for name in skipped.iter().filter_map(|command| command.strip_prefix("bench/run ")?.split(' ').next()) {
        assert!(benchmarks.contains(&format!("\n  {name} ")), "bench/run has no benchmark {name}");
    }
}

#[test]
fn the_tutorial_leads_from_a_csv_file_to_recommendations() {
    let python_client = InstalledClient::install("test");
    let python_path = format!("PYTHONPATH={}", python_client.python_path);
    let python = ["env", python_path.as_str(), "python3", "-c"];
    let _machine_lock = test_cluster::lock_machine().unwrap();
    // Use the README's ports only if they are free, so that a developer's own cluster does not fail this test.
    let base =
        [7_500, 17_500, 27_500].into_iter().find(|base| are_ports_free(*base)).expect("no free ports for `docent up`");
    let with_test_ports = |text: &str| text.replace("127.0.0.1:75", &format!("127.0.0.1:{}", base / 100));
    let shell = ReaderShell::new((base != 7_500).then(|| format!("127.0.0.1:{}", base + 1))).unwrap();
    let up = block("up").unwrap().trim().to_owned();
    let up = if base == 7_500 { up } else { format!("{up} --base-port {base}") };
    let mut cluster = shell.start(&up, "up.log").unwrap();
    for (name, expected) in TUTORIAL_STEPS {
        let program: &[&str] = if *name == "python" { &python } else { &["bash", "-euo", "pipefail", "-c"] };
        let printed = shell.run(program, &with_test_ports(&block(name).unwrap())).unwrap_or_else(|error| {
            let log = std::fs::read_to_string(shell.dir.path().join("up.log")).unwrap_or_default();
            panic!("block {name}: {error}\ndocent up:\n{log}");
        });
        for part in *expected {
            assert!(printed.contains(part), "block {name}: {part:?} is not in\n{printed}");
        }
    }
    let status = cluster.stop(Signal::SIGINT).unwrap();
    assert!(status.success(), "docent up ended with {status}");
}

#[test]
fn the_demo_shows_fitting_lists_before_and_after_it_kills_a_node() {
    let _machine_lock = test_cluster::lock_machine().unwrap();
    let base = [17_500, 27_500].into_iter().find(|base| are_ports_free(*base)).expect("no free ports for the demo");
    let shell = ReaderShell::new(None).unwrap();
    let mut demo = shell.start(&format!("docent demo --keep --data-dir demo --base-port {base}"), "demo.log").unwrap();
    let bash = ["bash", "-euo", "pipefail", "-c"];
    let opened = shell.run(&bash, "until grep -q 'The shop is open' demo.log; do sleep 0.2; done");
    let printed = shell.run(&bash, "cat demo.log").unwrap();
    assert!(opened.is_ok(), "{printed}");
    for (heading, expected) in [
        ("Importing", "stored and replicated 19,639 events"),
        ("Training", "step 5 of "),
        ("Training", ", better than "),
        ("Bought together with Two-Person Tent", "Sleeping Bag"),
        ("Similar to Two-Person Tent", "Ultralight Tent"),
        ("Similar to Two-Person Tent", "Also listed under Tents"),
        ("Killing node-3", "4 of 4 item shards"),
        ("While that node is down", "Because of Travel Watercolours"),
        ("Starting node-3", "all 3 nodes are ready"),
        ("The cluster keeps running", &format!("http://127.0.0.1:{}/", base + 1)),
    ] {
        let section = printed.split("== ").find(|section| section.starts_with(heading));
        assert!(section.is_some_and(|text| text.contains(expected)), "no {expected:?} under {heading:?}: {printed}");
    }
    assert!(!printed.contains("node 10"), "the demo should call each node by its name: {printed}");
    // Ada's hobbies are in no other list. Their shares of hers vary with the cluster's random keys.
    assert!(printed.matches("┆ Coffee, ").count() + printed.matches("┆ Baking, ").count() >= 5, "{printed}");

    let curl = |arguments: String| shell.run(&bash, &format!("curl -sS {arguments}")).unwrap();
    let product_url = format!("http://127.0.0.1:{base}/products/pop-up-tent");
    let api_url = format!("http://127.0.0.1:{}/v1", base + 1);
    let page = curl(product_url);
    let key = page.split('"').find(|text| text.starts_with("docent_pk_")).unwrap();
    let request = r#"{"scenario": "similar", "item_id": "pop-up-tent", "explain": true}"#;
    crate::support::eventually("the page's key gets a row with pictures", || {
        let headers = format!("-H 'Authorization: Bearer {key}' -H 'Origin: http://127.0.0.1:{base}'");
        let row = curl(format!("{api_url}/recommend {headers} -d '{request}'"));
        row.contains("/pictures/two-person-tent")
    });
    let basket =
        format!("http://127.0.0.1:{base}/basket -b 'docent_visitor=abc; demo_basket=pop-up-tent|two-person-tent'");
    assert!(curl(basket.clone()).contains(r#"data-cart="pop-up-tent,two-person-tent""#));
    assert!(curl(basket.clone()).contains(r#"data-remove="pop-up-tent""#));
    curl(format!("{basket} -X POST -H 'X-Order: 1'"));
    let ordered = curl(format!("{api_url}/users/publishable:abc/events"));
    assert!(ordered.contains("pop-up-tent") && ordered.contains("two-person-tent"), "{ordered}");
    crate::support::eventually("an invented visitor sees rows", || {
        curl(format!("{api_url}/users/visitor-1/events")).contains("impression")
    });
    assert!(demo.stop(Signal::SIGINT).unwrap().success());
}

#[test]
fn a_secure_local_cluster_accepts_the_commands_that_it_prints_and_none_without_a_key() {
    let _machine_lock = test_cluster::lock_machine().unwrap();
    let base = [17_500, 27_500].into_iter().find(|base| are_ports_free(*base)).expect("no free ports for `docent up`");
    let shell = ReaderShell::new(None).unwrap();
    let bash = ["bash", "-euo", "pipefail", "-c"];
    // The current profile names another cluster, which `docent up` must not call.
    shell.run(&bash, "docent profile set elsewhere --node 127.0.0.1:1").unwrap();
    let up = format!("docent up --secure --nodes 1 --coordinators 1 --base-port {base}");
    let mut cluster = shell.start(&up, "up.log").unwrap();
    let read_log = || std::fs::read_to_string(shell.dir.path().join("up.log")).unwrap();
    crate::support::eventually("`docent up` is ready", || read_log().contains("profile elsewhere, not this one"));

    let log = read_log();
    let printed_command = |start: &str| log[log.find(start).unwrap()..].lines().next().unwrap();
    shell.run(&bash, printed_command("docent profile set")).unwrap();
    shell.run(&bash, "docent keys list --profile docent-up").unwrap();
    assert!(shell.run(&bash, printed_command("curl ")).unwrap().contains("\"items\""));
    let without_key = format!("curl -s --cacert docent-data/ca.pem https://127.0.0.1:{}/v1/popular", base + 1);
    assert!(shell.run(&bash, &without_key).unwrap().contains("unauthenticated"));
    assert!(cluster.stop(Signal::SIGINT).unwrap().success());
}

/// Adapts a documented settings file or command to one machine, with its own loopback address and directories. The
/// documentation shows the first machine, `10.0.0.11`.
fn adapt_to_machine(text: &str, machine: u16, dir: &Path) -> String {
    let listen_keys = ["listen", "internal_listen", "query_listen"];
    let line = |line: &str| match line.split_once(" = ") {
        Some((key, _)) if listen_keys.contains(&key) => line.replace("10.0.0.11:", &format!("10.0.0.1{machine}:")),
        Some(("id", _)) => format!("id = {machine}"),
        Some(("zone", _)) => format!("zone = \"rack-{machine}\""),
        _ => line.to_owned(),
    };
    let text: String = text.lines().map(|each| line(each) + "\n").collect();
    let root = dir.join(format!("machine-{machine}")).display().to_string();
    text.replace("10.0.0.", "127.0.0.")
        .replace("/etc/docent", &format!("{root}/etc"))
        .replace("/var/lib/docent", &format!("{root}/var"))
}

/// Copies a secret or a token, after checking that only its owner can read it.
fn copy_secret(from: &Path, to: &Path) -> Result<()> {
    let mode = std::fs::metadata(from)?.permissions().mode() & 0o777;
    ensure!(mode == 0o600, "{} has mode {mode:04o}", from.display());
    std::fs::copy(from, to)?;
    Ok(())
}

#[test]
fn a_cluster_on_several_machines_starts_from_the_documented_files() {
    let _machine_lock = test_cluster::lock_machine().unwrap();
    let shell = ReaderShell::new(None).unwrap();
    let dir = shell.dir.path();
    shell.run(&["bash", "-euo", "pipefail", "-c"], &docs::code_block(DEPLOYMENT, "secret").unwrap()).unwrap();
    let commands = docs::code_block(DEPLOYMENT, "machines").unwrap();
    let [coordinator, node] = commands.lines().collect::<Vec<_>>()[..] else {
        panic!("expected two commands: {commands}")
    };
    // This is the default on the documented addresses, but not on loopback.
    let node = &format!("{node} --set gateway.tls=true");
    let mut nodes = Vec::new();
    let mut coordinators = Vec::new();
    for machine in 1..=3 {
        let etc = dir.join(format!("machine-{machine}/etc"));
        std::fs::create_dir_all(&etc).unwrap();
        for file in ["coordinator.toml", "node.toml"] {
            std::fs::write(
                etc.join(file),
                adapt_to_machine(&docs::code_block(DEPLOYMENT, file).unwrap(), machine, dir),
            )
            .unwrap();
        }
        copy_secret(&dir.join("secret"), &etc.join("secret")).unwrap();
        copy_secret(&dir.join("data.key"), &etc.join("data.key")).unwrap();
        copy_secret(&dir.join(format!("token-{machine}")), &etc.join("token")).unwrap();
        nodes.push(shell.start(&adapt_to_machine(node, machine, dir), &format!("node-{machine}.log")).unwrap());
        coordinators.push(
            shell.start(&adapt_to_machine(coordinator, machine, dir), &format!("coordinator-{machine}.log")).unwrap(),
        );
    }
    let run_block = |name| {
        let script = adapt_to_machine(&docs::code_block(DEPLOYMENT, name).unwrap(), 1, dir);
        shell.run(&["bash", "-euo", "pipefail", "-c"], &script).unwrap()
    };
    let printed = run_block("connect");
    for part in ["(ready)", "127.0.0.11:7501", "127.0.0.12:7501", "127.0.0.13:7501", "┆ rack-3 ┆", "┆ up ┆"] {
        assert!(printed.contains(part), "{part:?} is not in\n{printed}");
    }
    let printed = run_block("first-call");
    assert!(printed.contains("\"outcome\":\"accepted\"") && printed.contains("┆ shop ┆"), "{printed}");
    for mut member in nodes.into_iter().chain(coordinators) {
        let status = member.stop(Signal::SIGTERM).unwrap();
        assert!(status.success(), "a member ended with {status} on SIGTERM");
    }
}
