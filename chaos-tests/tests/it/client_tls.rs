//! Tests TLS on the query port: stock clients, the hints for a misconfigured client, given certificates and their
//! reloading, profiles, and `docent up --secure`.

use crate::support::{eventually, must};
use docent_chaos::client::NodeClient;
use docent_chaos::credentials;
use docent_chaos::docs;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions, docent_binary};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use serde_json::json;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

fn start_secure_node(node_settings: &str) -> TestCluster {
    let options = TestClusterOptions {
        nodes: 1,
        coordinators: 1,
        replication: 1,
        user_shards: 1,
        item_shards: 1,
        is_secure: true,
        node_settings: node_settings.to_owned(),
        ..TestClusterOptions::default()
    };
    TestCluster::start(&options).unwrap()
}

/// Prepares a shell in the cluster's directory that has its own profiles, and none of the cluster's credentials.
/// `$NODE` is the node's address.
fn shell(cluster: &TestCluster, script: &str) -> Command {
    let bin = docent_binary().unwrap();
    let path = format!("{}:{}", bin.parent().unwrap().display(), std::env::var("PATH").unwrap());
    let mut command = Command::new("bash");
    credentials::isolate_cli(&mut command).env("XDG_CONFIG_HOME", cluster.dir().join("config"));
    command.env("PATH", path).env("NODE", &cluster.nodes[0].query_addr);
    command.env_remove("http_proxy").env_remove("https_proxy").env_remove("HTTPS_PROXY");
    command.current_dir(cluster.dir()).args(["-euo", "pipefail", "-c", script]);
    command
}

/// Runs a command, and checks its exit code and that it prints `expected`. Returns all that it printed.
#[track_caller]
fn assert_prints(mut command: Command, exit_code: i32, expected: &str) -> String {
    let output = command.output().unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.code() == Some(exit_code) && printed.contains(expected), "{}:\n{printed}", output.status);
    printed
}

#[test]
fn stock_curl_and_grpcio_connect_with_tls_and_a_key_as_the_guide_shows() {
    let packages = docs::workspace_root().join("target/grpcio");
    assert!(Command::new(docs::workspace_root().join(".ci/grpcio")).arg(&packages).status().unwrap().success());
    let cluster = start_secure_node("");
    let addr = &cluster.nodes[0].query_addr;
    let events: Vec<_> = (0..30).map(|user| json!({ "user_id": format!("fan-{user}"), "item_id": "dune" })).collect();
    cluster.client(0).ingest(&events).unwrap();
    eventually("the item is popular", || must(cluster.client(0).get("/v1/popular")).to_string().contains("dune"));
    let key = cluster.run_cli(&["keys", "create", "--role", "query"]).unwrap();
    std::fs::write(cluster.dir().join("shop.key"), key).unwrap();
    let block = |page, name| docs::code_block(page, name).unwrap().replace("10.0.0.11:7501", addr);

    for flags in ["--http2 --tlsv1.3", "--http1.1 --tls-max 1.2", "--no-alpn"] {
        let script = format!("curl() {{ command curl {flags} \"$@\"; }}\n{}", block("docs/clients.md", "curl-tls"));
        assert_prints(shell(&cluster, &script), 0, "\"id\":\"dune\"");
    }
    let version = "curl -s --cacert ca.pem -w 'version %{http_version}, %{http_code}' https://$NODE/v1/popular";
    assert_prints(shell(&cluster, version), 0, "version 2, 401");

    std::fs::write(cluster.dir().join("example.py"), block("clients/README.md", "python-tls")).unwrap();
    let mut python = shell(&cluster, &(block("clients/README.md", "python-stubs") + "python3 example.py"));
    python.env("DOCENT", docs::workspace_root()).env("DOCENT_NODES", addr).env("PYTHONPATH", packages);
    assert_prints(python, 0, "['dune']");
}

#[test]
fn a_client_with_the_wrong_scheme_or_without_the_ca_is_told_what_to_do() {
    let mut cluster = start_secure_node("");
    assert_prints(shell(&cluster, "curl -s -w ' %{http_code}' http://$NODE/healthz"), 0, "use https://\"");
    assert_prints(shell(&cluster, "docent status --wait --node $NODE"), 3, "this port requires TLS");
    let printed = assert_prints(shell(&cluster, "docent status --wait --node https://$NODE"), 3, "trusted CA");
    assert!(printed.contains("--ca-file"), "{printed}");
    assert_prints(shell(&cluster, "docent status --node $NODE --ca-file secret"), 2, "not a list of CA certificates");
    assert_prints(shell(&cluster, "docent status --node $NODE --ca-file ca.pem"), 1, "--key-file");
    assert_eq!(cluster.client(0).metric(r#"docent_query_tls_failures_total{reason="plaintext"}"#).unwrap(), 2.0);

    // The same port without TLS and keys.
    cluster.nodes[0].kill().unwrap();
    cluster.nodes[0].arguments = vec!["--set", "gateway.require_keys=false"];
    cluster.nodes[0].start().unwrap();
    assert_prints(shell(&cluster, "docent status --wait --node $NODE"), 0, "(ready)");
    assert_prints(shell(&cluster, "docent status --node https://$NODE"), 3, "does not speak TLS");
}

#[test]
fn unfinished_handshakes_neither_keep_clients_out_nor_stay_open() {
    let cluster = start_secure_node("[gateway]\nconnections_max = 8\nfirst_request_timeout_ms = 3000");
    let addr = &cluster.nodes[0].query_addr;
    let mut stalled = Vec::new();
    for _ in 0..24 {
        let mut socket = TcpStream::connect(addr).unwrap();
        socket.write_all(&[22, 3, 1]).unwrap(); // the start of a handshake record
        stalled.push(socket);
    }
    must(NodeClient::new(addr).get("/v1/popular"));
    for mut socket in stalled {
        socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        if let Err(error) = socket.read_to_end(&mut Vec::new()) {
            assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset, "the node should close the connection");
        }
    }
}

/// Writes a new CA to `dir/ca.pem`, and a certificate from it for 127.0.0.1 to `tls.crt` and `tls.key`.
fn write_certificate(dir: &Path, expiry_year: i32) {
    let ca_key = KeyPair::generate().unwrap();
    let mut ca = CertificateParams::default();
    ca.distinguished_name.push(DnType::CommonName, "Test CA");
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().unwrap();
    let mut server = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    server.not_after = rcgen::date_time_ymd(expiry_year, 1, 1);
    let certificate = server.signed_by(&key, &Issuer::from_params(&ca, &ca_key)).unwrap();
    std::fs::create_dir_all(dir).unwrap();
    std::fs::write(dir.join("ca.pem"), ca.self_signed(&ca_key).unwrap().pem()).unwrap();
    std::fs::write(dir.join("tls.crt"), certificate.pem()).unwrap();
    std::fs::write(dir.join("tls.key"), key.serialize_pem()).unwrap();
}

/// Points the link `dir/current` at another directory atomically, as Kubernetes does to update a mounted secret.
fn switch_link(dir: &Path, target: &str) {
    std::os::unix::fs::symlink(target, dir.join("next")).unwrap();
    std::fs::rename(dir.join("next"), dir.join("current")).unwrap();
}

#[test]
fn given_certificates_are_reloaded_and_a_mismatched_pair_keeps_the_previous_one() {
    let mut cluster = start_secure_node("");
    let dir = cluster.dir().to_owned();
    let addr = cluster.nodes[0].query_addr.clone();
    for name in ["first", "second", "mismatched"] {
        write_certificate(&dir.join(name), 4096);
    }
    std::fs::copy(dir.join("first/tls.key"), dir.join("mismatched/tls.key")).unwrap();
    let section = docs::code_block("docs/operations.md", "own-certificate").unwrap();
    let section = section.replace("/etc/docent", dir.join("current").to_str().unwrap());
    let mut settings = std::fs::File::options().append(true).open(dir.join("node-1.toml")).unwrap();
    settings.write_all(section.as_bytes()).unwrap();
    let new_client_trusting = |name: &str| {
        let mut trusting = credentials::for_address(&addr);
        trusting.trust = Some(credentials::TlsTrust::load(Some(&dir.join(name).join("ca.pem"))).unwrap());
        NodeClient::with_credentials(&addr, &trusting, Duration::from_secs(30))
    };

    switch_link(&dir, "mismatched");
    cluster.nodes[0].kill().unwrap();
    cluster.nodes[0].start().unwrap();
    assert!(!cluster.nodes[0].wait_for_exit(Duration::from_secs(60)).unwrap().success());
    assert!(cluster.nodes[0].log_tail(3).contains("tls.key is not the key of"), "{}", cluster.log_tails(3));

    switch_link(&dir, "first");
    cluster.nodes[0].start().unwrap();
    let connected = new_client_trusting("first");
    eventually("the node serves the given certificate", || connected.is_ready());

    let expiry = || connected.metric("docent_query_certificate_expiry_timestamp_seconds").unwrap();
    eventually("the certificate's expiry is reported", || expiry() == 67_090_118_400.0);

    switch_link(&dir, "mismatched");
    let is_failing = || connected.metric("docent_query_certificate_reload_failing").unwrap() == 1.0;
    eventually("the pair is reported", is_failing);
    assert!(cluster.nodes[0].log_tail(50).contains("the previous one stays in use"));
    must(new_client_trusting("first").get("/healthz"));

    switch_link(&dir, "second");
    eventually("the node serves the new certificate", || new_client_trusting("second").is_ready());
    assert!(new_client_trusting("first").get("/healthz").is_err());
    eventually("the open connection, which still works, shows no failure", || !is_failing());

    let is_reported = || must(connected.get("/v1/cluster"))["problems"].to_string().contains("certificate_expiring");
    assert!(!is_reported());
    write_certificate(&dir.join("expired"), 2020);
    switch_link(&dir, "expired");
    eventually("the status reports the expired certificate", is_reported);
}

#[test]
fn a_profile_supplies_addresses_ca_and_key_but_its_key_goes_to_no_other_address() {
    let cluster = start_secure_node("");
    let run = |script: &str, exit_code, expected: &str| assert_prints(shell(&cluster, script), exit_code, expected);
    let set = "docent keys bootstrap --secret-file secret > admin.key
               docent profile set main --node https://$NODE --ca-file ca.pem --key-file admin.key
               DOCENT_KEY=$(cat admin.key) docent profile set other --node 127.0.0.1:1
               docent profile list --output json";
    let printed = run(set, 0, "null");
    assert!(!printed.contains("docent_sk_"), "{printed}");
    let file = cluster.dir().join("config/docent/profiles.toml");
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);

    run("docent status --wait", 0, "(ready)");
    run("docent recommend u1 --profile main", 0, "");
    run("docent status --profile main --node $NODE", 1, "API key");
    run("DOCENT_NODES=$NODE docent status --ca-file ca.pem", 1, "API key");
    run("DOCENT_KEY=wrong docent status", 1, "API key");
    run("DOCENT_NODES= docent status", 2, "not the address");
    run("DOCENT_PROFILE=other docent status", 3, "127.0.0.1:1");
    run("DOCENT_PROFILE=other docent status --profile main", 0, "(ready)");
    run("docent profile use other; docent status", 3, "127.0.0.1:1");
    run("docent profile remove main; docent status --profile main", 2, "the profiles are other");
    assert!(!std::fs::read_to_string(&file).unwrap().contains("docent_sk_"));
}
