//! A TCP proxy that records every byte that passes through it, as an eavesdropper on the network would.

use anyhow::Result;
use parking_lot::Mutex;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;

/// The bytes of each direction of each connection.
type Recordings = Arc<Mutex<Vec<Vec<u8>>>>;

/// A proxy for any number of ports.
#[derive(Debug)]
pub struct RecordingProxy {
    runtime: Runtime,
    recordings: Recordings,
}

impl RecordingProxy {
    /// Creates a proxy that is not yet listening for any port.
    pub fn new() -> Result<RecordingProxy> {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        Ok(RecordingProxy { runtime, recordings: Recordings::default() })
    }

    /// Starts proxying for `address`, and returns the address that clients should use instead.
    pub fn listen_for(&self, address: &str) -> Result<SocketAddr> {
        let listener = self.runtime.block_on(TcpListener::bind("127.0.0.1:0"))?;
        let proxy_address = listener.local_addr()?;
        self.runtime.spawn(accept_connections(listener, address.to_owned(), self.recordings.clone()));
        Ok(proxy_address)
    }

    /// Returns the number of bytes recorded so far.
    pub fn recorded_bytes(&self) -> usize {
        self.recordings.lock().iter().map(Vec::len).sum()
    }

    /// Returns true if `text` has passed through any connection.
    pub fn has_seen(&self, text: &str) -> bool {
        self.recordings.lock().iter().any(|bytes| String::from_utf8_lossy(bytes).contains(text))
    }
}

async fn accept_connections(listener: TcpListener, target: String, recordings: Recordings) -> io::Result<()> {
    loop {
        let (client, _) = listener.accept().await?;
        let Ok(server) = TcpStream::connect(&target).await else { continue };
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        let (from_client, to_client) = client.into_split();
        let (from_server, to_server) = server.into_split();
        tokio::spawn(forward(from_client, to_server, recordings.clone()));
        tokio::spawn(forward(from_server, to_client, recordings.clone()));
    }
}

async fn forward(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, recordings: Recordings) -> io::Result<()> {
    let index = {
        let mut recordings = recordings.lock();
        recordings.push(Vec::new());
        recordings.len() - 1
    };
    let mut buffer = vec![0; 64 << 10];
    loop {
        let count = from.read(&mut buffer).await?;
        if count == 0 {
            return Ok(());
        }
        recordings.lock()[index].extend_from_slice(&buffer[..count]);
        to.write_all(&buffer[..count]).await?;
    }
}
