//! Tests hostile, slow and vanished clients: no process may exit, memory must stay bounded, and other clients must be
//! served.
//!
//! To print the other clients' latencies and each member's peak memory during every attack, run:
//! `cargo test --release --locked -p docent-chaos --test cluster clients:: -- --nocapture --test-threads 1`

use docent_chaos::client::NodeClient;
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
const DESCRIPTORS: usize = 1_024;
/// The nodes' `gateway.memory_bytes_max` in MiB, which equals the default.
const MEMORY_MIB: usize = 256;
/// The maximum memory growth of a member: the budget, plus a margin for a thousand connections and other clients'
/// requests.
const GROWTH_MIB: usize = 2 * MEMORY_MIB + 96;
const IDLE: usize = 5_000;
const STALLED: usize = 200;
const BODIES: usize = 400;
const ANSWERS: usize = 20;
/// The number of items. Each has so much text that a response with all of them is 30 MB.
const ITEMS: usize = 300;
const PATIENCE: Duration = Duration::from_secs(60);
/// The minimum time for which well-behaved clients are measured during an attack.
const WATCHED: Duration = Duration::from_secs(2);
/// Bytes per second that a slow client reads or sends.
const SLOW_BYTES: usize = 1_000;

/// Writes a wrapper script that starts `docent` with the file descriptor limit, and returns its path.
fn limited(dir: &tempfile::TempDir) -> PathBuf {
    let path = dir.path().join("docent");
    let script = format!("#!/bin/sh\nulimit -n {DESCRIPTORS}\nexec {:?} \"$@\"\n", docent_binary().unwrap());
    std::fs::write(&path, script).unwrap();
    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o700)).unwrap();
    path
}

fn fill(client: &NodeClient) {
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

/// Sends normal queries and events through two nodes, for at least the minimum time and for as long as the flag is set.
fn others(clients: &[NodeClient], goes_on: &AtomicBool) -> LoadResult {
    let started = Instant::now();
    let send = |number: usize| {
        let client = &clients[number % 2];
        let user = format!("u{}", number % 50);
        match number % 4 {
            0 | 1 => client.recommend(&user, 1).map(drop),
            _ => client.ingest(&[json!({ "user_id": user, "item_id": format!("i{}", number % ITEMS) })]).map(drop),
        }
    };
    let is_wanted = |_| started.elapsed() < WATCHED || goes_on.load(Ordering::Relaxed);
    load::open_loop_while(15.0, 100, is_wanted, send).unwrap()
}

/// Returns a member's peak resident memory since the peak was last reset, in MiB.
fn peak_mib(member: &MemberProcess) -> usize {
    let status = std::fs::read_to_string(format!("/proc/{}/status", member.pid().unwrap())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<usize>().unwrap() >> 10
}

/// Resets a member's peak memory. See `clear_refs` in proc(5).
fn forget_peak(member: &MemberProcess) {
    std::fs::write(format!("/proc/{}/clear_refs", member.pid().unwrap()), "5").unwrap();
}

fn connect(addr: &str) -> TcpStream {
    let start = Instant::now();
    loop {
        match TcpStream::connect(addr) {
            Ok(socket) => return socket,
            Err(error) => assert!(start.elapsed() < PATIENCE, "{addr} takes no connection: {error}"),
        }
    }
}

/// Opens many connections that send nothing, and some that stop in the middle of a request's first bytes.
fn crowd(addr: &str) -> Vec<TcpStream> {
    let started: [&[u8]; 4] = [b"GE", b"GET /v1/popular HTTP/1.1\r\nhost: 127", b"PRI * HTTP/2.0\r\n", b"docent bu"];
    let connect_one = |number: usize| {
        let mut socket = connect(addr);
        if number < STALLED {
            // The server may already have evicted this connection.
            let _closed = socket.write_all(started[number % started.len()]);
        }
        socket
    };
    (0..IDLE + STALLED).map(connect_one).collect()
}

/// Starts requests whose bodies stop shortly before their declared length.
fn unfinished(addr: &str) -> Vec<TcpStream> {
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
    (0..BODIES).map(send).collect()
}

/// Requests large responses and does not read them.
fn unread(addr: &str) -> Vec<TcpStream> {
    let ask = |_| {
        let mut socket = connect(addr);
        let request = format!("GET /v1/popular?n={ITEMS}&deadline_ms=20000 HTTP/1.1\r\nhost: localhost\r\n\r\n");
        socket.write_all(request.as_bytes()).unwrap();
        // Wait until the response has started or the request was rejected.
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        let _cut = socket.read(&mut [0]);
        socket
    };
    (0..ANSWERS).map(ask).collect()
}

/// Requests large responses, and reads them too slowly to ever finish.
fn hardly_read(addr: &str) -> Vec<TcpStream> {
    let mut sockets = unread(addr);
    let started = Instant::now();
    while started.elapsed() < WATCHED {
        sockets.iter_mut().for_each(|socket| drop(socket.read(&mut [0; SLOW_BYTES])));
        std::thread::sleep(Duration::from_secs(1)); // what makes them slow
    }
    sockets
}

/// The effect of an attack on other clients and on memory.
struct ExtraLoadImpact {
    what: &'static str,
    beside: LoadResult,
    /// Each member's name, its memory before the attack, and its peak.
    memory_mib: Vec<(String, usize, usize)>,
}

impl ExtraLoadImpact {
    fn print(&self) {
        let p50 = self.beside.percentile_ms(0.5);
        let p99 = self.beside.percentile_ms(0.99);
        let memory: Vec<String> =
            self.memory_mib.iter().map(|(name, before, peak)| format!("{name} {before} -> {peak}")).collect();
        println!(
            "{:<32} p50 {p50:>6.1} ms, p99 {p99:>6.1} ms of {:>5}; MiB: {}",
            self.what,
            self.beside.latencies.len(),
            memory.join(", "),
        );
    }
}

/// Runs an attack, and asserts that other clients are served and that every member keeps running within its memory
/// bound.
fn beside(cluster: &mut TestCluster, what: &'static str, gather: impl FnOnce() -> Vec<TcpStream> + Send) {
    let clients = [cluster.client(0), cluster.client(1)];
    let mut memory_mib = Vec::new();
    for member in cluster.members() {
        forget_peak(member);
        memory_mib.push((member.name.clone(), peak_mib(member), 0));
    }
    let comes = AtomicBool::new(true);
    let beside = std::thread::scope(|scope| {
        let there = scope.spawn(|| {
            // The other clients must stop even if the attack panics, or the test would hang instead of failing.
            let there = std::panic::catch_unwind(std::panic::AssertUnwindSafe(gather));
            comes.store(false, Ordering::Relaxed);
            there
        });
        let while_it_comes = others(&clients, &comes);
        let there = there.join().flatten().unwrap();
        drop(there);
        while_it_comes
    });
    for (member, (name, _, peak)) in cluster.members().zip(&mut memory_mib) {
        assert!(member.take_exit_status().unwrap().is_none(), "{what}: {name} ended\n{}", member.log_tail(20));
        *peak = peak_mib(member);
    }
    let figures = ExtraLoadImpact { what, beside, memory_mib };
    figures.print();
    let failures = &figures.beside.failures;
    assert!(
        failures.is_empty(),
        "{what}: {} failed, as {:?}\n{}",
        failures.len(),
        failures.first(),
        cluster.log_tails(10)
    );
    for (name, before, peak) in &figures.memory_mib {
        assert!(*peak <= before + GROWTH_MIB, "{what}: {name} went from {before} to {peak} MiB");
    }
}

#[test]
fn a_crowd_of_bad_clients_ends_no_process_and_takes_nothing_from_others() {
    let dir = tempfile::tempdir().unwrap();
    let node_settings = format!("gateway.memory_bytes_max = {}\nverify_interval_s = 0", MEMORY_MIB << 20);
    let options = TestClusterOptions {
        coordinators: 1,
        node_settings,
        binary: Some(limited(&dir)),
        ..TestClusterOptions::default()
    };
    let mut lab = TestCluster::start(&options).unwrap();
    fill(&lab.client(0));
    others(&[lab.client(0), lab.client(1)], &AtomicBool::new(false)); // connections and caches are warm
    let addr = |file: &str, key: &str| {
        let config = std::fs::read_to_string(lab.dir().join(file)).unwrap();
        config.lines().find(|line| line.starts_with(key)).unwrap().split('"').nth(1).unwrap().to_owned()
    };
    let query = lab.nodes[0].query_addr.clone();
    let internal = addr("node-1.toml", "internal_listen");
    let coordinator = addr("coordinator-1.toml", "listen");
    beside(&mut lab, "5,200 at a node's query port", || crowd(&query));
    beside(&mut lab, "5,200 at a node's internal port", || crowd(&internal));
    beside(&mut lab, "5,200 at a coordinator", || crowd(&coordinator));
    beside(&mut lab, "400 unfinished bodies", || unfinished(&query));
    beside(&mut lab, "20 unread answers of 30 MB", || unread(&query));
    beside(&mut lab, "20 of them read at 1 KB/s", || hardly_read(&query));
}
