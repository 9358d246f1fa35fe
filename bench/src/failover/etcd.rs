//! Runs a three-member etcd cluster (Debian's `etcd-server`) on loopback, as the baseline for failovers and writes.

use crate::failover::election_timers::EtcdTimers as Timers;
use anyhow::{Context, Result, ensure};
use docent_chaos::client::NodeClient;
use docent_chaos::test_cluster::cpu_seconds;
use docent_chaos::test_cluster::ports::PortReservations;
use serde_json::json;
use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

#[derive(Debug)]
struct EtcdMember {
    name: String,
    arguments: Vec<String>,
    log: PathBuf,
    client_addr: String,
    child: Option<Child>,
}

/// A running etcd cluster. Dropping it kills the members and deletes their files.
#[derive(Debug)]
pub(crate) struct EtcdCluster {
    members: Vec<EtcdMember>,
    _dir: tempfile::TempDir,
    _ports: PortReservations,
}

/// Returns the first line of `etcd --version`.
///
/// # Errors
/// Fails if etcd is not installed.
pub(crate) fn version() -> Result<String> {
    let output = Command::new("etcd").arg("--version").output();
    let output = output.context("etcd is not installed: `bench/run failover` fetches it, or use --without-etcd")?;
    Ok(String::from_utf8_lossy(&output.stdout).lines().next().unwrap_or_default().to_owned())
}

impl EtcdCluster {
    /// Starts three members with the given timers and on-disk data directories, and waits until they accept writes.
    pub(crate) fn start(timers: Timers) -> Result<EtcdCluster> {
        let dir = tempfile::Builder::new().prefix("docent-etcd-").tempdir()?;
        let mut reservations = PortReservations::default();
        let ports = reservations.reserve_many(6)?;
        let peers = ports.iter().step_by(2).enumerate();
        let initial_cluster =
            peers.map(|(i, port)| format!("m{i}=http://127.0.0.1:{port}")).collect::<Vec<_>>().join(",");

        let mut members = Vec::new();
        for (i, ports) in ports.chunks(2).enumerate() {
            let name = format!("m{i}");
            let peer = format!("http://127.0.0.1:{}", ports[0]);
            let client = format!("http://127.0.0.1:{}", ports[1]);
            let flags = [
                ("name", name.clone()),
                ("data-dir", dir.path().join(&name).display().to_string()),
                ("listen-peer-urls", peer.clone()),
                ("initial-advertise-peer-urls", peer),
                ("listen-client-urls", client.clone()),
                ("advertise-client-urls", client),
                ("initial-cluster", initial_cluster.clone()),
                ("initial-cluster-state", "new".to_owned()),
                ("heartbeat-interval", timers.heartbeat.to_string()),
                ("election-timeout", timers.election_ms().to_string()),
            ];
            let arguments = flags.iter().map(|(flag, value)| format!("--{flag}={value}")).collect();
            let log = dir.path().join(format!("{name}.log"));
            let client_addr = format!("127.0.0.1:{}", ports[1]);
            members.push(EtcdMember { name, arguments, log, client_addr, child: None });
        }

        let mut etcd = EtcdCluster { members, _dir: dir, _ports: reservations };
        for member in &mut etcd.members {
            member.start()?;
        }
        etcd.wait_ready(Duration::from_secs(60))?;
        Ok(etcd)
    }

    /// Waits until every member acknowledges a write.
    pub(crate) fn wait_ready(&self, timeout: Duration) -> Result<()> {
        let start = Instant::now();
        for member in &self.members {
            while !put_probe_key(&NodeClient::new(&member.client_addr)) {
                let tail = std::fs::read_to_string(&member.log).unwrap_or_default();
                let tail = &tail[tail.len().saturating_sub(2_000)..];
                ensure!(start.elapsed() < timeout, "etcd's {} is not ready after {timeout:?}:\n{tail}", member.name);
                std::thread::sleep(Duration::from_millis(50));
            }
        }
        Ok(())
    }

    /// Returns the index of the current leader.
    ///
    /// # Errors
    /// Fails if no member reports that it is the leader.
    pub(crate) fn leader(&self) -> Result<usize> {
        let leader = self.members.iter().position(|member| member.is_leader() == Some(true));
        leader.context("no etcd member is the leader")
    }

    /// Returns the client addresses of all members except the one at index `dead`.
    pub(crate) fn survivor_addresses(&self, dead: usize) -> Vec<String> {
        let others = self.members.iter().enumerate().filter(|(i, _)| *i != dead);
        others.map(|(_, member)| member.client_addr.clone()).collect()
    }

    /// Returns the client address of each member.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.members.iter().map(|member| member.client_addr.clone()).collect()
    }

    /// Returns the CPU seconds that the running members have used.
    pub(crate) fn cpu_seconds(&self) -> Result<f64> {
        let processes = self.members.iter().filter_map(|member| member.child.as_ref());
        processes.map(|process| cpu_seconds(process.id() as i32)).sum()
    }

    /// Sends SIGKILL to a member.
    pub(crate) fn kill(&mut self, index: usize) -> Result<()> {
        self.members[index].kill()
    }

    /// Restarts a member on its existing data and waits until every member accepts writes.
    pub(crate) fn restart(&mut self, index: usize) -> Result<()> {
        self.members[index].start()?;
        self.wait_ready(Duration::from_secs(60))
    }
}

/// Writes one key through a member and returns whether the write was acknowledged.
pub(crate) fn put_probe_key(client: &NodeClient) -> bool {
    // etcd's JSON gateway requires base64. These values decode to "probe" and "v".
    let body = json!({ "key": "cHJvYmU=", "value": "dg==" });
    client.post("/v3/kv/put", &body).is_ok_and(|(status, response)| status == 200 && response["header"].is_object())
}

impl EtcdMember {
    /// Returns whether this member reports itself as the leader, or `None` if it gives no valid response.
    fn is_leader(&self) -> Option<bool> {
        let (_, status) = NodeClient::new(&self.client_addr).post("/v3/maintenance/status", &json!({})).ok()?;
        Some(status["leader"].as_str()? == status["header"]["member_id"].as_str()?)
    }

    fn start(&mut self) -> Result<()> {
        let log = File::options().create(true).append(true).open(&self.log)?;
        // As with Docent's members, the kernel kills etcd when this process exits, even if it crashes.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "etcd"]).args(&self.arguments).stdin(Stdio::null());
        self.child = Some(command.stdout(log.try_clone()?).stderr(log).spawn().context("setpriv (util-linux)")?);
        Ok(())
    }

    fn kill(&mut self) -> Result<()> {
        if let Some(mut child) = self.child.take() {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }
}

impl Drop for EtcdMember {
    fn drop(&mut self) {
        // An error is ignored, because the process may already have exited.
        let _gone = self.kill();
    }
}
