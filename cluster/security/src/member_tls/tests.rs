//! Tests which peers a member accepts, over real sockets.

use super::*;
use crate::ClusterSecret;
use docent_runtime::clock::ManualClock;
use docent_runtime::net::{NetworkProvider, Socket, TcpNetwork};
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const NOW_MS: i64 = 1_800_000_000_000;
const LIFETIME: Duration = Duration::from_secs(900);

fn credentials(secret: &ClusterSecret, id: u64) -> MemberCredentials {
    secret.issue_credentials(NodeId(id), &["localhost".to_owned()], NOW_MS, LIFETIME).unwrap()
}

fn member_at(credentials: &MemberCredentials, now_ms: i64) -> Arc<MemberTls> {
    let tls = MemberTls::new(Arc::new(ManualClock::starting_at(now_ms)));
    tls.install(credentials).unwrap();
    tls
}

fn member(secret: &ClusterSecret, id: u64) -> Arc<MemberTls> {
    member_at(&credentials(secret, id), NOW_MS)
}

async fn socket_pair() -> (Box<dyn Socket>, Box<dyn Socket>) {
    let mut listener = TcpNetwork.listen("127.0.0.1:0").await.unwrap();
    let client = TcpNetwork.connect(&listener.local_addr().unwrap().to_string()).await.unwrap();
    (client, listener.accept().await.unwrap().0)
}

/// Returns both ends of a connection, or the client's error after checking that the server did not admit it either.
async fn connect(
    client: &MemberTls,
    server: &Arc<MemberTls>,
    expected: ExpectedPeer,
) -> io::Result<(MemberStream, MemberStream)> {
    let (client_socket, server_socket) = socket_pair().await;
    match tokio::join!(client.connect(client_socket, ConnectionKind::Rpc, expected), server.accept(server_socket)) {
        (Ok(client), Ok(IncomingConnection::Docent(ConnectionKind::Rpc, server))) => Ok((client, server)),
        (Err(error), Err(_)) => Err(error),
        _ => panic!("the two sides disagree about the connection"),
    }
}

async fn refusal(client: &MemberTls, server: &Arc<MemberTls>, expected: ExpectedPeer) -> String {
    let error = connect(client, server, expected).await.err().expect("the connection should be refused");
    assert_eq!(error.kind(), io::ErrorKind::PermissionDenied, "{error}");
    error.to_string()
}

#[tokio::test]
async fn members_learn_each_others_ids_and_a_client_reaches_only_the_member_that_it_meant() {
    let secret = ClusterSecret::generate().unwrap();
    let client = member(&secret, 101);
    let server = member(&secret, 102);
    let (mut outgoing, incoming) = connect(&client, &server, ExpectedPeer::Member(NodeId(102))).await.unwrap();
    assert_eq!((outgoing.peer(), incoming.peer()), (Some(NodeId(102)), Some(NodeId(101))));
    outgoing.write_u8(7).await.unwrap();
    outgoing.flush().await.unwrap();
    assert_eq!(incoming.move_to_current_runtime().unwrap().read_u8().await.unwrap(), 7);

    for expected in [ExpectedPeer::Member(NodeId(103)), ExpectedPeer::AnyCoordinator] {
        assert!(refusal(&client, &server, expected).await.contains("another member"));
    }
}

#[tokio::test]
async fn foreign_certificates_and_server_certificates_are_refused_on_both_sides() {
    let secret = ClusterSecret::generate().unwrap();
    let honest = member(&secret, 101);
    let stranger = ClusterSecret::generate().unwrap();
    assert!(refusal(&honest, &member(&stranger, 1), ExpectedPeer::AnyMember).await.contains("another cluster"));

    let mut foreign = credentials(&stranger, 102);
    foreign.certificates[0].authority = secret.authority().certificate().to_vec();
    let mut for_clients = credentials(&secret, 102);
    for_clients.certificates[0].member = for_clients.certificates[0].server.clone();
    for_clients.member_key = for_clients.server_key.clone();
    for forged in [foreign, for_clients] {
        let forger = member_at(&forged, NOW_MS);
        assert!(refusal(&forger, &honest, ExpectedPeer::AnyMember).await.contains("does not accept"));
        assert!(refusal(&honest, &forger, ExpectedPeer::AnyMember).await.contains("not from this cluster"));
    }
}

#[tokio::test]
async fn a_certificate_is_renewed_early_and_refused_once_expired_but_a_slow_clock_is_harmless() {
    let secret = ClusterSecret::generate().unwrap();
    let issued = credentials(&secret, 101);
    let after = |seconds: i64| member_at(&issued, NOW_MS + seconds * 1_000);
    assert!(!after(299).is_renewal_due() && after(300).is_renewal_due());
    assert!(!after(599).certificate_status().unwrap().is_renewal_overdue);
    assert!(after(601).certificate_status().unwrap().is_renewal_overdue);

    assert!(connect(&member_at(&issued, 0), &after(900), ExpectedPeer::AnyMember).await.is_ok());
    assert!(refusal(&after(0), &after(901), ExpectedPeer::AnyMember).await.contains("expired"));
    assert!(refusal(&after(901), &after(0), ExpectedPeer::AnyMember).await.contains("expired"));
}

#[tokio::test]
async fn a_removed_node_loses_its_connections_in_both_directions_and_learns_why() {
    let secret = ClusterSecret::generate().unwrap();
    let coordinator = member(&secret, 1);
    let node = member(&secret, 101);
    let (_from_node, mut incoming) = connect(&node, &coordinator, ExpectedPeer::AnyMember).await.unwrap();
    let (mut outgoing, _to_node) = connect(&coordinator, &node, ExpectedPeer::AnyMember).await.unwrap();

    let admission = MemberAdmission { removed_nodes: [NodeId(101)].into(), ..MemberAdmission::default() };
    let (read, _) = tokio::join!(biased; incoming.read_u8(), async { coordinator.apply_admission(&admission) });
    assert_eq!(read.unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
    assert!(outgoing.write_u8(1).await.is_err());
    assert!(refusal(&node, &coordinator, ExpectedPeer::AnyMember).await.contains("was removed"));
    node.wait_until_removed().await;
    assert!(connect(&member(&secret, 102), &coordinator, ExpectedPeer::AnyMember).await.is_ok());
}

#[tokio::test]
async fn during_a_rotation_both_authorities_work_and_afterwards_only_the_new_one() {
    let dir = tempfile::tempdir().unwrap();
    let old_secret = ClusterSecret::generate().unwrap();
    let new_secret = old_secret.rotate(&dir.path().join("secret")).unwrap();
    let old = member(&old_secret, 101);
    let both = member(&new_secret, 1);
    let (to_old, _accepted) = connect(&both, &old, ExpectedPeer::AnyMember).await.unwrap();
    assert!(connect(&old, &both, ExpectedPeer::AnyMember).await.is_ok());

    let mut admission =
        MemberAdmission { newest_authority: Some(new_secret.authority().fingerprint()), ..MemberAdmission::default() };
    old.apply_admission(&admission);
    assert!(old.lacks_newest_authority());

    admission.retired_authorities.insert(old_secret.authority().fingerprint());
    both.apply_admission(&admission);
    assert!(to_old.is_closing());
    refusal(&both, &old, ExpectedPeer::AnyMember).await;
    refusal(&old, &both, ExpectedPeer::AnyMember).await;
    assert!(connect(&member(&new_secret, 102), &both, ExpectedPeer::AnyMember).await.is_ok());
}

#[tokio::test]
async fn a_joining_node_accepts_only_a_coordinator_of_the_authority_in_its_token() {
    let secret = ClusterSecret::generate().unwrap();
    let joining = MemberTls::new(Arc::new(ManualClock::starting_at(NOW_MS)));
    let stranger = ClusterSecret::generate().unwrap();
    for (server, is_accepted) in
        [(member(&secret, 1), true), (member(&secret, 101), false), (member(&stranger, 1), false)]
    {
        let (client_socket, server_socket) = socket_pair().await;
        let connecting = joining.connect_to_join(client_socket, Some(secret.authority().fingerprint()));
        let (connected, _accepted) = tokio::join!(connecting, server.accept(server_socket));
        assert_eq!(connected.is_ok(), is_accepted);
    }
}

#[tokio::test]
async fn a_member_does_not_connect_to_one_with_another_protocol() {
    let tls = member(&ClusterSecret::generate().unwrap(), 101);
    let builder = rustls::ServerConfig::builder_with_provider(tls.provider.clone());
    let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let mut config = builder.with_cert_resolver(tls.server_certificate());
    config.alpn_protocols = vec![b"docent-rpc/1".to_vec()];
    let old_server = tokio_rustls::TlsAcceptor::from(Arc::new(config));

    let (client_socket, server_socket) = socket_pair().await;
    let connect = tls.connect(client_socket, ConnectionKind::Rpc, ExpectedPeer::AnyMember);
    let (connected, _) = tokio::join!(connect, old_server.accept(server_socket));
    assert_eq!(connected.err().unwrap().to_string(), OTHER_PROTOCOL_REFUSAL);
}
