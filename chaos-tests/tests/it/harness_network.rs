//! Tests the test cluster's own network faults. Partitions, packet loss and delays must behave as requested, and must
//! leave nothing behind on the machine.

use docent_chaos::test_cluster::backend::LocalBackend;
use docent_chaos::test_cluster::host_tools::run;
use docent_chaos::test_cluster::namespace::NetworkNamespace;
use docent_chaos::test_cluster::network::{self, BridgeNetwork};
use docent_chaos::test_cluster::network_rules::{NetworkRules, PacketDelay};
use docent_chaos::test_cluster::{self, HostCapabilities, TestClusterOptions, cgroup, disk};
use docent_checker::history::{Observation, ObservationKind};
use docent_checker::{Fault, FaultBackend, GroupName, InjectionResult, MemberName};
use serde_json::json;
use std::io::{BufRead, BufReader, Read};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns true, and prints the reason, if this machine lacks the capability that a test needs.
fn is_skipped(capability: &Result<(), String>) -> bool {
    if let Err(reason) = capability {
        println!("SKIPPED: {reason}");
    }
    capability.is_err()
}

/// A script that prints each UDP packet's number and latency in microseconds. It exits once its stdin is closed and no
/// packet has arrived for a while.
const LISTEN: &str = "
import select, socket, sys, time
s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
s.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 22)
s.bind(('', 9000))
print('ready', flush=True)
is_over = False
while True:
    ready = select.select([s] if is_over else [s, sys.stdin], [], [], 0.3 if is_over else None)[0]
    if s in ready:
        number, sent = s.recv(2000).split()[:2]
        print(int(number), int((time.monotonic() - float(sent)) * 1e6))
    elif is_over:
        break
    else:
        is_over = True
";
const SEND: &str = "
import socket, sys, time
s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
for number in range(int(sys.argv[2])):
    try: s.sendto(b'%d %f ' % (number, time.monotonic()) + b'x' * 900, (sys.argv[1], 9000))
    except PermissionError: pass # what a bounded sender is told of a packet that is dropped
    if number % 50 == 49: time.sleep(0.002)
";
/// A script that accepts a connection and prints how it ended.
const ACCEPT: &str = "
import socket
s = socket.socket()
s.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
s.bind(('', 9001)); s.listen()
print('ready', flush=True)
c, _ = s.accept()
try: print('end' if c.recv(1) == b'' else 'data')
except ConnectionError: print('reset')
";
const CONNECT: &str = "
import socket, sys
s = socket.create_connection((sys.argv[1], 9001))
print('ready', flush=True)
try: print('end' if s.recv(1) == b'' else 'data')
except ConnectionError: print('reset')
";

/// Starts a Python script in a network namespace, and waits until it prints `ready`.
fn start_script(
    namespace: &NetworkNamespace,
    script: &str,
    argument: &str,
) -> (std::process::Child, BufReader<std::process::ChildStdout>) {
    let mut child = Command::new("nsenter")
        .arg(format!("--net={}", namespace.path().display()))
        .args(["python3", "-c", script, argument])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut output = BufReader::new(child.stdout.take().unwrap());
    let mut line = String::new();
    output.read_line(&mut line).unwrap();
    assert_eq!(line, "ready\n", "{script}");
    (child, output)
}

fn finish_script(started: (std::process::Child, BufReader<std::process::ChildStdout>)) -> String {
    let (mut child, mut output) = started;
    drop(child.stdin.take());
    let mut text = String::new();
    output.read_to_string(&mut text).unwrap();
    assert!(child.wait().unwrap().success());
    text
}

/// Sends `count` packets and returns the sequence number and latency, in microseconds, of each that arrives.
fn send_packets(from: &NetworkNamespace, to: &NetworkNamespace, count: usize) -> Vec<(usize, u64)> {
    let listener = start_script(to, LISTEN, "");
    from.run(&["python3", "-c", SEND, &to.address.to_string(), &count.to_string()], "").unwrap();
    let pair = |line: &str| {
        let (number, latency_us) = line.split_once(' ').unwrap();
        (number.parse().unwrap(), latency_us.parse().unwrap())
    };
    finish_script(listener).lines().map(pair).collect()
}

fn network(count: usize) -> (tempfile::TempDir, BridgeNetwork, Vec<NetworkNamespace>) {
    let dir = tempfile::tempdir().unwrap();
    let mut network = BridgeNetwork::build(dir.path()).unwrap();
    for _ in 0..count {
        network.add_namespace().unwrap();
    }
    let namespaces = network.namespaces().to_vec();
    (dir, network, namespaces)
}

#[test]
fn a_partition_blocks_only_the_given_directions_until_its_rule_is_removed() {
    let capabilities = HostCapabilities::detect();
    if is_skipped(&capabilities.network) {
        return;
    }
    let _machine_lock = test_cluster::lock_machine().unwrap();
    let (_dir, mut network, namespaces) = network(3);
    let [a, b, c] = &namespaces[..] else { panic!("expected three namespaces") };
    let count = |from: &NetworkNamespace, to: &NetworkNamespace| send_packets(from, to, 20).len();
    assert_eq!((count(a, b), count(b, a)), (20, 20));
    network
        .set_rules(NetworkRules { partitioned: [(a.address, b.address)].into(), ..NetworkRules::default() })
        .unwrap();
    assert_eq!((count(a, b), count(b, a), count(a, c), count(c, b)), (0, 20, 20, 20));
    assert_eq!(network.dropped_packets().unwrap(), 20);
    let both = [(a.address, b.address), (b.address, a.address)].into();
    network.set_rules(NetworkRules { partitioned: both, ..NetworkRules::default() }).unwrap();
    assert_eq!((count(a, b), count(b, a)), (0, 0));
    network.set_rules(NetworkRules::default()).unwrap();
    assert_eq!((count(a, b), count(b, a)), (20, 20));
    assert_eq!(network.dropped_packets().unwrap(), 60, "packets dropped by removed rules must still be counted");
}

#[test]
fn packet_loss_and_rate_limits_match_their_settings() {
    if is_skipped(&HostCapabilities::detect().network) {
        return;
    }
    let _machine_lock = test_cluster::lock_machine().unwrap();
    let (_dir, mut network, namespaces) = network(2);
    let [a, b] = &namespaces[..] else { panic!("expected two namespaces") };
    network
        .set_rules(NetworkRules { loss_percent: [((a.address, b.address), 30)].into(), ..NetworkRules::default() })
        .unwrap();
    let lost = 3_000 - send_packets(a, b, 3_000).len();
    // The allowed range is six standard deviations of a binomial distribution: 6 * sqrt(3000 * 0.3 * 0.7) = 151.
    assert!((749..=1_051).contains(&lost), "{lost} of 3000 packets were lost, but the loss rate is 30 %");
    network.set_rules(NetworkRules { rate_limits: [(a.address, 50)].into(), ..NetworkRules::default() }).unwrap();
    let arrived = send_packets(a, b, 3_000).len();
    assert!((5..1_500).contains(&arrived), "{arrived} of 3000 kB arrived, which does not match the limit of 50 kB/s");
    assert_eq!(send_packets(b, a, 100).len(), 100, "the other direction should have no rate limit");
}

#[test]
fn delayed_packets_are_reordered_and_duplicated_only_on_request() {
    if is_skipped(&HostCapabilities::detect().packet_delay) {
        return;
    }
    let _machine_lock = test_cluster::lock_machine().unwrap();
    let (_dir, mut network, namespaces) = network(2);
    let [a, b] = &namespaces[..] else { panic!("expected two namespaces") };
    let mut set_delay = |delay: PacketDelay| {
        network
            .set_rules(NetworkRules { delays: [((a.address, b.address), delay)].into(), ..NetworkRules::default() })
            .unwrap()
    };
    set_delay(PacketDelay { delay_ms: 40, jitter_ms: 10, ..PacketDelay::default() });
    let late = send_packets(a, b, 300);
    assert_eq!(late.len(), 300);
    assert!(late.iter().all(|(_, us)| *us >= 30_000), "{late:?}");
    assert!(late.is_sorted_by_key(|(number, _)| *number), "jitter alone should not reorder packets");
    assert!(send_packets(b, a, 20).len() == 20);
    set_delay(PacketDelay { delay_ms: 40, reorder_percent: 25, duplicate_percent: 25, ..PacketDelay::default() });
    let mixed = send_packets(a, b, 400);
    // The allowed range is six standard deviations: 6 * sqrt(400 * 0.25 * 0.75) = 52.
    assert!(
        (448..=552).contains(&mixed.len()),
        "{} packets arrived, but a quarter of 400 should be duplicated",
        mixed.len()
    );
    let early = mixed.iter().filter(|(_, us)| *us < 40_000).count();
    assert!(
        early > 0 && !mixed.is_sorted_by_key(|(number, _)| *number),
        "some packets should overtake others, but {early} arrived early"
    );
    network.set_rules(NetworkRules::default()).unwrap();
    let (repeated, reordered) = network.duplicated_and_reordered();
    assert_eq!(repeated as usize, mixed.len() - 400);
    assert!(reordered > 0);
    assert_eq!(send_packets(a, b, 50).len(), 50, "packets must arrive without the proxy again");
}

#[test]
fn a_reset_ends_a_connection_at_both_of_its_ends() {
    if is_skipped(&HostCapabilities::detect().network) {
        return;
    }
    let _machine_lock = test_cluster::lock_machine().unwrap();
    let (_dir, network, namespaces) = network(2);
    let [a, b] = &namespaces[..] else { panic!("expected two namespaces") };
    let server = start_script(b, ACCEPT, "");
    let client = start_script(a, CONNECT, &b.address.to_string());
    network.reset_connections(a).unwrap();
    assert_eq!((finish_script(client).trim(), finish_script(server).trim()), ("reset", "reset"));
}

#[test]
fn a_new_network_removes_the_leftovers_of_killed_tests_but_not_live_networks() {
    if is_skipped(&HostCapabilities::detect().network) {
        return;
    }
    let _machine_lock = test_cluster::lock_machine().unwrap();
    let mut exited_process = Command::new("true").spawn().unwrap();
    exited_process.wait().unwrap();
    let dead_pid = exited_process.id();
    let namespace = format!("dl{}an0", exited_process.id());
    run("ip", &["netns", "add", &namespace]).unwrap();
    run("ip", &["link", "add", &format!("dl{dead_pid}a"), "type", "bridge"]).unwrap();
    let net = format!("--net=/run/netns/{namespace}");
    let mut member = Command::new("nsenter").args([&net, "sleep", "1000"]).spawn().unwrap();
    let (_dir, live_network, _) = network(1);
    assert_eq!(network::leftovers_for_pid(dead_pid).unwrap(), Vec::<String>::new());
    assert!(!member.wait().unwrap().success(), "a process left by a killed test cluster must be stopped");
    assert_eq!(
        network::leftovers_for_pid(std::process::id()).unwrap().len(),
        3,
        "expected three leftovers: a namespace, its veth link and a bridge"
    );
    drop(live_network);
    assert_eq!(network::leftovers_for_pid(std::process::id()).unwrap(), Vec::<String>::new());
}

fn poll_until<T>(what: &str, backend: &mut LocalBackend, mut poll: impl FnMut(&mut LocalBackend) -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(found) = poll(backend) {
            return found;
        }
        assert!(start.elapsed() < WAIT_TIMEOUT, "timed out waiting for {what}\n{}", backend.cluster().log_tails(15));
        std::thread::sleep(Duration::from_millis(100)); // between polls of other processes
    }
}

fn leader(backend: &mut LocalBackend, group: GroupName) -> Option<MemberName> {
    backend.cluster_roles().members.iter().find(|actor| actor.leads.contains(&group)).map(|actor| actor.member)
}

/// Parses and injects a fault, and returns the affected members.
fn inject(backend: &mut LocalBackend, fault: &str) -> Vec<MemberName> {
    match backend.inject(&fault.parse::<Fault>().unwrap(), 7) {
        InjectionResult::Injected { members, .. } => members.into_iter().collect(),
        other => panic!("{fault}: {other}"),
    }
}

#[test]
fn a_partitioned_leader_acknowledges_nothing_is_replaced_and_rejoins_after_healing() {
    if is_skipped(&HostCapabilities::detect().network) {
        return;
    }
    let mut backend = LocalBackend::start(&TestClusterOptions::default()).unwrap();
    println!("{}", backend.capabilities());
    let group = GroupName::Users(0);
    let old = poll_until("a leader", &mut backend, |backend| leader(backend, group));
    inject(&mut backend, "partition leader-of:users/0 from rest");
    let new = poll_until("another leader", &mut backend, |backend| leader(backend, group).filter(|now| *now != old));
    // Clients can still reach the old leader, but it has no quorum, so it must not acknowledge any write.
    let client = backend.cluster().client(old.number as usize - 1);
    let event = |user: usize| json!({ "event_id": format!("cut-{user}"), "user_id": format!("u{user}"), "item_id": "i1", "type": "like" });
    let events: Vec<_> = (0..40).map(event).collect();
    let (status, body) = client.post("/v1/events", &json!({ "events": events })).unwrap();
    let results = body["results"].as_array().cloned().unwrap_or_default();
    assert!(status != 200 || results.iter().all(|result| result["outcome"] != "accepted"), "{status} {body}");
    let seen = backend.observe();
    assert!(
        seen.iter().any(
            |one| matches!(one, Observation::Counter { counter: ObservationKind::MessagesLost, count } if *count > 0)
        ),
        "{seen:?}"
    );
    inject(&mut backend, "heal all network");
    backend.cluster_mut().wait_ready(WAIT_TIMEOUT).unwrap();
    poll_until("the return of the old leader", &mut backend, |backend| {
        let gauges = backend.cluster_roles();
        let is_back = gauges.members.iter().any(|actor| actor.member == old && actor.holds.contains(&group));
        (is_back && leader(backend, group).is_some()).then_some(())
    });
    backend.cluster().run_cli(&["verify"]).unwrap();
    println!("{old} was cut off, {new} led after it");
    inject(&mut backend, "cpu node-1 50%");
    drop(backend);
    let pid = std::process::id();
    assert_eq!(network::leftovers_for_pid(pid).unwrap(), Vec::<String>::new());
    assert!(cgroup::leftovers_for_pid(pid).is_empty() && disk::leftovers_for_pid(pid).is_empty());
}
