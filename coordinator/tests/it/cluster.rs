//! A test cluster of coordinators on real sockets and disks. Each has its own runtime, so that it can be killed
//! separately.

use bytes::Bytes;
use docent_coordinator::{Coordinator, CoordinatorSettings};
use docent_proto::internal::ServiceId;
use docent_proto::internal::coordinator::{
    CoordinatorRequest, CoordinatorResponse, Heartbeat, JoinRequest, WatchRequest,
};
use docent_proto::internal::metadata_stream::MetadataAssembler;
use docent_rpc::peer_client::ChunkStream;
use docent_rpc::{GrpcPeerClient, ProcessIdentity};
use docent_runtime::net::{NetworkListener, NetworkProvider, Socket, TcpNetwork};
use docent_runtime::{BackgroundRuntime, Deadline, Platform, Supervisor};
use docent_security::{ClusterSecret, JoinTokenOptions, MemberKeys};
use docent_types::metadata::ClusterMetadata;
use docent_types::{ClusterId, Error, ErrorKind, NodeId, codec};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// The time after which a waiting test fails. It is far longer than any correct run needs.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct CoordinatorProcess {
    runtime: Runtime,
    pub(crate) coordinator: Coordinator,
}

pub(crate) struct CoordinatorTestCluster {
    pub(crate) dir: TempDir,
    pub(crate) secret: ClusterSecret,
    pub(crate) settings: Vec<CoordinatorSettings>,
    pub(crate) processes: Vec<Option<CoordinatorProcess>>,
    runtime: Runtime,
    pub(crate) client: GrpcPeerClient,
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap()
}

/// Returns Raft timeouts that are long enough for a busy two-core machine.
fn raft() -> docent_raft::RaftOptions {
    docent_raft::RaftOptions {
        heartbeat_interval_ms: 100,
        election_timeout_min_ms: 400,
        election_timeout_max_ms: 700,
        ..docent_raft::RaftOptions::fast()
    }
}

impl CoordinatorTestCluster {
    /// Starts a new cluster with this number of coordinators.
    pub(crate) fn start(coordinators: usize, change: impl Fn(&mut CoordinatorSettings)) -> CoordinatorTestCluster {
        let dir = tempfile::tempdir().unwrap();
        let secret_file = dir.path().join("secret");
        let secret = ClusterSecret::create(&secret_file).unwrap();
        let listeners: Vec<TcpListener> =
            (0..coordinators).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
        let addrs: Vec<String> = listeners.iter().map(|l| l.local_addr().unwrap().to_string()).collect();
        let settings = (1u64..).zip(&addrs).map(|(id, addr)| {
            let mut settings = CoordinatorSettings {
                data_dir: dir.path().join(format!("c{id}")),
                listen: addr.clone(),
                id,
                coordinators: addrs.clone(),
                secret_file: secret_file.clone(),
                user_shards: 8,
                reconcile_interval_ms: 100,
                node_timeout_ms: 120_000,
                raft: raft(),
                ..CoordinatorSettings::default()
            };
            change(&mut settings);
            settings
        });
        let settings: Vec<CoordinatorSettings> = settings.collect();
        // The client has a coordinator's certificate, which lets it speak for any node.
        let clock = Platform::real().clock;
        let credentials =
            secret.issue_credentials(NodeId(99), &["localhost".into()], clock.now_ms(), 10 * TEST_TIMEOUT);
        let identity = ProcessIdentity::new(clock);
        identity.tls().install(&credentials.unwrap()).unwrap();
        identity.set_cluster(secret.cluster_id()).unwrap();
        let client = GrpcPeerClient::new(Arc::new(identity), Arc::new(TcpNetwork), BackgroundRuntime::default());
        let processes =
            listeners.into_iter().zip(&settings).map(|(l, s)| Some(start_process(Some(l), s).unwrap())).collect();
        CoordinatorTestCluster { dir, secret, settings, processes, runtime: runtime(), client }
    }

    /// Restarts the coordinator at `position` from its data directory.
    pub(crate) fn restart(&mut self, position: usize) {
        self.processes[position] = Some(start_process(None, &self.settings[position]).unwrap());
    }

    /// Kills a coordinator without flushing its state or transferring leadership.
    pub(crate) fn kill(&mut self, position: usize) {
        let CoordinatorProcess { runtime, coordinator } = self.processes[position].take().unwrap();
        runtime.shutdown_timeout(TEST_TIMEOUT);
        drop(coordinator);
    }

    /// Stops a coordinator gracefully. Not every task stops in time, because an incoming Raft stream ends only when the
    /// other side closes it, so the result is ignored.
    pub(crate) fn stop(&mut self, position: usize) {
        let CoordinatorProcess { runtime, coordinator } = self.processes[position].take().unwrap();
        let _is_orderly = runtime.block_on(coordinator.shutdown(Duration::from_secs(2)));
        runtime.shutdown_timeout(TEST_TIMEOUT);
    }

    fn running(&self) -> impl Iterator<Item = (usize, &Coordinator)> {
        let running = self.processes.iter().enumerate();
        running.filter_map(|(position, process)| process.as_ref().map(|process| (position, &process.coordinator)))
    }

    /// Waits until some running coordinator leads.
    pub(crate) fn leader(&self) -> usize {
        self.poll("a leader", || {
            self.running().find(|(_, c)| c.group().status().is_leader()).map(|(position, _)| position)
        })
    }

    /// Waits until the metadata of every running coordinator satisfies the condition, and returns one copy.
    pub(crate) fn wait(&self, what: &str, is_there: impl Fn(&ClusterMetadata) -> bool) -> Arc<ClusterMetadata> {
        self.poll(what, || {
            let all_metadata: Vec<_> = self.running().map(|(_, c)| c.watch_metadata().borrow().clone()).collect();
            all_metadata.iter().all(|metadata| is_there(metadata)).then(|| all_metadata[0].clone())
        })
    }

    pub(crate) fn poll<T>(&self, what: &str, ready: impl Fn() -> Option<T>) -> T {
        let deadline = Deadline::after(TEST_TIMEOUT);
        loop {
            if let Some(value) = ready() {
                return value;
            }
            assert!(!deadline.has_passed(), "timed out waiting for {what}");
            // Poll, because the coordinators share no event to wait for.
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Sends a request to one coordinator, without following leader hints.
    pub(crate) fn call_coordinator(
        &self,
        position: usize,
        request: &CoordinatorRequest,
    ) -> Result<CoordinatorResponse, Error> {
        let addr = &self.settings[position].coordinators[position];
        let body = codec::encode(request);
        let deadline = Deadline::after(Duration::from_secs(5));
        let answer = self.runtime.block_on(self.client.call_address(addr, ServiceId::Coordinator, body, deadline))?;
        codec::decode("a response", &answer)
    }

    /// Sends a request to the leader, following hints and retrying as a member does.
    pub(crate) fn request(&self, request: &CoordinatorRequest) -> Result<CoordinatorResponse, Error> {
        let deadline = Deadline::after(TEST_TIMEOUT);
        let mut position = 0;
        loop {
            match self.call_coordinator(position, request) {
                Err(error)
                    if error.kind.is_retryable()
                        || error.kind == ErrorKind::Unknown
                        || error.kind == ErrorKind::DeadlineExceeded =>
                {
                    assert!(!deadline.has_passed(), "no coordinator accepted {request:?}: {error}");
                    let hint = error.hint.map(|node| node.0 as usize - 1);
                    position = hint.filter(|&hint| hint != position).unwrap_or((position + 1) % self.settings.len());
                    std::thread::sleep(Duration::from_millis(20));
                }
                answer => return answer,
            }
        }
    }

    pub(crate) fn join_request(&self, nonce: u128) -> JoinRequest {
        JoinRequest {
            token: self.secret.create_token(JoinTokenOptions::SINGLE_USE_WITHOUT_EXPIRY).unwrap().to_string(),
            nonce,
            previous: None,
            name: None,
            internal_addr: format!("127.0.0.1:{}", 10_000 + nonce),
            query_addr: format!("127.0.0.1:{}", 20_000 + nonce),
            zone: String::new(),
            data_key_fingerprint: Default::default(),
            certificate_request: MemberKeys::generate().unwrap().certificate_request(&["localhost".into()]),
        }
    }

    pub(crate) fn join(&self, nonce: u128) -> NodeId {
        match self.request(&CoordinatorRequest::Join(self.join_request(nonce))).unwrap() {
            CoordinatorResponse::Joined { node, cluster, .. } if cluster == self.cluster() => node,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn send_heartbeat(&self, node: NodeId) {
        let beat = Heartbeat { node, ..Heartbeat::default() };
        assert!(matches!(
            self.request(&CoordinatorRequest::Heartbeat(beat)).unwrap(),
            CoordinatorResponse::MetadataIndex(_)
        ));
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        self.secret.cluster_id()
    }

    /// Opens a metadata watch at one coordinator.
    pub(crate) fn watch(&self, position: usize, after: u64) -> Result<MetadataWatch, Error> {
        let body = codec::encode(&WatchRequest { after_index: after });
        let deadline = Deadline::after(Duration::from_secs(5));
        let addr = &self.settings[position].coordinators[position];
        let chunks =
            self.runtime.block_on(self.client.fetch_address(addr, ServiceId::MetadataWatch, body, deadline))?;
        Ok(MetadataWatch { chunks, assembler: MetadataAssembler::default() })
    }

    /// Returns the next metadata from a watch, or `None` if the stream failed or ended.
    pub(crate) fn next_metadata(&self, watch: &mut MetadataWatch) -> Option<ClusterMetadata> {
        loop {
            let next = async { tokio::time::timeout(TEST_TIMEOUT, watch.chunks.next()).await };
            let chunk: Option<Result<Bytes, Error>> =
                self.runtime.block_on(next).expect("the watch should deliver an update or fail in time");
            if let Some(metadata) = watch.assembler.push(&chunk?.ok()?, &ClusterMetadata::default()).unwrap() {
                return Some(metadata);
            }
        }
    }
}

pub(crate) struct MetadataWatch {
    chunks: ChunkStream,
    assembler: MetadataAssembler,
}

/// A TCP network whose port is bound in advance, so that no other process can take it.
struct PreboundNetwork(Mutex<Option<TcpListener>>);

impl NetworkProvider for PreboundNetwork {
    fn listen(&self, addr: &str) -> BoxFuture<'static, std::io::Result<Box<dyn NetworkListener>>> {
        let Some(bound) = self.0.lock().unwrap().take() else { return TcpNetwork.listen(addr) };
        bound.set_nonblocking(true).unwrap();
        let listener = tokio::net::TcpListener::from_std(bound);
        async { Ok(Box::new(listener?) as Box<dyn NetworkListener>) }.boxed()
    }

    fn connect(&self, addr: &str) -> BoxFuture<'static, std::io::Result<Box<dyn Socket>>> {
        TcpNetwork.connect(addr)
    }
}

/// Starts a coordinator on its own runtime, so that it can be killed like a process.
pub(crate) fn start_process(
    listener: Option<TcpListener>,
    settings: &CoordinatorSettings,
) -> Result<CoordinatorProcess, Error> {
    let runtime = runtime();
    let settings = settings.clone();
    let started = runtime.block_on(async {
        let platform = Platform { net: Arc::new(PreboundNetwork(Mutex::new(listener))), ..Platform::real() };
        Coordinator::start(settings, Default::default(), platform, Supervisor::new(), None).await
    });
    started.map(|coordinator| CoordinatorProcess { runtime, coordinator })
}
