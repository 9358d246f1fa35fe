//! Tests the security between members: who is refused on the internal ports, what an eavesdropper sees, and the lives
//! of certificates, join tokens and the cluster secret.

use crate::membership::{cluster_status, node_id, seed_and_train, under_load_without_failures, wait_for};
use docent_chaos::client::NodeClient;
use docent_chaos::test_cluster::member_certificates::{credentials, member_tls};
use docent_chaos::test_cluster::recording_proxy::RecordingProxy;
use docent_chaos::test_cluster::{MemberProcess, TestCluster, TestClusterOptions};
use docent_proto::internal::ServiceId;
use docent_proto::internal::coordinator::CoordinatorRequest;
use docent_proto::transport::internal_client::InternalClient;
use docent_proto::transport::reply::Outcome;
use docent_proto::transport::{Envelope, RaftFrame};
use docent_runtime::net::{NetworkProvider, TcpNetwork};
use docent_security::member_tls::{ConnectionKind, ExpectedPeer, MemberStream};
use docent_security::{ClusterSecret, MemberTls};
use docent_types::{ErrorKind, codec};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::AsyncReadExt;
use tokio::runtime::Runtime;
use tonic::transport::{Channel, Endpoint};

/// A timeout far longer than any step takes.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const EXPIRY_METRIC: &str = "docent_certificate_expiry_timestamp_seconds";

fn small_cluster(nodes: usize, coordinators: usize, coordinator_settings: &str) -> TestClusterOptions {
    TestClusterOptions {
        nodes,
        coordinators,
        replication: nodes,
        user_shards: 2,
        item_shards: 2,
        coordinator_settings: coordinator_settings.to_owned(),
        ..TestClusterOptions::default()
    }
}

fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < WAIT_TIMEOUT, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(100)); // between polls of another process
    }
}

fn secret(cluster: &TestCluster) -> ClusterSecret {
    ClusterSecret::read(&cluster.dir().join("secret")).unwrap()
}

fn act_as(secret: &ClusterSecret, id: u64) -> Arc<MemberTls> {
    member_tls(&credentials(secret, id).unwrap()).unwrap()
}

/// Returns the internal addresses of all members, coordinators first.
fn internal_addrs(cluster: &TestCluster) -> Vec<String> {
    let state = cluster_status(cluster);
    let members = ["coordinators", "nodes"].into_iter().flat_map(|role| state[role].as_array().unwrap());
    members.map(|member| member["internal_addr"].as_str().unwrap().to_owned()).collect()
}

async fn connect(tls: &MemberTls, addr: &str, kind: ConnectionKind) -> io::Result<MemberStream> {
    tls.connect(TcpNetwork.connect(addr).await?, kind, ExpectedPeer::AnyMember).await
}

fn assert_refused_everywhere(runtime: &Runtime, tls: &MemberTls, addrs: &[String], reason: &str) {
    for addr in addrs {
        for kind in ConnectionKind::FOR_MEMBERS {
            let error = runtime.block_on(connect(tls, addr, kind)).err().expect("the connection should be refused");
            assert!(error.to_string().contains(reason), "{addr}, {kind:?}: {error}");
        }
    }
}

async fn grpc_client(stream: MemberStream) -> InternalClient<Channel> {
    let mut stream = Some(stream);
    let connect =
        tower::service_fn(move |_| std::future::ready(stream.take().map(TokioIo::new).ok_or("connected twice")));
    InternalClient::new(Endpoint::from_static("http://member").connect_with_connector(connect).await.unwrap())
}

fn list_problems_envelope() -> Envelope {
    Envelope {
        service: ServiceId::Coordinator as u32,
        deadline_ms: 30_000,
        body: codec::encode(&CoordinatorRequest::ListProblems),
        format: codec::FORMAT_VERSION.into(),
        ..Envelope::default()
    }
}

fn problem<'a>(state: &'a Value, kind: &str) -> Option<&'a str> {
    state["problems"].as_array()?.iter().find(|problem| problem["kind"] == kind)?["message"].as_str()
}

fn create_token(cluster: &TestCluster, flags: &[&str]) -> String {
    let secret_file = cluster.dir().join("secret");
    cluster.run_cli(&[&["token", "create", "--secret-file", secret_file.to_str().unwrap()], flags].concat()).unwrap()
}

/// Restarts the last node as a new one, with an empty directory and this token.
fn restart_last_node_with_token<'a>(cluster: &'a mut TestCluster, token: &str) -> &'a mut MemberProcess {
    let index = cluster.nodes.len() - 1;
    cluster.nodes[index].kill().unwrap();
    cluster.wipe_node(index).unwrap();
    std::fs::write(cluster.dir().join(format!("node-{}.token", index + 1)), token).unwrap();
    cluster.nodes[index].start().unwrap();
    &mut cluster.nodes[index]
}

fn assert_exits_saying(member: &mut MemberProcess, reason: &str) {
    assert!(!member.wait_for_exit(WAIT_TIMEOUT).unwrap().success());
    assert!(member.log_tail(4).contains(reason), "{}", member.log_tail(20));
}

#[test]
fn plaintext_peers_foreign_certificates_and_removed_nodes_are_refused_on_every_internal_port() {
    let mut cluster = TestCluster::start(&small_cluster(2, 1, "auto_balance = false")).unwrap();
    let runtime = Runtime::new().unwrap();
    let addrs = internal_addrs(&cluster);
    let secret = secret(&cluster);
    for addr in &addrs {
        let plaintext = async {
            let mut client = InternalClient::new(Endpoint::from_shared(format!("http://{addr}"))?.connect().await?);
            anyhow::Ok(client.call(list_problems_envelope()).await?)
        };
        assert!(runtime.block_on(plaintext).is_err(), "{addr}");
    }

    // This peer trusts the cluster's CA and claims it as its issuer, so the refusal must come from the members.
    let mut foreign = credentials(&ClusterSecret::generate().unwrap(), 1).unwrap();
    foreign.certificates[0].authority = secret.authority().certificate().to_vec();
    assert_refused_everywhere(&runtime, &member_tls(&foreign).unwrap(), &addrs, "does not accept");

    // Without a certificate, a coordinator can be reached but only to join. A node cannot reach its Raft group.
    let leaver = act_as(&secret, 103);
    runtime.block_on(async {
        let socket = TcpNetwork.connect(&addrs[0]).await.unwrap();
        let mut anonymous = grpc_client(leaver.connect_to_join(socket, None).await.unwrap()).await;
        let outcome = anonymous.call(list_problems_envelope()).await.unwrap().into_inner().outcome;
        let Some(Outcome::Error(error)) = outcome else { panic!("{outcome:?}") };
        assert_eq!(codec::decode::<docent_types::Error>("an error", &error).unwrap().kind, ErrorKind::Unauthenticated);
        assert_eq!(anonymous.fetch(list_problems_envelope()).await.unwrap_err().code(), tonic::Code::Unauthenticated);

        let mut node = grpc_client(connect(&leaver, &addrs[0], ConnectionKind::Rpc).await.unwrap()).await;
        let refusal = node.raft(futures::stream::pending::<RaftFrame>()).await.unwrap_err();
        assert_eq!(refusal.code(), tonic::Code::PermissionDenied);
    });

    cluster.add_node().unwrap();
    assert_eq!(node_id(&cluster, 2), 103);
    let mut open_streams = Vec::new();
    for addr in &addrs {
        for kind in ConnectionKind::FOR_MEMBERS {
            open_streams.push(runtime.block_on(connect(&leaver, addr, kind)).unwrap());
        }
    }
    cluster.run_cli(&["nodes", "remove", "103"]).unwrap();
    for mut stream in open_streams {
        // Half of the time after which a member closes an idle bulk connection anyway.
        let closed =
            async { tokio::time::timeout(WAIT_TIMEOUT / 2, stream.read_to_end(&mut Vec::new())).await.is_ok() };
        assert!(runtime.block_on(closed), "a connection of the removed node is still open");
    }
    assert_refused_everywhere(&runtime, &leaver, &addrs, "was removed");
    assert_exits_saying(&mut cluster.nodes[2], "node 103 was removed");
}

#[test]
fn certificates_renew_under_load_and_a_node_that_was_off_past_their_expiry_returns() {
    let mut cluster = TestCluster::start(&small_cluster(3, 1, "certificate_lifetime_s = 9")).unwrap();
    seed_and_train(&cluster);
    let expiry = |cluster: &TestCluster, index| cluster.client(index).metric(EXPIRY_METRIC).unwrap();
    under_load_without_failures(&mut cluster, "renew", |cluster| {
        for _renewal in 0..3 {
            let before = [0, 1, 2].map(|index| expiry(cluster, index));
            wait_until("renewals", || (0..3).all(|index| expiry(cluster, index) > before[index]));
        }
    });

    cluster.coordinators[0].kill().unwrap();
    cluster.nodes[2].kill().unwrap();
    wait_for(&cluster, "the expiry", |state| {
        problem(state, "certificate_overdue").is_some_and(|message| message.contains("has expired"))
    });
    cluster.nodes[2].start().unwrap();
    cluster.coordinators[0].start().unwrap();
    cluster.wait_ready(WAIT_TIMEOUT).unwrap();
    wait_for(&cluster, "a healthy cluster", |state| state["problems"] == json!([]));
}

#[test]
fn a_rotation_keeps_the_cluster_serving_and_ends_with_the_old_secret_refused() {
    let mut cluster = TestCluster::start(&small_cluster(3, 3, "auto_balance = false")).unwrap();
    seed_and_train(&cluster);
    let cluster_id = cluster_status(&cluster)["cluster_id"].clone();
    let old_secret = secret(&cluster);
    let old_token = create_token(&cluster, &[]);
    let current = cluster.dir().join("secret");
    let new = cluster.dir().join("secret.new");
    cluster.run_cli(&["secret", "rotate", current.to_str().unwrap(), new.to_str().unwrap()]).unwrap();
    std::fs::rename(&new, &current).unwrap();
    let new_ca = cluster.run_cli(&["secret", "ca", current.to_str().unwrap()]).unwrap();
    let new_ca = new_ca.strip_suffix(&old_secret.authorities_pem()).unwrap();

    under_load_without_failures(&mut cluster, "rotate", |cluster| {
        for (index, remaining) in [(0, Some("file: 2, 3")), (1, Some("file: 3")), (2, None)] {
            cluster.coordinators[index].terminate().unwrap();
            cluster.coordinators[index].start().unwrap();
            if let Some(remaining) = remaining {
                wait_for(cluster, "the progress", |state| {
                    problem(state, "secret_rotation").is_some_and(|message| message.ends_with(remaining))
                });
            }
        }
        for member in cluster.members() {
            wait_until("the new CA", || std::fs::read_to_string(member.data_dir.join("ca.pem")).unwrap() == new_ca);
        }
    });
    let state = wait_for(&cluster, "a healthy cluster", |state| state["problems"] == json!([]));
    assert_eq!(state["cluster_id"], cluster_id);

    let accepts_key_of = |secret: &ClusterSecret| {
        let request = ureq::get(format!("http://{}/v1/keys", cluster.nodes[0].query_addr));
        request.header("authorization", format!("Bearer {}", secret.bootstrap_key().reveal())).call().is_ok()
    };
    wait_until("the new bootstrap key", || accepts_key_of(&secret(&cluster)) && !accepts_key_of(&old_secret));

    // This peer trusts the new CA, but has a certificate only from the old one.
    let mut old = credentials(&old_secret, 1).unwrap();
    old.certificates.push(old.certificates[0].clone());
    old.certificates[1].authority = secret(&cluster).authority().certificate().to_vec();
    let runtime = Runtime::new().unwrap();
    assert_refused_everywhere(&runtime, &member_tls(&old).unwrap(), &internal_addrs(&cluster), "does not accept");
    assert_refused_everywhere(&runtime, &act_as(&old_secret, 1), &internal_addrs(&cluster), "not from this cluster");

    // The new secret alone suffices from now on, also for a coordinator that starts empty.
    let text = std::fs::read_to_string(&current).unwrap();
    std::fs::write(&current, text.split("previous").next().unwrap()).unwrap();
    cluster.coordinators[0].kill().unwrap();
    cluster.coordinators[0].wipe_data().unwrap();
    cluster.coordinators[0].start().unwrap();
    wait_until("its admission", || cluster.coordinators[0].log_tail(10).contains("became a voter"));
    cluster.add_node().unwrap();
    assert_exits_saying(restart_last_node_with_token(&mut cluster, &old_token), "current secret file");
}

#[test]
fn join_tokens_expire_and_a_reusable_one_admits_nodes_until_it_is_revoked() {
    let mut cluster = TestCluster::start(&small_cluster(1, 1, "auto_balance = false")).unwrap();
    cluster.add_node().unwrap();
    let expired = create_token(&cluster, &["--expires-in", "1ms"]);
    assert_exits_saying(restart_last_node_with_token(&mut cluster, &expired), "has expired");
    let unused = create_token(&cluster, &[]);
    cluster.run_cli(&["token", "revoke", &unused[..32]]).unwrap();
    assert_exits_saying(restart_last_node_with_token(&mut cluster, &unused), "was revoked");

    let reusable = create_token(&cluster, &["--reusable", "--no-expiry"]);
    let id = &reusable[..32];
    for node in [103, 104] {
        restart_last_node_with_token(&mut cluster, &reusable);
        wait_for(&cluster, "the join", |state| state["nodes"].as_array().unwrap().iter().any(|n| n["id"] == node));
    }
    let listed: Value =
        serde_json::from_str(&cluster.run_cli(&["token", "list", "--output", "json"]).unwrap()).unwrap();
    let expected = json!({ "id": id, "state": "active", "is_reusable": true, "nodes": [103, 104] });
    assert!(listed["tokens"].as_array().unwrap().contains(&expected), "{listed}");

    let removal_note = |node| String::from_utf8(cluster.run_cli_unchecked(&["nodes", "remove", node]).unwrap().stderr);
    assert!(!removal_note("102").unwrap().contains("token"));
    assert!(removal_note("103").unwrap().contains(&format!("docent token revoke {id}")));
    assert_eq!(cluster.client(0).delete(&format!("/v1/join-tokens/{id}")).unwrap().0, 200);
    assert_exits_saying(restart_last_node_with_token(&mut cluster, &reusable), "was revoked");
}

/// With `DOCENT_CAPTURE_BINARY`, the members run that binary. One from before TLS makes the test fail.
#[test]
fn a_capture_of_the_traffic_between_members_holds_no_id_and_no_title() {
    let planted = ["planted-user-", "planted-item-", "Planted title "];
    let internal = Arc::new(RecordingProxy::new().unwrap());
    let binary = std::env::var_os("DOCENT_CAPTURE_BINARY").map(Into::into);
    let options = TestClusterOptions { binary, recording_proxy: Some(internal.clone()), ..small_cluster(3, 1, "") };
    let cluster = TestCluster::start(&options).unwrap();
    let public = RecordingProxy::new().unwrap();
    let client = NodeClient::new(&public.listen_for(&cluster.nodes[0].query_addr).unwrap().to_string());

    for item in 0..20 {
        let body = json!({ "title": format!("Planted title {item}") });
        assert_eq!(client.put(&format!("/v1/items/planted-item-{item}"), &body).unwrap().0, 200);
    }
    let mut events = "user_id,item_id\n".to_owned();
    for (user, offset) in (0..60).flat_map(|user| (0..6).map(move |offset| (user, offset))) {
        events += &format!("planted-user-{user},planted-item-{}\n", (user + offset) % 20);
    }
    let file = cluster.dir().join("events.csv");
    std::fs::write(&file, events).unwrap();
    cluster.run_cli(&["import", "csv", file.to_str().unwrap()]).unwrap();
    cluster.run_cli(&["train", "--dim", "8", "--epochs", "2", "--holdout", "0", "--wait"]).unwrap();
    for user in 0..10 {
        client.recommend(&format!("planted-user-{user}"), 5).unwrap();
    }

    assert!(internal.recorded_bytes() > 100_000, "the members should talk through the proxy");
    assert!(planted.iter().all(|text| public.has_seen(text)), "the search should find them in plain traffic");
    let leaked: Vec<_> = planted.into_iter().filter(|text| internal.has_seen(text)).collect();
    assert!(leaked.is_empty(), "the traffic between members holds {leaked:?}");
}
