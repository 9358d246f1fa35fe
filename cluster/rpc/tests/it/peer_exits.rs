//! Detection of another member's process exit, over real sockets.

use crate::{SERVER, TEST_TIMEOUT, serve_at};
use docent_raft::{GroupTransport, RaftMember};
use docent_rpc::{GrpcPeerClient, ProcessIdentity, RaftTransport};
use docent_runtime::net::TcpNetwork;
use docent_runtime::{BackgroundRuntime, OnExit, Supervisor};
use docent_types::ClusterId;
use futures::FutureExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// Far more than a look at a port takes.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Forwards connections, and breaks them all when `broken` changes. Counts them.
async fn forward(front: TcpListener, to: String, broken: watch::Receiver<()>, made: watch::Sender<usize>) {
    let supervisor = Supervisor::new();
    while let Ok((mut near, _)) = front.accept().await {
        made.send_modify(|made| *made += 1);
        let (to, mut broken) = (to.clone(), broken.clone());
        broken.mark_unchanged();
        supervisor.spawn("forwarded", OnExit::Log, async move {
            let mut far = TcpStream::connect(to).await.unwrap();
            tokio::select! {
                _ = tokio::io::copy_bidirectional(&mut near, &mut far) => {}
                _ = broken.changed() => {}
            }
            Ok(())
        });
    }
}

async fn until_watched(server: &Supervisor) {
    let is_watched = || server.running().iter().any(|(name, _)| *name == "raft stream");
    while !is_watched() {
        tokio::time::sleep(Duration::from_millis(1)).await; // between looks at what runs
    }
}

#[tokio::test]
async fn a_process_that_ended_is_noticed_and_a_connection_that_broke_is_not_taken_for_one() {
    let (server, address, _) = serve_at("127.0.0.1:0", &BackgroundRuntime::default()).await;
    let front = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let member = RaftMember { replica: 1, node: SERVER.0, addr: front.local_addr().unwrap().to_string() };
    let ((breaker, broken), (made, mut connections)) = (watch::channel(()), watch::channel(0));
    let process = Supervisor::new();
    process.spawn_cancellable("front", OnExit::Log, forward(front, address, broken, made).map(Ok));

    let identity = ProcessIdentity::default();
    identity.set_cluster(ClusterId(1)).unwrap();
    let peers = GrpcPeerClient::new(Arc::new(identity), Arc::new(TcpNetwork), BackgroundRuntime::default());
    let transport = RaftTransport::new(peers, Supervisor::new());
    let mut ended = transport.wait_for_peer_exit(&member);
    until_watched(&server).await;

    loop {
        let before = *connections.borrow();
        breaker.send_replace(());
        // One to see whether the port refuses, and one to stay. A stream that broke before its answer came counts as none: then nobody looks.
        let looked = connections.wait_for(|made| *made >= before + 2);
        let has_looked = tokio::time::timeout(PROBE_TIMEOUT, looked).await.is_ok();
        until_watched(&server).await;
        if has_looked {
            break;
        }
    }
    assert!((&mut ended).now_or_never().is_none(), "the port still accepts");

    assert!(process.shutdown(TEST_TIMEOUT).await);
    breaker.send_replace(());
    tokio::time::timeout(TEST_TIMEOUT, ended).await.unwrap();
}
