//! `make proof`: a five-minute fault-tolerance demonstration that is checked independently of Docent's code.
//!
//! This program runs a cluster of six processes and executes the commands of the audit client, `proof/audit_client.py`. It
//! starts a training job, kills a node with `kill -9` during the job, wipes that node's disk, and replaces it with a
//! new node. The audit client records what it observes, and `proof/checker.py` checks that record. Neither script shares
//! code with Docent. The exit code is 0 if the check passes.
#![allow(clippy::disallowed_methods, reason = "the proof drives real processes in real time")]

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Parser;
use docent_chaos::credentials;
use docent_chaos::docs;
use docent_chaos::leaders;
use docent_chaos::test_cluster::{self, TestCluster, TestClusterOptions};
use nix::sys::signal::{SigSet, Signal};
use serde_json::Value;
use std::io::{BufRead, BufReader, IsTerminal, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

/// The number of nodes, and also the number of coordinators.
const NODES: usize = 3;
/// How long the user has to choose the node to kill.
const CHOICE_TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout for every wait.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// Kills a node and wipes its disk during training, then checks that no data was lost.
#[derive(Debug, Parser)]
struct ProofArgs {
    /// Node to kill, 1 to 3 [default: prompt on a terminal, otherwise the node that leads the most shards]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=NODES as i64))]
    victim: Option<u8>,
    /// Binary that the members run [default: the docent binary next to this program]
    #[arg(long)]
    binary: Option<PathBuf>,
    /// Keep the acknowledged events, responses and exports in this directory
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
    /// Use a small dataset and short pauses, for testing
    #[arg(long)]
    short: bool,
}

/// Executes the audit client's commands on the test cluster.
struct AuditCommandRunner {
    cluster: TestCluster,
    /// The node to kill, if the user chose it on the command line.
    target: Option<u8>,
    /// The id of the training job in progress.
    job: Option<u64>,
}

fn main() -> Result<ExitCode> {
    let args = ProofArgs::parse();
    // Let only the script handle Ctrl-C. When it exits, the cluster is shut down cleanly.
    SigSet::from(Signal::SIGINT).thread_block()?;
    let started = Instant::now();
    println!("starting {NODES} coordinators and {NODES} nodes as separate processes, with TLS and API keys");
    let test_cluster = TestCluster::start(&TestClusterOptions {
        nodes: NODES,
        coordinators: NODES,
        binary: args.binary.clone(),
        is_secure: true,
        ..TestClusterOptions::default()
    })?;
    let dir = args.keep.clone().unwrap_or_else(|| test_cluster.dir().join("proof"));
    std::fs::create_dir_all(&dir)?;
    let mut runner = AuditCommandRunner { cluster: test_cluster, target: args.victim, job: None };
    let is_audit_complete = runner.serve(&dir, args.short)?;
    let has_passed =
        is_audit_complete && script("checker.py").arg(&dir).status().context("python3 checker.py")?.success();
    drop(runner);
    if let Some(dir) = args.keep {
        println!(
            "the records are in {0}; check them again with `python3 chaos-tests/proof/checker.py {0}`",
            dir.display()
        );
    }
    println!("{:.0} s; every process is stopped", started.elapsed().as_secs_f64());
    Ok(if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn script(name: &str) -> Command {
    let mut command = Command::new("python3");
    command.arg(docs::workspace_root().join("chaos-tests/proof").join(name));
    command
}

/// A child process that is killed when it is dropped.
struct ScriptProcess(Child);

impl Drop for ScriptProcess {
    fn drop(&mut self) {
        // Errors are ignored, because the process may already have exited.
        let _ignored = self.0.kill();
        let _ignored = self.0.wait();
    }
}

impl AuditCommandRunner {
    /// Runs the audit client and executes its commands. Returns true if it exited successfully.
    fn serve(&mut self, dir: &Path, is_short: bool) -> Result<bool> {
        let nodes = self.cluster.nodes.iter().map(|node| format!("{}={}", node.name, node.query_addr));
        let mut command = script("audit_client.py");
        command.arg(dir).arg(test_cluster::docent_binary()?).args(nodes).stdin(Stdio::piped()).stdout(Stdio::piped());
        credentials::direct_cli_to(&mut command, &self.cluster.addresses());
        if is_short {
            command.env("SHORT", "1");
        }
        let mut audit_client =
            ScriptProcess(command.spawn().context("python3 audit_client.py: is python3 installed?")?);
        let mut responses = audit_client.0.stdin.take().context("no pipe to the script")?;
        let commands = audit_client.0.stdout.take().context("no pipe from the script")?;
        for line in BufReader::new(commands).lines() {
            let line = line?;
            let Some(request) = line.strip_prefix('!') else {
                println!("{line}");
                continue;
            };
            let reply = self.execute(request).with_context(|| format!("{request}\n{}", self.cluster.log_tails(8)))?;
            writeln!(responses, "{reply}")?;
        }
        let status = audit_client.0.wait()?;
        if !status.success() {
            println!("FAILED: the audit client exited with {status}");
        }
        Ok(status.success())
    }

    /// Executes one command from the audit client and returns the reply.
    fn execute(&mut self, request: &str) -> Result<String> {
        match request.split_whitespace().collect::<Vec<_>>()[..] {
            ["choose", ..] => self.choose_target(),
            ["train", epochs] => self.train(epochs, true).map(|_| "done".to_owned()),
            ["begin", "training", epochs] => self.start_training(epochs),
            ["kill", name] => self.kill(name),
            ["replace", name] => self.replace(name),
            ["finish", "training"] => self.finish_training(),
            _ => bail!("unknown command from the audit client: {request}"),
        }
    }

    /// Returns the node that the user chose, or else the one that leads the most user shards, since those receive the
    /// events.
    fn choose_target(&self) -> Result<String> {
        let mut user_shard_counts = Vec::new();
        let mut shard_counts = Vec::new();
        for index in 0..NODES {
            let groups = leaders::led_groups(&leaders::fetch_replica_gauges(&self.cluster.client(index))?);
            user_shard_counts
                .push(groups.iter().filter(|group| leaders::shard_name(**group).starts_with("users")).count());
            shard_counts.push(groups.len());
        }
        let busiest = (0..NODES).max_by_key(|&index| (user_shard_counts[index], shard_counts[index])).unwrap_or(0);
        let chosen = match self.target {
            Some(number) => usize::from(number) - 1,
            None if std::io::stdin().is_terminal() => prompt_for_target(&user_shard_counts).unwrap_or(busiest),
            None => busiest,
        };
        let name = self.cluster.nodes[chosen].name.clone();
        println!(
            "{:11}{name} will be killed: it leads {} of {} user shards",
            "",
            user_shard_counts[chosen],
            user_shard_counts.iter().sum::<usize>()
        );
        Ok(name)
    }

    fn train(&self, epochs: &str, should_wait: bool) -> Result<String> {
        let mut arguments =
            vec!["train", "--dim", "16", "--epochs", epochs, "--holdout", "0", "--seed", "7", "--output", "json"];
        if should_wait {
            arguments.push("--wait");
        }
        self.cluster.run_cli(&arguments)
    }

    /// Starts a training job and returns once it has completed a twentieth of its epochs.
    fn start_training(&mut self, epochs: &str) -> Result<String> {
        self.train(epochs, false)?;
        let newest = self.jobs()?.iter().filter_map(|job| job["id"].as_u64()).max().context("there is no job")?;
        self.job = Some(newest);
        let min_epoch = epochs.parse::<u64>()? / 20;
        let epoch = |job: &Value| job["progress"]["epoch"].as_u64().unwrap_or(0);
        let job = self.poll_until("the training's progress", |runner| {
            Ok(Some(runner.job()?).filter(|job| epoch(job) >= min_epoch))
        })?;
        ensure!(job["state"] == "running", "the training ended too early: {job}");
        Ok(format!("epoch {} of {epochs}, led by node {}", epoch(&job), job["driver"]))
    }

    /// Waits until the model of the job is live on every node, and every shard has all its replicas.
    fn finish_training(&mut self) -> Result<String> {
        let job = self.poll_until("the end of the training", |runner| {
            Ok(Some(runner.job()?).filter(|job| job["state"] != "running" && job["state"] != "queued"))
        })?;
        ensure!(job["state"] == "succeeded", "the training failed: {job}");
        let version = job["version"].clone();
        self.poll_until("activating the new model and finishing all replica moves", |runner| {
            let mut is_live_everywhere = true;
            for index in runner.alive_nodes() {
                let models = runner.get_list(index, "/v1/models", "models")?;
                is_live_everywhere &=
                    models.iter().any(|model| model["state"] == "live" && model["version"] == version);
            }
            let shards = runner.get_list(runner.alive_nodes()[0], "/v1/cluster", "shards")?;
            let are_moves_finished = shards.iter().all(|shard| shard["move"].is_null());
            Ok((is_live_everywhere && are_moves_finished).then_some(()))
        })?;
        self.cluster.wait_ready(WAIT_TIMEOUT)?;
        Ok(format!("training has finished in attempt {}, version {version} is live on every node", job["attempt"]))
    }

    fn node_index(&self, name: &str) -> Result<usize> {
        self.cluster.nodes.iter().position(|node| node.name == name).with_context(|| format!("there is no {name}"))
    }

    fn kill(&mut self, name: &str) -> Result<String> {
        let index = self.node_index(name)?;
        self.cluster.nodes[index].kill()?;
        std::fs::remove_dir_all(self.cluster.dir().join(name)).with_context(|| format!("the disk of {name}"))?;
        Ok("done".to_owned())
    }

    /// Removes a dead node from the cluster and starts a new one with its own join token and an empty disk. Returns the
    /// new node's `name=address`.
    fn replace(&mut self, name: &str) -> Result<String> {
        let address = self.cluster.nodes[self.node_index(name)?].query_addr.clone();
        let dead = self.poll_until("marking the killed node as down", |runner| {
            let nodes = runner.get_list(runner.alive_nodes()[0], "/v1/cluster", "nodes")?;
            let node = nodes.into_iter().find(|node| node["query_addr"] == address.as_str());
            let node = node.with_context(|| format!("{name} is not a member of the cluster"))?;
            Ok((node["is_alive"] == false).then_some(node))
        })?;
        self.cluster.run_cli(&["nodes", "remove", &dead["id"].to_string()])?;
        self.cluster.add_node()?;
        let new = self.cluster.nodes.last().context("no node was added")?;
        Ok(format!("{}={}", new.name, new.query_addr))
    }

    fn alive_nodes(&self) -> Vec<usize> {
        self.cluster.nodes.iter().enumerate().filter(|(_, node)| node.pid().is_some()).map(|(index, _)| index).collect()
    }

    /// Fetches `path` from a node and returns the array under `key`.
    fn get_list(&self, index: usize, path: &str, key: &str) -> Result<Vec<Value>> {
        let (status, mut body) = self.cluster.client(index).get(path)?;
        ensure!(status == 200, "{} returned {status} to {path}: {body}", self.cluster.nodes[index].name);
        match body[key].take() {
            Value::Array(list) => Ok(list),
            other => Err(anyhow!("{path} has no list of {key}: {other}")),
        }
    }

    fn jobs(&self) -> Result<Vec<Value>> {
        self.get_list(self.alive_nodes()[0], "/v1/jobs", "jobs")
    }

    fn job(&self) -> Result<Value> {
        let job = self.jobs()?.into_iter().find(|job| job["id"].as_u64() == self.job);
        job.with_context(|| format!("there is no job {:?}", self.job))
    }

    /// Polls until the callback returns a value. Errors are retried too, because leaders may change in the meantime.
    fn poll_until<T>(&self, what: &str, mut poll: impl FnMut(&AuditCommandRunner) -> Result<Option<T>>) -> Result<T> {
        let start = Instant::now();
        loop {
            let result = poll(self);
            if let Ok(Some(found)) = result {
                return Ok(found);
            }
            if start.elapsed() > WAIT_TIMEOUT {
                return Err(result.err().unwrap_or_else(|| anyhow!("the condition was never met")))
                    .context(format!("{what} took more than {WAIT_TIMEOUT:?}"));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

/// Prompts for the node to kill. Returns `None` if no valid node number is entered in time.
fn prompt_for_target(user_shard_counts: &[usize]) -> Option<usize> {
    let list = user_shard_counts
        .iter()
        .enumerate()
        .map(|(index, count)| format!("{} (leads {count} user shards)", index + 1))
        .collect::<Vec<_>>()
        .join(", ");
    print!(
        "           node to kill: {list}; press Enter or wait {} s for the one that leads most: ",
        CHOICE_TIMEOUT.as_secs()
    );
    std::io::stdout().flush().ok()?;
    let (sender, receiver) = std::sync::mpsc::sync_channel(1);
    std::thread::spawn(move || {
        let mut line = String::new();
        let read = std::io::stdin().lock().read_line(&mut line);
        sender.send(read.ok().and_then(|_| line.trim().parse::<usize>().ok()))
    });
    let response = receiver.recv_timeout(CHOICE_TIMEOUT).inspect_err(|_| println!());
    response.ok().flatten()?.checked_sub(1).filter(|index| *index < user_shard_counts.len())
}
