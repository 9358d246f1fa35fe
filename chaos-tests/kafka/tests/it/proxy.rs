//! A proxy that gives one mock broker what it lacks: TLS, SASL, and the list of aborted transactions in fetch
//! responses.
//!
//! The layouts of the messages are those of <https://kafka.apache.org/protocol>, and SCRAM is that of RFC 5802.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use ring::{digest, hmac, pbkdf2};
use rustls::pki_types::PrivateKeyDer;
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig, ServerConnection, StreamOwned};
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

pub(super) const USERNAME: &str = "docent";
pub(super) const PASSWORD: &str = "correct horse";
/// The version of fetch requests whose layout the proxy knows. The broker must be limited to it.
pub(super) const FETCH_VERSION: i16 = 4;

const FETCH: i16 = 1;
const METADATA: i16 = 3;
const FIND_COORDINATOR: i16 = 10;
const SASL_HANDSHAKE: i16 = 17;
const API_VERSIONS: i16 = 18;
const SASL_AUTHENTICATE: i16 = 36;
const SASL_AUTHENTICATION_FAILED: i16 = 58;
const SCRAM_SALT: &[u8] = b"salt of the test";
const SCRAM_ITERATIONS: u32 = 4_096;

/// What the proxy asks of its clients, and what it tells them.
#[derive(Clone, Default)]
pub(super) struct ProxyOptions {
    pub(super) needs_sasl: bool,
    pub(super) needs_client_certificate: bool,
    /// The offsets of an aborted transaction, from its first record to its marker. The topic must have one partition.
    pub(super) aborted_offsets: Option<RangeInclusive<i64>>,
}

/// Starts a proxy that runs as long as the process, and returns its address. Writes `broker-ca.pem`, `client.pem` and
/// `client.key` to `dir`.
pub(super) fn start(broker: &str, dir: &Path, options: ProxyOptions) -> String {
    let tls = Arc::new(create_certificates(dir, options.needs_client_certificate));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let broker = broker.to_owned();
    std::thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let Ok(broker) = TcpStream::connect(&broker) else { continue };
            let client = StreamOwned::new(ServerConnection::new(tls.clone()).unwrap(), socket);
            let sasl = if options.needs_sasl { SaslState::Start } else { SaslState::SignedIn };
            let connection = ProxyConnection { client, broker, port: address.port(), options: options.clone(), sasl };
            std::thread::spawn(move || connection.serve());
        }
    });
    address.to_string()
}

fn create_certificates(dir: &Path, needs_client_certificate: bool) -> ServerConfig {
    let mut ca_params = CertificateParams::default();
    ca_params.distinguished_name.push(DnType::CommonName, "CA of the test");
    ca_params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca_key = KeyPair::generate().unwrap();
    let ca = ca_params.self_signed(&ca_key).unwrap();
    let issuer = Issuer::new(ca_params, ca_key);
    std::fs::write(dir.join("broker-ca.pem"), ca.pem()).unwrap();

    let client_key = KeyPair::generate().unwrap();
    let client = CertificateParams::new(["client".to_owned()]).unwrap().signed_by(&client_key, &issuer).unwrap();
    std::fs::write(dir.join("client.pem"), client.pem()).unwrap();
    std::fs::write(dir.join("client.key"), client_key.serialize_pem()).unwrap();

    let provider = docent_security::tls_provider();
    let verifier = if needs_client_certificate {
        let mut roots = RootCertStore::empty();
        roots.add(ca.der().clone()).unwrap();
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone()).build().unwrap()
    } else {
        WebPkiClientVerifier::no_client_auth()
    };
    let server_key = KeyPair::generate().unwrap();
    let server = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap().signed_by(&server_key, &issuer).unwrap();
    let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let key = PrivateKeyDer::Pkcs8(server_key.serialize_der().into());
    builder.with_client_cert_verifier(verifier).with_single_cert(vec![server.der().clone()], key).unwrap()
}

enum SaslState {
    Start,
    Chosen {
        mechanism: String,
    },
    /// `transcript` holds the first messages of both sides.
    Challenged {
        mechanism: String,
        transcript: String,
    },
    SignedIn,
}

struct ProxyConnection {
    client: StreamOwned<ServerConnection, TcpStream>,
    broker: TcpStream,
    /// The proxy's own port.
    port: u16,
    options: ProxyOptions,
    sasl: SaslState,
}

impl ProxyConnection {
    /// Answers one request after the other, as a broker does, until either side closes its connection.
    fn serve(mut self) -> io::Result<()> {
        self.client.sock.set_nodelay(true)?;
        self.broker.set_nodelay(true)?;
        loop {
            let request = read_frame(&mut self.client)?;
            let api_key = read_i16(&request, 0);
            let version = read_i16(&request, 2);
            let correlation_id = &request[4..8];
            let client_id_bytes = read_i16(&request, 8).max(0) as usize;
            let body = &request[10 + client_id_bytes..];

            let response = match api_key {
                SASL_HANDSHAKE => [correlation_id, &self.choose_mechanism(body)].concat(),
                SASL_AUTHENTICATE => [correlation_id, &self.authenticate(body)].concat(),
                API_VERSIONS if version == 0 => add_sasl_versions(self.forward(&request)?),
                API_VERSIONS => self.forward(&request)?,
                _ if !matches!(self.sasl, SaslState::SignedIn) => return Ok(()),
                METADATA | FIND_COORDINATOR => {
                    let response = self.forward(&request)?;
                    self.advertise_proxy(response)?
                }
                FETCH => {
                    assert_eq!(version, FETCH_VERSION);
                    // The isolation level follows four numbers of 32 bits. As with Kafka, only level 1 gets the list.
                    let is_read_committed = body[16] == 1;
                    let aborted = self.options.aborted_offsets.clone().filter(|_| is_read_committed);
                    let response = self.forward(&request)?;
                    match aborted {
                        Some(offsets) => add_aborted_transaction(response, offsets),
                        None => response,
                    }
                }
                _ => self.forward(&request)?,
            };
            write_frame(&mut self.client, &response)?;
        }
    }

    fn forward(&mut self, request: &[u8]) -> io::Result<Vec<u8>> {
        write_frame(&mut self.broker, request)?;
        read_frame(&mut self.broker)
    }

    /// Replaces the broker's port after its host name, so that the client keeps to the proxy.
    fn advertise_proxy(&self, mut response: Vec<u8>) -> io::Result<Vec<u8>> {
        let broker_port = i32::from(self.broker.peer_addr()?.port());
        let broker_address = [b"127.0.0.1".as_slice(), &broker_port.to_be_bytes()].concat();
        if let Some(start) = response.windows(broker_address.len()).position(|bytes| bytes == broker_address) {
            let end = start + broker_address.len();
            response[end - 4..end].copy_from_slice(&i32::from(self.port).to_be_bytes());
        }
        Ok(response)
    }

    /// Accepts the mechanism of a handshake. The response has no error, and a list with that mechanism.
    fn choose_mechanism(&mut self, body: &[u8]) -> Vec<u8> {
        self.sasl = SaslState::Chosen { mechanism: String::from_utf8(body[2..].to_vec()).unwrap() };
        [&0_i16.to_be_bytes()[..], &1_i32.to_be_bytes(), body].concat()
    }

    /// Returns the response of version 0: an error code, an error message and the mechanism's reply.
    fn authenticate(&mut self, body: &[u8]) -> Vec<u8> {
        let (code, message, reply) = match self.next_sasl_step(std::str::from_utf8(&body[4..]).unwrap()) {
            Some(reply) => (0, "", reply),
            None => (SASL_AUTHENTICATION_FAILED, "invalid credentials", String::new()),
        };
        let message_length = (message.len() as i16).to_be_bytes();
        let reply_length = (reply.len() as i32).to_be_bytes();
        [&code.to_be_bytes()[..], &message_length, message.as_bytes(), &reply_length, reply.as_bytes()].concat()
    }

    /// Returns the reply to a message of the client, or `None` if its credentials are wrong.
    fn next_sasl_step(&mut self, message: &str) -> Option<String> {
        let reply = match std::mem::replace(&mut self.sasl, SaslState::Start) {
            SaslState::Chosen { mechanism } if mechanism == "PLAIN" => {
                (message == format!("\0{USERNAME}\0{PASSWORD}")).then(String::new)?
            }
            SaslState::Chosen { mechanism } => {
                let client_first = message.strip_prefix("n,,")?;
                let nonce = client_first.strip_prefix(&format!("n={USERNAME},r="))?;
                let challenge = format!("r={nonce}proxy,s={},i={SCRAM_ITERATIONS}", BASE64_STANDARD.encode(SCRAM_SALT));
                self.sasl = SaslState::Challenged { mechanism, transcript: format!("{client_first},{challenge}") };
                return Some(challenge);
            }
            SaslState::Challenged { mechanism, transcript } => check_scram_proof(&mechanism, &transcript, message)?,
            SaslState::Start | SaslState::SignedIn => return None,
        };
        self.sasl = SaslState::SignedIn;
        Some(reply)
    }
}

/// Checks the client's final message of SCRAM, and returns the server's.
fn check_scram_proof(mechanism: &str, transcript: &str, client_final: &str) -> Option<String> {
    let (derivation, signing) = match mechanism {
        "SCRAM-SHA-256" => (pbkdf2::PBKDF2_HMAC_SHA256, hmac::HMAC_SHA256),
        "SCRAM-SHA-512" => (pbkdf2::PBKDF2_HMAC_SHA512, hmac::HMAC_SHA512),
        _ => return None,
    };
    let sign = |key: &[u8], text: &str| hmac::sign(&hmac::Key::new(signing, key), text.as_bytes()).as_ref().to_vec();
    let mut salted_password = vec![0; signing.digest_algorithm().output_len()];
    let iterations = SCRAM_ITERATIONS.try_into().unwrap();
    pbkdf2::derive(derivation, iterations, SCRAM_SALT, PASSWORD.as_bytes(), &mut salted_password);

    let (without_proof, proof) = client_final.split_once(",p=")?;
    let signed_text = format!("{transcript},{without_proof}");
    let client_key = sign(&salted_password, "Client Key");
    let client_signature = sign(digest::digest(signing.digest_algorithm(), &client_key).as_ref(), &signed_text);
    let expected_proof: Vec<u8> = client_key.iter().zip(client_signature).map(|(key, mask)| key ^ mask).collect();
    let server_signature = sign(&sign(&salted_password, "Server Key"), &signed_text);
    (proof == BASE64_STANDARD.encode(expected_proof)).then(|| format!("v={}", BASE64_STANDARD.encode(server_signature)))
}

/// Appends the requests of SASL, each with its lowest and highest version, to the list of supported requests.
fn add_sasl_versions(mut response: Vec<u8>) -> Vec<u8> {
    let count = i32::from_be_bytes(response[6..10].try_into().unwrap());
    response[6..10].copy_from_slice(&(count + 2).to_be_bytes());
    response.extend([SASL_HANDSHAKE, 0, 1, SASL_AUTHENTICATE, 0, 0].into_iter().flat_map(i16::to_be_bytes));
    response
}

/// Lists the aborted transaction in a response for one partition, if its batch of records belongs to it. The mock
/// broker sends one batch at a time.
fn add_aborted_transaction(response: Vec<u8>, offsets: RangeInclusive<i64>) -> Vec<u8> {
    // The topic's name follows the correlation id, the throttle time and the number of topics.
    let topic_end = 14 + read_i16(&response, 12) as usize;
    // Then come the number of partitions, the partition, its error code, its high watermark and its last stable offset.
    let list_start = topic_end + 4 + 4 + 2 + 8 + 8;
    // The batch follows the empty list and its own length.
    let batch = &response[list_start + 8..];
    if batch.is_empty() || !offsets.contains(&i64::from_be_bytes(batch[..8].try_into().unwrap())) {
        return response;
    }
    let producer_id = &batch[43..51];
    let list = [&1_i32.to_be_bytes()[..], producer_id, &offsets.start().to_be_bytes()].concat();
    [&response[..list_start], &list, &response[list_start + 4..]].concat()
}

fn read_i16(bytes: &[u8], position: usize) -> i16 {
    i16::from_be_bytes([bytes[position], bytes[position + 1]])
}

fn read_frame(stream: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut frame = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut frame)?;
    Ok(frame)
}

fn write_frame(stream: &mut impl Write, frame: &[u8]) -> io::Result<()> {
    stream.write_all(&[&(frame.len() as u32).to_be_bytes(), frame].concat())?;
    stream.flush()
}
