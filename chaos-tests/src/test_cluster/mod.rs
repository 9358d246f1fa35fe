//! A local test cluster of real processes.
//!
//! Each process is stopped by its own process id, and all files are in one temporary directory that is deleted with the
//! cluster. Clusters on loopback can run concurrently. Clusters that use network namespaces or loop disks run one at a
//! time (see [`lock_machine`]).
//!
//! By default a cluster runs on loopback with one directory per member and needs no privileges. With
//! [`FaultFacilities`], each member gets its own network namespace, disk and clock, into which
//! [`backend::LocalBackend`] injects faults.
//!
//! | module | responsibility |
//! |---|---|
//! | [`member`] | one process and its sandbox |
//! | `ports` | reserving loopback ports |
//! | [`capabilities`] | detecting which facilities this machine supports |
//! | [`network`], [`network_rules`], [`delay_proxy`] | namespaces on a bridge, faults between them, and packet delay |
//! | [`disk`] | a file system that can lose power, fill up or become read-only |
//! | [`shim`] | clock jumps and drift, and slow or failing syncs |
//! | [`cgroup`] | CPU and memory limits |
//! | [`duplicating_proxy`] | delivering requests twice |
//! | [`recording_proxy`] | capturing the bytes between members |
//! | [`member_certificates`] | acting as a member, with a certificate from the cluster's secret |
//! | [`backend`] | the `docent_checker::FaultBackend` built from these parts |
//! | [`host_tools`] | running system tools and compiling the C helpers |

pub mod backend;
pub mod capabilities;
pub mod cgroup;
pub mod delay_proxy;
pub mod disk;
pub mod duplicating_proxy;
pub mod host_tools;
pub mod member;
pub mod member_certificates;
pub mod namespace;
pub mod network;
pub mod network_rules;
pub mod ports;
pub mod recording_proxy;
pub mod shim;

pub use capabilities::{FaultFacilities, HostCapabilities};
pub use member::{MemberProcess, MemberSandbox};

use crate::client::NodeClient;
use crate::credentials::{self, ClientCredentials, TlsTrust};
use anyhow::{Context, Result, bail, ensure};
use disk::DiskImages;
use docent_types::collection::{CollectionId, DEFAULT_COLLECTION_NAME};
use duplicating_proxy::DuplicatingProxy;
use host_tools::path_str;
use member::MemberSpec;
use network::BridgeNetwork;
use nix::fcntl::{Flock, FlockArg};
use ports::PortReservations;
use recording_proxy::RecordingProxy;
use serde_json::json;
use shim::PreloadShim;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The fixed ports of members that have their own network namespace.
const INTERNAL_PORT: u16 = 7_400;
const QUERY_PORT: u16 = 7_501;

/// The topology and settings of a test cluster.
#[derive(Clone, Debug)]
pub struct TestClusterOptions {
    pub nodes: usize,
    pub coordinators: usize,
    /// Replicas of each shard.
    pub replication: usize,
    pub user_shards: usize,
    pub item_shards: usize,
    /// If given, this collection is created with as many shards as the default one, and all clients name it.
    pub collection: Option<String>,
    /// The key of the slot hash. It is fixed so that clusters of different sizes map ids to the same slots.
    pub placement_key: String,
    /// The nodes' data key in hexadecimal. It is fixed too, because a user's slot follows the user's pseudonym.
    pub data_key: String,
    /// Extra lines appended to every node's settings file.
    pub node_settings: String,
    /// Environment variables that are set for every node.
    pub node_environment: Vec<(String, String)>,
    /// Extra lines appended to every coordinator's settings file.
    pub coordinator_settings: String,
    /// The members' initial binary; defaults to the binary under test.
    pub binary: Option<PathBuf>,
    /// The binary that runs the CLI; defaults to the binary under test.
    pub cli_binary: Option<PathBuf>,
    /// Fault injection facilities for the members. The machine must support them (see
    /// [`HostCapabilities::facilities`]).
    pub facilities: FaultFacilities,
    /// The zones, assigned to nodes round-robin. If empty, all nodes share one zone.
    pub zones: Vec<String>,
    /// Whether each node has the setting `name`, so that it replaces itself after a wipe.
    pub has_node_names: bool,
    /// Whether to put a [`duplicating_proxy`] in front of every node. This works only on loopback.
    pub should_duplicate_requests: bool,
    /// Whether the query ports require TLS and keys on loopback, as they always do in a network namespace. The
    /// harness's clients and the CLI that it runs then trust the cluster's CA and present the bootstrap key.
    pub is_secure: bool,
    /// Whether the nodes require keys even without TLS, as they do behind a proxy.
    pub require_keys: bool,
    /// If given, members reach each other only through this proxy. This works only on loopback.
    pub recording_proxy: Option<Arc<RecordingProxy>>,
    /// If given, the cluster creates a subfolder here for its members' logs, and does not delete it when it is dropped.
    pub log_dir: Option<PathBuf>,
}

impl Default for TestClusterOptions {
    fn default() -> Self {
        TestClusterOptions {
            nodes: 3,
            coordinators: 3,
            replication: 3,
            user_shards: 8,
            item_shards: 4,
            collection: None,
            placement_key: "000102030405060708090a0b0c0d0e0f".to_owned(),
            data_key: "42".repeat(32),
            node_settings: String::new(),
            node_environment: Vec::new(),
            coordinator_settings: String::new(),
            binary: None,
            cli_binary: None,
            facilities: FaultFacilities::default(),
            zones: Vec::new(),
            has_node_names: false,
            should_duplicate_requests: false,
            is_secure: false,
            require_keys: false,
            recording_proxy: None,
            log_dir: None,
        }
    }
}

/// A running cluster.
#[derive(Debug)]
pub struct TestCluster {
    /// The coordinators; index 0 is `coordinator-1`.
    pub coordinators: Vec<MemberProcess>,
    /// The nodes; index 0 is `node-1`.
    pub nodes: Vec<MemberProcess>,
    // Fields are dropped in declaration order. Disks and the network must outlive the members, and the directory must
    // outlive them all.
    disk_images: Option<DiskImages>,
    network: Option<BridgeNetwork>,
    duplicating_proxy: Option<DuplicatingProxy>,
    dir: tempfile::TempDir,
    log_dir: PathBuf,
    /// The coordinators' internal addresses, as settings files list them.
    coordinator_list: String,
    /// The CA and the bootstrap key, as far as the members require them.
    credentials: ClientCredentials,
    /// False for a binary from before pseudonyms, with which benchmarks compare.
    has_data_key: bool,
    /// The start-up options, also used for members added later.
    options: TestClusterOptions,
    /// The binary for new members.
    binary: PathBuf,
    ports: PortReservations,
    /// Held if the cluster uses namespaces or disks, and shared with clusters created by `start_another`.
    machine_lock: Option<Arc<Flock<File>>>,
}

/// Returns the path of the `docent` binary under test, which is searched for near the current executable.
pub fn docent_binary() -> Result<PathBuf> {
    let current_exe = std::env::current_exe()?;
    // Cargo keeps test programs below the folder `build`, and the binaries beside that folder.
    let build_dir = current_exe.ancestors().find(|dir| dir.ends_with("build"));
    let neighbours = [Some(current_exe.as_path()), build_dir].into_iter().flatten();
    let found = neighbours.map(|path| path.with_file_name("docent")).find(|path| path.is_file());
    found.with_context(|| {
        format!(
            "no docent binary beside {}: install both in one directory, or build both with the same profile",
            current_exe.display()
        )
    })
}

/// Takes the lock on the resources that all tests on a machine share: fixed ports, network namespaces and mounts. Waits
/// until it is free.
///
/// A cluster with namespaces or disks takes this lock itself, so its caller must not hold it. A cluster on loopback
/// ignores it.
pub fn lock_machine() -> Result<Flock<File>> {
    let file = File::create(std::env::temp_dir().join("docent-testcluster.lock"))?;
    let file = match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
        Ok(lock) => return Ok(lock),
        Err((file, _)) => file,
    };
    eprintln!("waiting for another test to release docent-testcluster.lock");
    let start = Instant::now();
    let lock = Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, error)| error)?;
    eprintln!("took docent-testcluster.lock after {} s", start.elapsed().as_secs());
    Ok(lock)
}

/// Creates a collection through the first of these nodes, waits until all of them serve it, and returns its id.
pub fn create_collection(addrs: &[String], name: &str, user_shards: usize, item_shards: usize) -> Result<CollectionId> {
    let request = json!({ "name": name, "user_shards": user_shards, "item_shards": item_shards });
    let (status, body) = NodeClient::new(&addrs[0]).post("/v1/collections", &request)?;
    ensure!(status == 200, "cannot create collection {name}: {body}");
    let start = Instant::now();
    for addr in addrs {
        let client = NodeClient::new(addr).with_collection(name);
        while client.get("/v1/items")?.0 != 200 {
            ensure!(start.elapsed() < Duration::from_secs(60), "{addr} does not serve collection {name}");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
    Ok(serde_json::from_value(body["id"].clone())?)
}

/// Returns the arguments with which the CLI runs a command in a collection. The default collection is not named.
pub fn in_collection<'a>(collection: &'a str, arguments: &[&'a str]) -> Vec<&'a str> {
    if collection == DEFAULT_COLLECTION_NAME {
        return arguments.to_vec();
    }
    [arguments, &["--collection", collection]].concat()
}

fn run_docent(binary: &Path, arguments: &[&str]) -> Result<String> {
    let output = Command::new(binary).args(arguments).output()?;
    ensure!(output.status.success(), "docent {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

impl TestCluster {
    /// Starts a cluster and waits until every shard has a leader.
    pub fn start(options: &TestClusterOptions) -> Result<TestCluster> {
        TestCluster::create(options)?.start_members()
    }

    /// Starts another cluster, which shares this one's machine lock instead of waiting for it.
    pub fn start_another(&self, options: &TestClusterOptions) -> Result<TestCluster> {
        TestCluster::build(options, self.machine_lock.clone())?.start_members()
    }

    /// Writes the files of a cluster without starting any member.
    pub fn create(options: &TestClusterOptions) -> Result<TestCluster> {
        TestCluster::build(options, None)
    }

    fn start_members(mut self) -> Result<TestCluster> {
        self.members().try_for_each(MemberProcess::start)?;
        self.wait_ready(Duration::from_secs(90))?;
        if let Some(name) = self.options.collection.clone() {
            create_collection(&self.addresses(), &name, self.options.user_shards, self.options.item_shards)?;
            self.select_collection(&name);
        }
        Ok(self)
    }

    fn build(options: &TestClusterOptions, mut machine_lock: Option<Arc<Flock<File>>>) -> Result<TestCluster> {
        if machine_lock.is_none() && (options.facilities.network || options.facilities.disks) {
            machine_lock = Some(Arc::new(lock_machine()?));
        }
        let dir = disk::create_work_dir()?;
        let log_dir = match &options.log_dir {
            Some(parent) => tempfile::Builder::new().prefix("cluster-").tempdir_in(parent)?.keep(),
            None => dir.path().to_owned(),
        };
        let mut cluster = TestCluster {
            coordinators: Vec::new(),
            nodes: Vec::new(),
            disk_images: options.facilities.disks.then(|| DiskImages::mount(&dir.path().join("images"))).transpose()?,
            network: options.facilities.network.then(|| BridgeNetwork::build(dir.path())).transpose()?,
            duplicating_proxy: options.should_duplicate_requests.then(DuplicatingProxy::build).transpose()?,
            dir,
            log_dir,
            coordinator_list: String::new(),
            credentials: ClientCredentials::default(),
            has_data_key: true,
            options: options.clone(),
            binary: options.binary.clone().map_or_else(docent_binary, Ok)?,
            ports: PortReservations::default(),
            machine_lock,
        };
        cluster.prepare()?;
        Ok(cluster)
    }

    fn prepare(&mut self) -> Result<()> {
        let secret = self.dir.path().join("secret");
        run_docent(&self.binary, &["secret", "create", path_str(&secret)?])?;
        self.has_data_key = run_docent(&self.binary, &["data-key", "--help"]).is_ok();
        std::fs::write(self.data_key_file(), &self.options.data_key)?;
        std::fs::set_permissions(self.data_key_file(), std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
        let coordinator_count = self.options.coordinators;
        let has_namespaces = self.network.is_some();
        let uses_tls = self.options.is_secure || has_namespaces;
        if uses_tls {
            let ca_file = self.dir.path().join("ca.pem");
            std::fs::write(&ca_file, run_docent(&self.binary, &["secret", "ca", path_str(&secret)?])?)?;
            self.credentials.trust = Some(TlsTrust::load(Some(&ca_file))?);
        }
        if uses_tls || self.options.require_keys {
            let key = run_docent(&self.binary, &["keys", "bootstrap", "--secret-file", path_str(&secret)?])?;
            self.credentials.key = Some(key.trim().to_owned());
        }
        // On loopback, each coordinator needs one port and each node two.
        let ports = if has_namespaces {
            Vec::new()
        } else {
            self.ports.reserve_many(coordinator_count + 2 * self.options.nodes)?
        };

        // Every settings file lists all coordinators, so their addresses must be known before any file is written.
        let mut coordinators = Vec::new();
        for number in 1..=coordinator_count {
            let (host, data_dir, sandbox) = self.create_sandbox(&format!("coordinator-{number}"))?;
            let port = if has_namespaces { INTERNAL_PORT } else { ports[number - 1] };
            coordinators.push((format!("{host}:{port}"), data_dir, sandbox));
        }
        let mut quoted_addrs = Vec::new();
        for (addr, ..) in &coordinators {
            quoted_addrs.push(match &self.options.recording_proxy {
                Some(proxy) => format!("\"{}\"", proxy.listen_for(addr)?),
                None => format!("\"{addr}\""),
            });
        }
        self.coordinator_list = quoted_addrs.join(", ");
        for (index, (addr, data_dir, sandbox)) in coordinators.into_iter().enumerate() {
            self.write_coordinator(index + 1, &addr, data_dir, sandbox)?;
        }

        for index in 0..self.options.nodes {
            let first = coordinator_count + 2 * index;
            let node_ports =
                if has_namespaces { [INTERNAL_PORT, QUERY_PORT] } else { [ports[first], ports[first + 1]] };
            self.write_node(node_ports, None)?;
        }
        Ok(())
    }

    /// Sets up a new member's host address, data directory and [`MemberSandbox`].
    fn create_sandbox(&mut self, name: &str) -> Result<(String, PathBuf, MemberSandbox)> {
        let dir = self.dir.path().to_owned();
        let namespace = self.network.as_mut().map(BridgeNetwork::add_namespace).transpose()?;
        let disk = self.disk_images.as_ref().map(|images| images.create_disk(&dir, name)).transpose()?;
        let shim = self.options.facilities.shim.then(|| PreloadShim::build(&dir, name)).transpose()?;
        let host = namespace.as_ref().map_or_else(|| "127.0.0.1".to_owned(), |namespace| namespace.address.to_string());
        let data_dir = disk.as_ref().map_or_else(|| dir.join(name), |disk| disk.root().join("data"));
        Ok((host, data_dir, MemberSandbox { namespace, disk, shim, cgroup: None }))
    }

    fn write_coordinator(
        &mut self,
        number: usize,
        addr: &str,
        data_dir: PathBuf,
        sandbox: MemberSandbox,
    ) -> Result<()> {
        let dir = self.dir.path();
        let options = &self.options;
        let settings = format!(
            "id = {number}\n\
             data_dir = {data_dir:?}\n\
             listen = \"{addr}\"\n\
             coordinators = [{}]\n\
             secret_file = {:?}\n\
             expect_nodes = {}\n\
             replication = {}\n\
             user_shards = {}\n\
             item_shards = {}\n\
             placement_key = \"{}\"\n\
             {}\n",
            self.coordinator_list,
            dir.join("secret"),
            options.nodes,
            options.replication,
            options.user_shards,
            options.item_shards,
            options.placement_key,
            options.coordinator_settings,
        );
        let spec = MemberSpec {
            name: format!("coordinator-{number}"),
            kind: "coordinator",
            settings,
            binary: self.binary.clone(),
            query_addr: String::new(),
            data_dir,
            sandbox,
        };
        credentials::register(addr, &self.credentials);
        self.coordinators.push(MemberProcess::create(dir, &self.log_dir, spec)?);
        Ok(())
    }

    /// Creates a new join token for a node and returns the path of its file.
    fn write_token(&self, name: &str) -> Result<PathBuf> {
        let secret_path = self.dir.path().join("secret");
        let token = run_docent(&self.binary, &["token", "create", "--secret-file", path_str(&secret_path)?])?;
        let token_path = self.dir.path().join(format!("{name}.token"));
        std::fs::write(&token_path, token)?;
        std::fs::set_permissions(&token_path, std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
        Ok(token_path)
    }

    /// Adds a node and writes its settings file, without starting it.
    fn write_node(&mut self, [internal, query]: [u16; 2], zone: Option<&str>) -> Result<()> {
        let index = self.nodes.len();
        let name = format!("node-{}", index + 1);
        let (host, data_dir, sandbox) = self.create_sandbox(&name)?;
        let token = self.write_token(&name)?;
        let data_key =
            if self.has_data_key { format!("data_key_file = {:?}\n", self.data_key_file()) } else { String::new() };
        let zones = &self.options.zones;
        let zone = zone.or_else(|| zones.get(index % zones.len().max(1)).map(String::as_str));
        let zone = zone.map(|zone| format!("zone = \"{zone}\"\n")).unwrap_or_default();
        let query_addr = format!("{host}:{query}");
        let internal = format!("{host}:{internal}");
        let proxy_addr = match (&self.duplicating_proxy, &self.options.recording_proxy) {
            (Some(proxy), _) => Some(proxy.listen_for(&internal, &self.dir.path().join("secret"))?),
            (None, Some(proxy)) => Some(proxy.listen_for(&internal)?),
            (None, None) => None,
        };
        let advertised = proxy_addr.map(|addr| format!("advertise_internal = \"{addr}\"\n")).unwrap_or_default();
        let settings = format!(
            "data_dir = {data_dir:?}\n\
             {data_key}internal_listen = \"{internal}\"\n\
             {advertised}query_listen = \"{query_addr}\"\n\
             coordinators = [{}]\n\
             token_file = {token:?}\n\
             {zone}{}\n",
            self.coordinator_list, self.options.node_settings,
        );
        let spec =
            MemberSpec { name, kind: "node", settings, binary: self.binary.clone(), query_addr, data_dir, sandbox };
        let mut node = MemberProcess::create(self.dir.path(), &self.log_dir, spec)?;
        node.environment = self.options.node_environment.clone();
        if self.options.has_node_names {
            node.environment.push(("DOCENT_NODE__NAME".to_owned(), node.name.clone()));
        }
        // These are not in the settings file, where they would clash with a `[gateway]` table in `node_settings`.
        if self.options.is_secure {
            node.arguments.extend(["--set", "gateway.tls=true"]);
        }
        if self.credentials.key.is_none() {
            node.arguments.extend(["--set", "gateway.require_keys=false"]);
        } else {
            // This is the default, but not of every binary that a test upgrades from.
            node.arguments.extend(["--set", "gateway.require_keys=true"]);
        }
        credentials::register(&node.query_addr, &self.credentials);
        self.nodes.push(node);
        Ok(())
    }

    /// Starts one more node, which joins the cluster, and waits until all are ready.
    pub fn add_node(&mut self) -> Result<()> {
        self.launch_node(None)?;
        self.wait_ready(Duration::from_secs(90))
    }

    /// Starts one more node without waiting for it. If `zone` is `None`, the next configured zone is used.
    pub fn launch_node(&mut self, zone: Option<&str>) -> Result<()> {
        self.create_node(zone)?;
        self.nodes.iter_mut().last().context("no node was added")?.start()
    }

    /// Like [`TestCluster::launch_node`], but does not start the node.
    pub fn create_node(&mut self, zone: Option<&str>) -> Result<()> {
        let ports = match self.network {
            Some(_) => [INTERNAL_PORT, QUERY_PORT],
            None => [self.ports.reserve()?, self.ports.reserve()?],
        };
        self.write_node(ports, zone)
    }

    /// Deletes a stopped node's data and gives it a new join token, so that it joins as a new node when restarted.
    pub fn wipe_node(&mut self, index: usize) -> Result<()> {
        self.write_token(&format!("node-{}", index + 1))?;
        self.nodes[index].wipe_data()
    }

    /// Returns the bridge network, or `None` if the cluster runs on loopback.
    pub fn network(&mut self) -> Option<&mut BridgeNetwork> {
        self.network.as_mut()
    }

    /// Returns the proxy in front of the nodes, if any.
    pub fn duplicating_proxy(&self) -> Option<&DuplicatingProxy> {
        self.duplicating_proxy.as_ref()
    }

    /// Returns the cluster's temporary directory.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the bootstrap key, if the members require keys.
    pub fn admin_key(&self) -> Option<&str> {
        self.credentials.key.as_deref()
    }

    /// Returns the file from which every node reads the data key.
    pub fn data_key_file(&self) -> PathBuf {
        self.dir.path().join("data.key")
    }

    /// Returns a client for the node at `index`.
    pub fn client(&self, index: usize) -> NodeClient {
        NodeClient::new(&self.nodes[index].query_addr)
    }

    /// Makes all clients and runs of the CLI that are created from now on name this collection.
    pub fn select_collection(&mut self, name: &str) {
        self.credentials.collection = Some(name.to_owned());
        for node in &self.nodes {
            credentials::register(&node.query_addr, &self.credentials);
        }
    }

    /// Returns the query addresses of all nodes, in the form that `--node` accepts.
    pub fn addresses(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.query_addr.clone()).collect()
    }

    /// Waits until every running node reports that it is ready. Fails, quoting the logs, on timeout or if a member
    /// exits.
    pub fn wait_ready(&mut self, timeout: Duration) -> Result<()> {
        let start = Instant::now();
        loop {
            self.ensure_no_member_exited()?;
            let mut running_nodes = self.nodes.iter().filter(|node| node.child.is_some());
            if running_nodes.all(|node| NodeClient::new(&node.query_addr).is_ready()) {
                return Ok(());
            }
            if start.elapsed() > timeout {
                bail!("the cluster is not ready after {timeout:?}\n{}", self.log_tails(30));
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    fn ensure_no_member_exited(&mut self) -> Result<()> {
        for member in self.coordinators.iter_mut().chain(&mut self.nodes) {
            if let Some(child) = &mut member.child
                && let Some(status) = child.try_wait()?
            {
                bail!("{} ended by itself ({status}):\n{}", member.name, member.log_tail(30));
            }
        }
        Ok(())
    }

    /// Iterates over the coordinators, then the nodes.
    pub fn members(&mut self) -> impl Iterator<Item = &mut MemberProcess> {
        self.coordinators.iter_mut().chain(&mut self.nodes)
    }

    /// Kills every process with SIGKILL, restarts them all, and waits until the cluster is ready.
    pub fn kill_all_and_restart(&mut self) -> Result<()> {
        self.members().try_for_each(MemberProcess::kill)?;
        self.members().try_for_each(MemberProcess::start)?;
        self.wait_ready(Duration::from_secs(90))
    }

    /// Returns the last `lines` lines of every member's log.
    pub fn log_tails(&self, lines: usize) -> String {
        let members = self.coordinators.iter().chain(&self.nodes);
        members.map(|member| format!("--- {}\n{}\n", member.name, member.log_tail(lines))).collect()
    }

    /// Runs the CLI against this cluster and returns its standard output. Fails on a non-zero exit status.
    pub fn run_cli(&self, arguments: &[&str]) -> Result<String> {
        let output = self.run_cli_unchecked(arguments)?;
        ensure!(
            output.status.success(),
            "docent {arguments:?} ended with {}:\n{}{}",
            output.status,
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Runs the CLI like [`TestCluster::run_cli`], but returns its output whatever the exit status.
    pub fn run_cli_unchecked(&self, arguments: &[&str]) -> Result<std::process::Output> {
        Ok(self.cli_command(arguments)?.output()?)
    }

    /// Prepares a run of the CLI against this cluster.
    pub fn cli_command(&self, arguments: &[&str]) -> Result<Command> {
        let binary = self.options.cli_binary.clone().map_or_else(docent_binary, Ok)?;
        let mut command = Command::new(binary);
        credentials::direct_cli_to(command.args(arguments), &self.addresses());
        Ok(command)
    }

    /// Starts the CLI against this cluster without waiting for it.
    pub fn spawn_cli(&self, arguments: &[&str]) -> Result<Child> {
        Ok(self.cli_command(arguments)?.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?)
    }

    /// Returns the total user and system CPU time of all running members, in seconds.
    pub fn cpu_seconds(&self) -> Result<f64> {
        let pids = self.coordinators.iter().chain(&self.nodes).filter_map(MemberProcess::pid);
        pids.map(cpu_seconds).sum()
    }

    /// Returns every WARN, ERROR or panic line of the logs, prefixed with the member's name.
    pub fn logged_problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for member in self.coordinators.iter().chain(&self.nodes) {
            let text = std::fs::read_to_string(&member.log).unwrap_or_default();
            let is_problem =
                |line: &&str| line.contains(" WARN ") || line.contains(" ERROR ") || line.contains("panicked");
            problems.extend(text.lines().filter(is_problem).map(|line| format!("{}: {line}", member.name)));
        }
        problems
    }
}

/// Returns a process's CPU time in seconds, from `/proc/PID/stat` (fields 14 and 15, in clock ticks of 1/100 s).
pub fn cpu_seconds(pid: i32) -> Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let after_name = stat.rsplit(')').next().context("malformed stat")?;
    let ticks: u64 = after_name.split_whitespace().skip(11).take(2).map(|t| t.parse::<u64>().unwrap_or(0)).sum();
    Ok(ticks as f64 / 100.0)
}
