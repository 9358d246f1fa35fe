//! Tests hostile, slow and vanished clients: no process may exit, memory must stay bounded, and other clients must be
//! served.
//!
//! To print the other clients' latencies and each member's peak memory during every attack, run:
//! `cargo test --release --locked -p docent-chaos --test cluster clients:: -- --nocapture --test-threads 1`

use crate::support::eventually;
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::load::{self, LoadResult};
use docent_chaos::test_cluster::{MemberProcess, TestCluster, TestClusterOptions, docent_binary};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The file descriptor limit of each member, which is the default on most systems.
const MAX_FILE_DESCRIPTORS: usize = 1_024;
/// The nodes' `gateway.memory_bytes_max` in MiB, which equals the default.
const MEMORY_MIB: usize = 256;
/// The maximum memory growth of a member: the budget, plus a margin for a thousand connections and other clients'
/// requests.
const MAX_GROWTH_MIB: usize = 2 * MEMORY_MIB + 96;
const IDLE_CONNECTIONS: usize = 5_000;
const STALLED_CONNECTIONS: usize = 200;
const UNFINISHED_BODIES: usize = 400;
const UNREAD_RESPONSES: usize = 20;
/// The number of items. Each has so much text that a response with all of them is 30 MB.
const ITEMS: usize = 300;
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// When a listener's queue is full, an attacker tries again after this time. The kernel would wait for a second.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(150);
/// The minimum time for which well-behaved clients are measured during an attack.
const MIN_MEASUREMENT: Duration = Duration::from_secs(2);
/// Bytes per second that a slow client reads or sends.
const SLOW_BYTES_PER_S: usize = 1_000;

/// Writes a wrapper script that starts `docent` with the file descriptor limit, and returns its path.
fn write_limited_wrapper(dir: &tempfile::TempDir) -> PathBuf {
    let path = dir.path().join("docent");
    let script = format!("#!/bin/sh\nulimit -n {MAX_FILE_DESCRIPTORS}\nexec {:?} \"$@\"\n", docent_binary().unwrap());
    std::fs::write(&path, script).unwrap();
    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o700)).unwrap();
    path
}

fn put_large_items(client: &NodeClient) {
    let text = "x".repeat(2_000);
    for first in (0..ITEMS).step_by(50) {
        let attributes: serde_json::Map<String, Value> = (0..50).map(|i| (format!("a{i}"), json!(text))).collect();
        let items: Vec<Value> = (first..first + 50)
            .map(|i| json!({ "item_id": format!("i{i}"), "title": format!("Item {i}"), "attributes": attributes }))
            .collect();
        let (status, body) = client.put("/v1/items", &json!({ "items": items })).unwrap();
        assert_eq!(status, 200, "{body}");
    }
}

fn allows_huge_pages(pid: &str) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap().contains("THP_enabled:\t1")
}

/// Adds enough items for the nodes to use huge pages. They rank below the large ones.
fn put_small_items(client: &NodeClient) {
    for batch in 0..9 {
        let items: Vec<Value> = (0..1_000).map(|i| json!({ "item_id": format!("small-{batch}-{i}") })).collect();
        let (status, body) = client.put("/v1/items", &json!({ "items": items })).unwrap();
        assert_eq!(status, 200, "{body}");
    }
    let popular = item_ids(&client.get("/v1/popular?n=10&deadline_ms=20000").unwrap().1);
    assert_eq!(popular.iter().filter(|id| id.starts_with('i')).count(), 10, "{popular:?}");
}

/// Sends normal queries and events through two nodes, for at least the minimum time and for as long as the flag is set.
fn send_normal_traffic(clients: &[NodeClient], is_attack_running: &AtomicBool) -> LoadResult {
    let started = Instant::now();
    let send = |number: usize| {
        let client = &clients[number % 2];
        let user = format!("u{}", number % 50);
        match number % 4 {
            0 | 1 => client.recommend(&user, 1).map(drop),
            _ => client.ingest(&[json!({ "user_id": user, "item_id": format!("i{}", number % ITEMS) })]).map(drop),
        }
    };
    let should_send = |_| started.elapsed() < MIN_MEASUREMENT || is_attack_running.load(Ordering::Relaxed);
    load::open_loop_while(15.0, 100, should_send, send).unwrap()
}

/// Returns a member's peak resident memory since the peak was last reset, in MiB.
fn peak_mib(member: &MemberProcess) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", member.pid().unwrap())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<usize>().unwrap() >> 10
}

/// Resets a member's peak memory. See `clear_refs` in proc(5).
fn reset_peak_memory(member: &MemberProcess) {
    std::fs::write(format!("/proc/{}/clear_refs", member.pid().unwrap()), "5").unwrap();
}

fn connect(addr: &str) -> TcpStream {
    let socket_addr = addr.parse().unwrap();
    let start = Instant::now();
    loop {
        match TcpStream::connect_timeout(&socket_addr, CONNECT_TIMEOUT) {
            Ok(socket) => return socket,
            Err(error) => assert!(start.elapsed() < WAIT_TIMEOUT, "{addr} does not accept connections: {error}"),
        }
    }
}

/// Opens many connections that send nothing, and some that stop in the middle of a request's first bytes.
fn open_idle_connections(addr: &str) -> Vec<TcpStream> {
    let partial_requests: [&[u8]; 4] =
        [b"GE", b"GET /v1/popular HTTP/1.1\r\nhost: 127", b"PRI * HTTP/2.0\r\n", b"docent bu"];
    let connect_one = |number: usize| {
        let mut socket = connect(addr);
        if number < STALLED_CONNECTIONS {
            // The server may already have evicted this connection.
            let _closed = socket.write_all(partial_requests[number % partial_requests.len()]);
        }
        socket
    };
    (0..IDLE_CONNECTIONS + STALLED_CONNECTIONS).map(connect_one).collect()
}

/// Starts requests whose bodies stop shortly before their declared length.
fn send_unfinished_bodies(addr: &str) -> Vec<TcpStream> {
    let head = b"POST /v1/events HTTP/1.1\r\nhost: localhost\r\ncontent-length: 8000000\r\n\r\n";
    let chunk = vec![b' '; 1 << 20];
    let send = |_| {
        let mut socket = connect(addr);
        socket.set_write_timeout(Some(Duration::from_secs(5))).unwrap();
        let sent = socket.write_all(head).and_then(|()| (0..7).try_for_each(|_| socket.write_all(&chunk)));
        // Most of these are disconnected or rejected while they are still sending.
        drop(sent);
        socket
    };
    (0..UNFINISHED_BODIES).map(send).collect()
}

/// Requests large responses and does not read them.
fn leave_responses_unread(addr: &str) -> Vec<TcpStream> {
    let request_without_reading = |_| {
        let mut socket = connect(addr);
        let request = format!("GET /v1/popular?n={ITEMS}&deadline_ms=20000 HTTP/1.1\r\nhost: localhost\r\n\r\n");
        socket.write_all(request.as_bytes()).unwrap();
        // Wait until the response has started or the request was rejected.
        socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        let _cut = socket.read(&mut [0]);
        socket
    };
    (0..UNREAD_RESPONSES).map(request_without_reading).collect()
}

/// Requests large responses, and reads them too slowly to ever finish.
fn read_responses_slowly(addr: &str) -> Vec<TcpStream> {
    let mut sockets = leave_responses_unread(addr);
    let started = Instant::now();
    while started.elapsed() < MIN_MEASUREMENT {
        sockets.iter_mut().for_each(|socket| drop(socket.read(&mut [0; SLOW_BYTES_PER_S])));
        std::thread::sleep(Duration::from_secs(1)); // what makes them slow
    }
    sockets
}

/// The effect of an attack on other clients and on memory.
struct AttackImpact {
    attack_name: &'static str,
    normal_traffic: LoadResult,
    /// Each member's name, its memory before the attack, and its peak.
    memory_mib: Vec<(String, usize, usize)>,
}

impl AttackImpact {
    fn print(&self) {
        let p50 = self.normal_traffic.percentile_ms(0.5);
        let p99 = self.normal_traffic.percentile_ms(0.99);
        let memory: Vec<String> =
            self.memory_mib.iter().map(|(name, before, peak)| format!("{name} {before} -> {peak}")).collect();
        println!(
            "{:<32} p50 {p50:>6.1} ms, p99 {p99:>6.1} ms of {:>5}; MiB: {}",
            self.attack_name,
            self.normal_traffic.latencies.len(),
            memory.join(", "),
        );
    }
}

/// Runs an attack, and asserts that other clients are served and that every member keeps running within its memory
/// bound.
fn assert_survives(
    cluster: &mut TestCluster,
    attack_name: &'static str,
    attack: impl FnOnce() -> Vec<TcpStream> + Send,
) {
    let clients = [cluster.client(0), cluster.client(1)];
    let mut memory_mib = Vec::new();
    for member in cluster.members() {
        reset_peak_memory(member);
        memory_mib.push((member.name.clone(), peak_mib(member), 0));
    }
    let is_attack_running = AtomicBool::new(true);
    let normal_traffic = std::thread::scope(|scope| {
        let attacker = scope.spawn(|| {
            // The other clients must stop even if the attack panics, or the test would hang instead of failing.
            let sockets = std::panic::catch_unwind(std::panic::AssertUnwindSafe(attack));
            is_attack_running.store(false, Ordering::Relaxed);
            sockets
        });
        let result = send_normal_traffic(&clients, &is_attack_running);
        // The attacker's connections stay open until here.
        drop(attacker.join().flatten().unwrap());
        result
    });
    for (member, (name, _, peak)) in cluster.members().zip(&mut memory_mib) {
        assert!(member.take_exit_status().unwrap().is_none(), "{attack_name}: {name} ended\n{}", member.log_tail(20));
        *peak = peak_mib(member);
    }
    let impact = AttackImpact { attack_name, normal_traffic, memory_mib };
    impact.print();
    let failures = &impact.normal_traffic.failures;
    assert!(
        failures.is_empty(),
        "{attack_name}: {} requests failed, such as {:?}\n{}",
        failures.len(),
        failures.first(),
        cluster.log_tails(10)
    );
    for (name, before, peak) in &impact.memory_mib {
        assert!(*peak <= before + MAX_GROWTH_MIB, "{attack_name}: {name} went from {before} to {peak} MiB");
    }
}

#[test]
fn abusive_clients_crash_no_process_and_do_not_disturb_other_clients() {
    let dir = tempfile::tempdir().unwrap();
    let node_settings = format!("gateway.memory_bytes_max = {}\nverify_interval_s = 0", MEMORY_MIB << 20);
    let options = TestClusterOptions {
        coordinators: 1,
        node_settings,
        // `make test-long` turns huge pages off, but the bound on memory must hold with them.
        node_environment: vec![("_RJEM_MALLOC_CONF".to_owned(), "thp:always".to_owned())],
        binary: Some(write_limited_wrapper(&dir)),
        ..TestClusterOptions::default()
    };
    let mut cluster = TestCluster::start(&options).unwrap();
    put_large_items(&cluster.client(0));
    put_small_items(&cluster.client(0));
    let node_pid = cluster.nodes[0].pid().unwrap().to_string();
    eventually("the node allows huge pages", || allows_huge_pages(&node_pid) || !allows_huge_pages("self"));
    send_normal_traffic(&[cluster.client(0), cluster.client(1)], &AtomicBool::new(false)); // connections and caches are warm
    let addr = |file: &str, key: &str| {
        let config = std::fs::read_to_string(cluster.dir().join(file)).unwrap();
        config.lines().find(|line| line.starts_with(key)).unwrap().split('"').nth(1).unwrap().to_owned()
    };
    let query = cluster.nodes[0].query_addr.clone();
    let internal = addr("node-1.toml", "internal_listen");
    let coordinator = addr("coordinator-1.toml", "listen");
    assert_survives(&mut cluster, "5,200 at a node's query port", || open_idle_connections(&query));
    assert_survives(&mut cluster, "5,200 at a node's internal port", || open_idle_connections(&internal));
    assert_survives(&mut cluster, "5,200 at a coordinator", || open_idle_connections(&coordinator));
    assert_survives(&mut cluster, "400 unfinished bodies", || send_unfinished_bodies(&query));
    assert_survives(&mut cluster, "20 unread responses of 30 MB", || leave_responses_unread(&query));
    assert_survives(&mut cluster, "20 of them read at 1 KB/s", || read_responses_slowly(&query));
}
