//! Tests that `docent up` starts a local cluster, opens it only to local callers, and leaves no processes behind.

use docent_chaos::client::NodeClient;
use docent_chaos::test_cluster::{docent_binary, lock_machine};
use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

fn start(dir: &std::path::Path, base: u16, flags: &[&str]) -> Child {
    let mut command = Command::new(docent_binary().unwrap());
    command
        .args(["up", "--nodes", "1", "--coordinators", "1", "--base-port", &base.to_string(), "--data-dir"])
        .arg(dir)
        .args(flags);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// Returns the process ids of the cluster in `dir`, identified by the settings file on their command line.
fn member_pids(dir: &std::path::Path) -> Vec<i32> {
    let dir = dir.display().to_string();
    let member_pid = |entry: std::fs::DirEntry| {
        let pid: i32 = entry.file_name().to_str()?.parse().ok()?;
        let line = std::fs::read_to_string(entry.path().join("cmdline")).ok()?;
        (line.contains(&dir) && line.contains("--config")).then_some(pid)
    };
    std::fs::read_dir("/proc").unwrap().flatten().filter_map(member_pid).collect()
}

fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < Duration::from_secs(60), "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(20)); // between looks at other processes
    }
}

#[test]
fn killing_up_leaves_no_orphans_and_a_dead_member_is_reported() {
    let _machine_lock = lock_machine().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let base = 18_500;
    let client = NodeClient::new(&format!("127.0.0.1:{}", base + 1));

    let mut up = start(&data, base, &[]);
    wait_until("the cluster is ready", || client.is_ready());
    assert_eq!(member_pids(&data).len(), 2);
    up.kill().unwrap();
    up.wait().unwrap();
    wait_until("all members have exited", || member_pids(&data).is_empty());

    // The same directory can be started again, but a second `docent up` with a different node count is rejected.
    let mut up = start(&data, base, &[]);
    wait_until("the cluster is ready again", || client.is_ready());
    let mut other = Command::new(docent_binary().unwrap());
    let refused = other.args(["up", "--nodes", "3", "--data-dir"]).arg(&data).output().unwrap();
    assert!(!refused.status.success());

    let node = member_pids(&data).into_iter().find(|pid| {
        std::fs::read_to_string(format!("/proc/{pid}/cmdline"))
            .is_ok_and(|line| line.split('\0').any(|word| word == "node"))
    });
    let node = nix::unistd::Pid::from_raw(node.unwrap());
    let has_reported_ready = AtomicBool::new(false);
    let has_reported_exit = AtomicBool::new(false);
    let streams: [Box<dyn Read + Send>; 2] = [Box::new(up.stdout.take().unwrap()), Box::new(up.stderr.take().unwrap())];
    std::thread::scope(|scope| {
        for stream in streams {
            scope.spawn(|| {
                for line in BufReader::new(stream).lines().map_while(Result::ok) {
                    has_reported_ready.fetch_or(line.contains("ready: gRPC and HTTP"), Ordering::Relaxed);
                    has_reported_exit.fetch_or(line.contains("still run"), Ordering::Relaxed);
                }
            });
        }
        // A node responds before `up` has seen all members ready. A kill before that would count as a failed start.
        wait_until("`docent up` reports readiness", || has_reported_ready.load(Ordering::Relaxed));
        nix::sys::signal::kill(node, nix::sys::signal::Signal::SIGKILL).unwrap();
        wait_until("`docent up` reports the dead member", || has_reported_exit.load(Ordering::Relaxed));
        assert_eq!(member_pids(&data).len(), 1, "the other member must keep running");
        let pid = nix::unistd::Pid::from_raw(i32::try_from(up.id()).unwrap());
        nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM).unwrap();
        assert!(!up.wait().unwrap().success(), "a run that lost a member must not end with success");
    });
    wait_until("all members have exited", || member_pids(&data).is_empty());
}

/// Sends a request without a key with curl, and returns the status, or "000" if there is no response.
fn status_without_key(url: &str, curl_flags: &[&str]) -> String {
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--output", "/dev/null", "--write-out", "%{http_code}", url]).args(curl_flags);
    String::from_utf8(curl.output().unwrap().stdout).unwrap()
}

#[test]
fn only_local_callers_of_an_open_cluster_need_no_key() {
    let _machine_lock = lock_machine().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let base = 18_500;
    let plain_url = "http://127.0.0.1:18501/v1/users";
    let tls_url = "https://127.0.0.1:18501/v1/users";
    let stop = |mut process: Child| {
        process.kill().unwrap();
        process.wait().unwrap();
        wait_until("all members have exited", || member_pids(&data).is_empty());
    };

    let up = start(&data, base, &[]);
    wait_until("a local caller is served", || status_without_key(plain_url, &[]) == "200");
    let forwarded_status = status_without_key(plain_url, &["--header", "X-Forwarded-For: 203.0.113.7"]);
    stop(up);
    assert_eq!(forwarded_status, "401");

    let ca_file = data.join("ca.pem");
    let trust = ["--cacert", ca_file.to_str().unwrap()];
    let up = start(&data, base, &["--secure"]);
    wait_until("the secure cluster refuses a caller", || status_without_key(tls_url, &trust) == "401");
    stop(up);

    let mut command = Command::new(docent_binary().unwrap());
    command.args(["node", "--config"]).arg(data.join("node-1/config.toml")).stderr(Stdio::null());
    let node = command.spawn().unwrap();
    wait_until("the node responds", || status_without_key(plain_url, &[]) != "000");
    let status = status_without_key(tls_url, &trust);
    stop(node);
    assert_eq!(status, "401", "a node that is started from its own settings file must require TLS and keys");
}
