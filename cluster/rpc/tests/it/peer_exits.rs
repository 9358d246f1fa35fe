//! Tests the detection of another member's process exit, over real sockets.

use crate::{CLIENT, SERVER, TEST_TIMEOUT, member_identity, serve_at};
use docent_raft::{GroupTransport, RaftMember};
use docent_rpc::{GrpcPeerClient, RaftTransport};
use docent_runtime::net::TcpNetwork;
use docent_runtime::{BackgroundRuntime, OnExit, Supervisor};
use docent_types::ClusterId;
use futures::FutureExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// A timeout far longer than a probe of a port takes.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs a TCP proxy that counts its connections, and breaks all of them when `broken` changes.
async fn forward(proxy: TcpListener, to: String, broken: watch::Receiver<()>, connection_count: watch::Sender<usize>) {
    let supervisor = Supervisor::new();
    while let Ok((mut inbound, _)) = proxy.accept().await {
        connection_count.send_modify(|connection_count| *connection_count += 1);
        let to = to.clone();
        let mut broken = broken.clone();
        broken.mark_unchanged();
        supervisor.spawn("forwarded", OnExit::Log, async move {
            let mut outbound = TcpStream::connect(to).await.unwrap();
            tokio::select! {
                _ = tokio::io::copy_bidirectional(&mut inbound, &mut outbound) => {}
                _ = broken.changed() => {}
            }
            Ok(())
        });
    }
}

async fn until_watched(server: &Supervisor) {
    let is_watched = || server.running().iter().any(|(name, _)| *name == "raft stream");
    while !is_watched() {
        tokio::time::sleep(Duration::from_millis(1)).await; // Between two polls of the running tasks.
    }
}

#[tokio::test]
async fn a_process_exit_is_detected_but_a_broken_connection_is_not_mistaken_for_one() {
    let (server, address, _) = serve_at("127.0.0.1:0", &BackgroundRuntime::default()).await;
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let member = RaftMember { replica: 1, node: SERVER.0, addr: proxy.local_addr().unwrap().to_string() };
    let (breaker, broken) = watch::channel(());
    let (connection_count, mut connections) = watch::channel(0);
    let process = Supervisor::new();
    process.spawn_cancellable("front", OnExit::Log, forward(proxy, address, broken, connection_count).map(Ok));

    let identity = member_identity(ClusterId(1), CLIENT);
    let peers = GrpcPeerClient::new(Arc::new(identity), Arc::new(TcpNetwork), BackgroundRuntime::default());
    let transport = RaftTransport::new(peers, Supervisor::new());
    let mut peer_exit = transport.wait_for_peer_exit(&member);
    until_watched(&server).await;

    loop {
        let before = *connections.borrow();
        breaker.send_replace(());
        // Expect two connections: the probe and the new idle stream. If the old stream broke before it was established,
        // there is no probe, so try again.
        let probe = connections.wait_for(|connection_count| *connection_count >= before + 2);
        let has_probed = tokio::time::timeout(PROBE_TIMEOUT, probe).await.is_ok();
        until_watched(&server).await;
        if has_probed {
            break;
        }
    }
    assert!((&mut peer_exit).now_or_never().is_none(), "no exit should be reported while the peer accepts connections");

    assert!(process.shutdown(TEST_TIMEOUT).await);
    breaker.send_replace(());
    tokio::time::timeout(TEST_TIMEOUT, peer_exit).await.unwrap();
}
