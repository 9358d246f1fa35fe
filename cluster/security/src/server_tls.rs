//! TLS on a port that serves clients, and certificate files that are reloaded when they change.

use crate::{internal_error, tls_provider};
use docent_runtime::{BackgroundRuntime, BlockingExecutor};
use docent_types::{Error, Result};
use p256::pkcs8::der::asn1::{AnyRef, GeneralizedTime, UtcTime};
use p256::pkcs8::der::{self, Decode, SliceReader, Tag, Tagged};
use parking_lot::RwLock;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use zeroize::Zeroizing;

const CERTIFICATE_SETTING: &str = "gateway.tls_certificate_file";
const KEY_SETTING: &str = "gateway.tls_key_file";
/// The size limit of each file. A chain of large certificates takes a few kilobytes.
const MAX_FILE_BYTES: u64 = 256 << 10;
const HANDSHAKE_THREAD_NAME: &str = "docent-tls";
/// Handshakes keep the normal priority, because health probes must be able to connect to a busy node.
const HANDSHAKE_NICENESS: u8 = 0;

/// The server's side of TLS 1.2 and 1.3. It offers HTTP/2 and HTTP/1.1, and asks for no client certificate.
///
/// A handshake costs more than most queries, and clients whose queries are slow open further connections. Handshakes
/// therefore run on threads of their own, so that a burst of them does not hold up the established connections. Clones
/// share these threads.
#[derive(Clone)]
pub struct ServerTls {
    acceptor: TlsAcceptor,
    handshake_runtime: BackgroundRuntime,
    /// The handshakes that have not started wait here, in the order of their arrival. There is a permit for each
    /// thread, because tokio runs the next holder of a permit on the thread that released it.
    start_queue: Arc<Semaphore>,
}

impl ServerTls {
    /// Starts the threads for handshakes.
    ///
    /// # Errors
    /// `Internal` if the TLS library supports neither version, or if the threads cannot be started.
    pub fn start(certificate: Arc<dyn ResolvesServerCert>, executor: BlockingExecutor) -> Result<ServerTls> {
        let mut config = rustls::ServerConfig::builder_with_provider(tls_provider())
            .with_protocol_versions(rustls::ALL_VERSIONS)
            .map_err(|error| internal_error("configure TLS", error))?
            .with_no_client_auth()
            .with_cert_resolver(certificate);
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let handshake_runtime = BackgroundRuntime::start(HANDSHAKE_THREAD_NAME, executor, HANDSHAKE_NICENESS)
            .map_err(|error| internal_error("start the threads for TLS handshakes", error))?;
        let thread_count = handshake_runtime.handle().map_or(1, |handle| handle.metrics().num_workers());
        let start_queue = Arc::new(Semaphore::new(thread_count));
        Ok(ServerTls { acceptor: TlsAcceptor::from(Arc::new(config)), handshake_runtime, start_queue })
    }

    /// Completes the handshake with a client. Dropping the future closes the socket.
    ///
    /// # Errors
    /// Fails if the socket fails, or if either side rejects the handshake.
    pub async fn accept<S>(&self, socket: S) -> io::Result<TlsStream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let acceptor = self.acceptor.clone();
        let start_queue = self.start_queue.clone();
        let handshake = async move {
            yield_to_started_handshakes(&start_queue).await;
            acceptor.accept(socket).await
        };
        self.handshake_runtime.run(handshake).await?
    }
}

/// Gives started handshakes precedence over a new one. Otherwise none of a burst would finish until all had started,
/// and all could time out. No permit is held while waiting for a client.
///
/// Tokio runs other ready tasks before one that yields, but does not guarantee that order. A test below checks it.
async fn yield_to_started_handshakes(start_queue: &Semaphore) {
    let _permit = start_queue.acquire().await;
    tokio::task::yield_now().await;
}

/// A certificate chain and its private key from two PEM files, which may be the same file.
#[derive(Debug)]
pub struct CertificateFiles {
    certificate_path: PathBuf,
    key_path: PathBuf,
    loaded: RwLock<LoadedCertificate>,
}

#[derive(Debug)]
struct LoadedCertificate {
    certified_key: Arc<CertifiedKey>,
    /// The digest of the files from which it was parsed.
    digest: blake3::Hash,
}

impl CertificateFiles {
    /// Reads both files.
    ///
    /// # Errors
    /// `Invalid`, naming the file, if one is unreadable or malformed, or if the key is not the first certificate's.
    pub fn load(certificate_path: &Path, key_path: &Path) -> Result<CertificateFiles> {
        let loaded = PemContents::read(certificate_path, key_path)?.parse()?;
        Ok(CertificateFiles {
            certificate_path: certificate_path.to_owned(),
            key_path: key_path.to_owned(),
            loaded: RwLock::new(loaded),
        })
    }

    /// Reads the files again, and returns true if they have changed. Later handshakes then use the new certificate.
    ///
    /// It compares contents and not modification times, so it also notices a symbolic link that points elsewhere.
    ///
    /// # Errors
    /// Those of [`CertificateFiles::load`]. The previous certificate stays in use.
    pub fn reload(&self) -> Result<bool> {
        let contents = PemContents::read(&self.certificate_path, &self.key_path)?;
        if contents.digest() == self.loaded.read().digest {
            return Ok(false);
        }
        let loaded = contents.parse()?;
        *self.loaded.write() = loaded;
        Ok(true)
    }

    /// Returns the earliest expiry among the certificates in use, as the time since the Unix epoch. An intermediate
    /// certificate can expire before the server's own. It is `None` if no certificate has a well-formed date.
    pub fn earliest_expiry(&self) -> Option<Duration> {
        let certified_key = self.loaded.read().certified_key.clone();
        certified_key.cert.iter().filter_map(|certificate| read_not_after(certificate).ok()).min()
    }
}

/// Reads the field `notAfter` of an X.509 certificate (RFC 5280, section 4.1), as the time since the Unix epoch.
fn read_not_after(certificate: &[u8]) -> der::Result<Duration> {
    let mut certificate_fields = SliceReader::new(AnyRef::from_der(certificate)?.value())?;
    let mut signed_fields = SliceReader::new(AnyRef::decode(&mut certificate_fields)?.value())?;

    // The version is optional. Without it, the first field is the serial number.
    let has_version = AnyRef::decode(&mut signed_fields)?.tag().is_context_specific();
    if has_version {
        let _serial_number = AnyRef::decode(&mut signed_fields)?;
    }
    let _signature_algorithm = AnyRef::decode(&mut signed_fields)?;
    let _issuer = AnyRef::decode(&mut signed_fields)?;

    let mut validity = SliceReader::new(AnyRef::decode(&mut signed_fields)?.value())?;
    let _not_before = AnyRef::decode(&mut validity)?;
    let not_after = AnyRef::decode(&mut validity)?;
    if not_after.tag() == Tag::UtcTime {
        Ok(not_after.decode_as::<UtcTime>()?.to_unix_duration())
    } else {
        Ok(not_after.decode_as::<GeneralizedTime>()?.to_unix_duration())
    }
}

impl ResolvesServerCert for CertificateFiles {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.loaded.read().certified_key.clone())
    }
}

/// The unparsed contents of both files.
struct PemContents<'a> {
    certificate_path: &'a Path,
    key_path: &'a Path,
    certificates: Zeroizing<Vec<u8>>,
    key: Zeroizing<Vec<u8>>,
}

impl<'a> PemContents<'a> {
    fn read(certificate_path: &'a Path, key_path: &'a Path) -> Result<PemContents<'a>> {
        let certificates = read_file(certificate_path)
            .map_err(|error| file_error(CERTIFICATE_SETTING, certificate_path, &format!("cannot be read: {error}")))?;
        let key = read_file(key_path)
            .map_err(|error| file_error(KEY_SETTING, key_path, &format!("cannot be read: {error}")))?;
        Ok(PemContents { certificate_path, key_path, certificates, key })
    }

    fn digest(&self) -> blake3::Hash {
        blake3::Hasher::new().update(blake3::hash(&self.certificates).as_bytes()).update(&self.key).finalize()
    }

    /// The errors of the PEM parser are not passed on, because they can quote a line of the key.
    fn parse(&self) -> Result<LoadedCertificate> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&self.certificates).collect();
        let chain = chain.unwrap_or_default();
        if chain.is_empty() || chain.iter().any(|certificate| webpki::anchor_from_trusted_cert(certificate).is_err()) {
            let problem = "must hold complete certificates in PEM, the server's own first";
            return Err(file_error(CERTIFICATE_SETTING, self.certificate_path, problem));
        }
        let Ok(key) = PrivateKeyDer::from_pem_slice(&self.key) else {
            return Err(file_error(KEY_SETTING, self.key_path, "must hold a private key in PEM, without a passphrase"));
        };

        let certificate_path = self.certificate_path.display();
        let problem = match CertifiedKey::from_der(chain, key, &tls_provider()) {
            Ok(certified) => {
                return Ok(LoadedCertificate { certified_key: Arc::new(certified), digest: self.digest() });
            }
            Err(rustls::Error::InconsistentKeys(_)) => {
                format!("is not the key of the first certificate in {certificate_path}")
            }
            Err(error) => format!(
                "cannot be used with {certificate_path}: {error}; use an X.509 v3 certificate, and a key of type ECDSA \
                 P-256 or P-384, Ed25519, or RSA with 2048 to 4096 bits"
            ),
        };
        Err(file_error(KEY_SETTING, self.key_path, &problem))
    }
}

fn read_file(path: &Path) -> io::Result<Zeroizing<Vec<u8>>> {
    // Opening a pipe would block, and a pipe could not be read a second time.
    let metadata = std::fs::metadata(path)?;
    if !metadata.is_file() || metadata.len() > MAX_FILE_BYTES {
        return Err(io::Error::other(format!("it is not a regular file of at most {} KiB", MAX_FILE_BYTES >> 10)));
    }
    let mut contents = Zeroizing::new(Vec::with_capacity(metadata.len() as usize));
    std::fs::File::open(path)?.take(MAX_FILE_BYTES).read_to_end(&mut contents)?;
    Ok(contents)
}

fn file_error(setting: &'static str, path: &Path, problem: &str) -> Error {
    Error::invalid(setting, format!("{setting} {} {problem}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use parking_lot::Mutex;
    use rustls::{ClientConfig, ClientConnection, HandshakeKind, NamedGroup, RootCertStore};
    use tokio::io::AsyncWriteExt;
    use tokio_rustls::TlsConnector;

    /// Records the name of the thread on which each handshake asks for the certificate.
    #[derive(Debug)]
    struct ThreadRecordingResolver {
        certificate: Arc<CertifiedKey>,
        thread_names: Mutex<Vec<String>>,
    }

    impl ResolvesServerCert for ThreadRecordingResolver {
        fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
            self.thread_names.lock().extend(std::thread::current().name().map(str::to_owned));
            Some(self.certificate.clone())
        }
    }

    fn start_server() -> (ServerTls, Arc<ThreadRecordingResolver>, Arc<ClientConfig>) {
        let key = rcgen::KeyPair::generate().unwrap();
        let chain = vec![certificate_expiring_in(2999, &key).der().clone()];
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(chain.clone());
        let private_key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        let certificate = Arc::new(CertifiedKey::from_der(chain, private_key, &tls_provider()).unwrap());
        let resolver = Arc::new(ThreadRecordingResolver { certificate, thread_names: Mutex::default() });
        let server = ServerTls::start(resolver.clone(), BlockingExecutor::Os).unwrap();
        let client_config = ClientConfig::builder_with_provider(tls_provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        (server, resolver, Arc::new(client_config))
    }

    #[tokio::test]
    async fn the_first_handshake_of_a_burst_finishes_before_most_others_start() {
        let (server, resolver, client_config) = start_server();
        let burst_size = 4_000 * server.start_queue.available_permits();
        let mut other_client = ClientConnection::new(client_config.clone(), "localhost".try_into().unwrap()).unwrap();
        let mut client_hello = Vec::new();
        other_client.write_tls(&mut client_hello).unwrap();

        let (client_socket, server_socket) = tokio::io::duplex(64 << 10);
        let mut first_accept = server.accept(server_socket).boxed();
        assert!((&mut first_accept).now_or_never().is_none());
        let mut burst = Vec::new();
        for _ in 0..burst_size {
            let (mut client_socket, server_socket) = tokio::io::duplex(64 << 10);
            client_socket.write_all(&client_hello).await.unwrap();
            let mut accept = server.accept(server_socket).boxed();
            assert!((&mut accept).now_or_never().is_none());
            burst.push((client_socket, accept));
        }
        let connect = TlsConnector::from(client_config).connect("localhost".try_into().unwrap(), client_socket);
        tokio::try_join!(connect, first_accept).unwrap();

        let started_count = resolver.thread_names.lock().len();
        assert!(started_count < burst_size / 2, "{started_count} handshakes started before the first one finished");
    }

    #[tokio::test]
    async fn a_handshake_runs_on_a_separate_thread_and_agrees_on_p384_without_a_retry() {
        let (server, resolver, client_config) = start_server();
        let client = TlsConnector::from(client_config);

        let (client_socket, server_socket) = tokio::io::duplex(64 << 10);
        let connect = client.connect("localhost".try_into().unwrap(), client_socket);
        let (_client_stream, server_stream) = tokio::try_join!(connect, server.accept(server_socket)).unwrap();

        assert_eq!(*resolver.thread_names.lock(), [HANDSHAKE_THREAD_NAME]);
        let (_, connection) = server_stream.get_ref();
        assert_eq!(connection.negotiated_key_exchange_group().unwrap().name(), NamedGroup::secp384r1);
        assert_eq!(connection.handshake_kind(), Some(HandshakeKind::Full));
    }

    fn certificate_expiring_in(year: i32, key: &rcgen::KeyPair) -> rcgen::Certificate {
        let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        params.self_signed(key).unwrap()
    }

    #[test]
    fn the_expiry_is_the_earliest_of_the_chain_in_either_form_of_date() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("tls.pem");
        let key = rcgen::KeyPair::generate().unwrap();

        // X.509 writes years from 2050 on with four digits, and earlier ones with two.
        let server_only = key.serialize_pem() + &certificate_expiring_in(2060, &key).pem();
        std::fs::write(&path, &server_only).unwrap();
        let files = CertificateFiles::load(&path, &path).unwrap();
        assert_eq!(files.earliest_expiry(), Some(Duration::from_secs(2_840_140_800)));

        std::fs::write(&path, server_only + &certificate_expiring_in(2030, &key).pem()).unwrap();
        assert!(files.reload().unwrap());
        assert_eq!(files.earliest_expiry(), Some(Duration::from_secs(1_893_456_000)));
    }

    #[test]
    fn a_damaged_certificate_never_makes_the_reading_of_its_expiry_panic() {
        let certificate = certificate_expiring_in(2030, &rcgen::KeyPair::generate().unwrap()).der().to_vec();
        for position in 0..certificate.len() {
            assert!(read_not_after(&certificate[..position]).is_err());
            for byte in u8::MIN..=u8::MAX {
                let mut damaged = certificate.clone();
                damaged[position] = byte;
                let _any_outcome = read_not_after(&damaged);
            }
        }
    }

    #[test]
    fn a_broken_or_mismatched_pair_is_rejected_and_the_previous_one_stays() {
        let dir = tempfile::tempdir().unwrap();
        let certificate_path = dir.path().join("tls.crt");
        let key_path = dir.path().join("tls.key");
        let first = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let second = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        std::fs::write(&certificate_path, first.cert.pem()).unwrap();
        assert_eq!(CertificateFiles::load(&certificate_path, &key_path).unwrap_err().field.unwrap(), KEY_SETTING);
        std::fs::write(&key_path, first.signing_key.serialize_pem()).unwrap();
        let files = CertificateFiles::load(&certificate_path, &key_path).unwrap();
        assert!(!files.reload().unwrap());

        let truncated_chain = first.cert.pem() + &second.cert.pem()[..200];
        for (text, problem) in [
            (String::new(), "complete certificates"),
            (truncated_chain, "complete certificates"),
            (second.cert.pem(), "is not the key"),
        ] {
            std::fs::write(&certificate_path, text).unwrap();
            assert!(files.reload().unwrap_err().message.contains(problem), "{problem}");
            assert_eq!(&files.loaded.read().certified_key.cert[0], first.cert.der());
        }

        std::fs::write(&key_path, second.signing_key.serialize_pem()).unwrap();
        assert!(files.reload().unwrap());
        assert_eq!(&files.loaded.read().certified_key.cert[0], second.cert.der());
    }
}
