//! Encrypts a connection to MySQL, so that its certificate is verified like that of PostgreSQL.
//!
//! The driver takes no verifier, and its own refuses X.509 version 1 even if any certificate is accepted. On a Unix
//! socket, it asks the server for TLS and then goes on in plain text. It therefore gets a socket in a private directory,
//! and this relay speaks TLS to the server.

use crate::address::DatabaseAddress;
use crate::tls;
use rustls::pki_types::ServerName;
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixListener};
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;

/// The length of the packet `SSLRequest` with its header. It holds no credentials.
const TLS_REQUEST_BYTES: usize = 36;

/// Relays one connection, until it is dropped.
pub(crate) struct TlsRelay {
    pub(crate) socket: String,
    task: JoinSet<io::Result<()>>,
}

impl TlsRelay {
    /// Connects to the server, and waits for the driver.
    pub(crate) async fn start(address: &DatabaseAddress) -> io::Result<TlsRelay> {
        let name = ServerName::try_from(address.host.clone()).map_err(io::Error::other)?;
        let connector = TlsConnector::from(Arc::new(tls::client_config(&address.tls)));
        let mut server = TcpStream::connect((address.host.as_str(), address.port)).await?;
        server.set_nodelay(true)?;
        let directory = tempfile::Builder::new().permissions(PermissionsExt::from_mode(0o700)).tempdir()?;
        let socket = directory.path().join("mysql");
        let listener = UnixListener::bind(&socket)?;

        let mut task = JoinSet::new();
        task.spawn(async move {
            let (mut driver, _) = listener.accept().await?;
            drop((listener, directory));
            driver.write_all(&read_packet(&mut server).await?).await?;
            // The driver hangs up if the greeting is an error or offers no TLS, and reports that itself.
            let Ok(request) = read_packet(&mut driver).await else { return Ok(()) };
            if request.len() != TLS_REQUEST_BYTES {
                return Err(io::Error::new(ErrorKind::InvalidData, "the driver did not ask for TLS"));
            }
            server.write_all(&request).await?;
            let mut server = connector.connect(name, server).await?;
            // From here on, the driver reports a broken connection.
            drop(tokio::io::copy_bidirectional(&mut driver, &mut server).await);
            Ok(())
        });
        Ok(TlsRelay { socket: socket.to_string_lossy().into_owned(), task })
    }

    /// Returns why the handshake failed, if it did. The driver must have closed its connection.
    pub(crate) async fn handshake_error(mut self) -> Option<io::Error> {
        self.task.join_next().await?.ok()?.err()
    }
}

/// Reads a packet with its header, which is three bytes of length and a sequence number.
async fn read_packet(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut packet = vec![0; 4];
    stream.read_exact(&mut packet).await?;
    let length = u32::from_le_bytes([packet[0], packet[1], packet[2], 0]);
    packet.resize(4 + length as usize, 0);
    stream.read_exact(&mut packet[4..]).await?;
    Ok(packet)
}
