//! Runs a query on PostgreSQL. The server writes the CSV itself, so every type has a text and no row is decoded here.

use crate::address::{CONNECT_TIMEOUT, DatabaseAddress, TLS_HINT, TlsMode};
use crate::position::{ReplicationState, SourcePosition};
use crate::query::QueryRequest;
use crate::spool::RowSpool;
use docent_commands::error::{CliError, Result};
use futures::StreamExt;
use jiff::tz::TimeZone;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::error::Error as _;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use tokio_postgres::config::SslMode;
use tokio_postgres::types::{Kind, Type};
use tokio_postgres::{Client, Column, Config};
use tokio_postgres_rustls::MakeRustlsConnect;

const CLOCK_QUERY: &str = "SELECT (1000 * extract(epoch FROM now()))::int8, pg_is_in_recovery()";
/// Returns a standby's last commit, and whether it has caught up. It needs no privilege.
const STANDBY_QUERY: &str = "SELECT (1000 * extract(epoch FROM pg_last_xact_replay_timestamp()))::int8, \
    EXISTS (SELECT FROM pg_stat_wal_receiver) AND (pg_last_wal_receive_lsn() <= pg_last_wal_replay_lsn()) IS TRUE";
/// The classes of SQLSTATE that may pass: a lost connection, a conflict, a lack of resources, and a shutdown.
const TRANSIENT_CLASSES: [&str; 4] = ["08", "40", "53", "57"];

/// Connects, and reads all rows of a query. The kind of an error that may pass is `Unavailable`.
pub(crate) async fn read(address: &DatabaseAddress, request: &QueryRequest<'_>) -> Result<RowSpool> {
    let (client, connection) = connect(address).await?;
    let (spool, _) = futures::future::join(copy_rows(client, request), connection).await;
    spool
}

/// Connects, and asks how current the server's rows are.
pub(crate) async fn read_position(address: &DatabaseAddress) -> Result<SourcePosition> {
    let (client, connection) = connect(address).await?;
    let (position, _) = futures::future::join(query_position(client), connection).await;
    position.map_err(to_cli_error)
}

/// The returned future does the client's I/O, and ends once the client is dropped. If it fails, so do the calls.
async fn connect(address: &DatabaseAddress) -> Result<(Client, impl Future)> {
    let mut config = Config::new();
    match &address.socket {
        Some(directory) => config.host_path(directory),
        None => config.host(address.host.as_str()),
    };
    config.port(address.port).dbname(address.database.as_str()).user(address.user.as_str()).application_name("docent");
    config.ssl_mode(if matches!(address.tls, TlsMode::Disabled) { SslMode::Disable } else { SslMode::Require });
    if let Some(password) = &address.password {
        config.password(password);
    }
    let connecting = config.connect(MakeRustlsConnect::new(tls_config(&address.tls)));
    let Ok(connected) = tokio::time::timeout(CONNECT_TIMEOUT, connecting).await else {
        return Err(CliError::unreachable("connecting timed out"));
    };
    connected.map_err(to_cli_error)
}

async fn query_position(client: Client) -> Result<SourcePosition, tokio_postgres::Error> {
    // Behind a pooler, a prepared statement exists only within its transaction.
    client.batch_execute("BEGIN READ ONLY").await?;
    let clock = client.query_one(CLOCK_QUERY, &[]).await?;
    let mut position = SourcePosition::for_primary(clock.try_get::<usize, i64>(0)?);
    let is_standby = clock.try_get::<usize, bool>(1)?;
    drop(clock);
    if is_standby {
        match client.query_one(STANDBY_QUERY, &[]).await {
            Ok(standby) => {
                let last_commit_ms = standby.try_get::<usize, Option<i64>>(0)?;
                let has_caught_up = standby.try_get::<usize, bool>(1)?;
                if has_caught_up {
                    position.applied_ms = last_commit_ms.unwrap_or(position.now_ms);
                } else {
                    position.applied_ms = last_commit_ms.unwrap_or(0);
                    position.replication = ReplicationState::Behind;
                }
            }
            // Some hosted services replicate in their own way, and refuse these functions.
            Err(error) if error.as_db_error().is_some() => position.replication = ReplicationState::Unknown,
            Err(error) => return Err(error),
        }
    }
    client.batch_execute("ROLLBACK").await?;
    Ok(position)
}

async fn copy_rows(client: Client, request: &QueryRequest<'_>) -> Result<RowSpool> {
    client.batch_execute("BEGIN READ ONLY").await.map_err(to_cli_error)?;
    let statement = request.statement();
    // The settings end with the transaction, so a pooler does not pass them on to the application.
    let timeout_ms = request.timeout.as_millis();
    let settings =
        format!("SET LOCAL timezone = 'UTC'; SET LOCAL datestyle = 'ISO'; SET LOCAL statement_timeout = {timeout_ms}");
    client.batch_execute(&settings).await.map_err(to_cli_error)?;

    // Preparing also proves that the text is one whole statement, which cannot leave its parentheses below.
    let prepared = client.prepare(&statement).await.map_err(to_cli_error)?;
    let names: Vec<String> = prepared.columns().iter().map(|column| column.name().to_owned()).collect();
    let cells: Vec<String> =
        prepared.columns().iter().map(|column| cell_expression(column, request.time_zone)).collect();
    let has_local_times = prepared.columns().iter().any(|column| *column.type_() == Type::TIMESTAMP);
    drop(prepared);
    let mut spool = RowSpool::create(&names, has_local_times)?;
    let copy = format!("COPY (SELECT {} FROM (\n{statement}\n) AS result) TO STDOUT (FORMAT csv)", cells.join(", "));
    let rows = client.copy_out(copy.as_str()).await.map_err(to_cli_error)?;
    let mut rows = pin!(rows);
    while let Some(row) = rows.next().await {
        spool.push_row(&row.map_err(to_cli_error)?)?;
    }
    client.batch_execute("ROLLBACK").await.map_err(to_cli_error)?;
    Ok(spool)
}

/// Spells out flags and lists. As `t` or `{a}`, they would be recognized only if other rows gave more evidence.
fn cell_expression(column: &Column, time_zone: Option<&TimeZone>) -> String {
    let name = format!("\"{}\"", column.name().replace('"', "\"\""));
    if *column.type_() == Type::BOOL || matches!(column.type_().kind(), Kind::Array(_)) {
        return format!("to_json({name})");
    }
    if *column.type_() == Type::TIMESTAMP
        && let Some(zone) = time_zone.and_then(TimeZone::iana_name)
    {
        return format!("{name} AT TIME ZONE '{zone}'");
    }
    name
}

fn to_cli_error(error: tokio_postgres::Error) -> CliError {
    if let Some(refusal) = error.as_db_error() {
        let is_transient = TRANSIENT_CLASSES.iter().any(|class| refusal.code().code().starts_with(*class));
        let message = refusal.message();
        let failure = if is_transient { CliError::unreachable(message) } else { CliError::failed(message) };
        return CliError { hint: refusal.hint().map(str::to_owned), ..failure };
    }
    let message = match error.source() {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    };
    // rustls reports a refused certificate as invalid data.
    let io_error = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
    if error.is_closed() || io_error.is_some_and(|cause| cause.kind() != io::ErrorKind::InvalidData) {
        CliError::unreachable(message)
    } else if message.contains("TLS") {
        CliError::failed(message).with_hint(TLS_HINT)
    } else {
        CliError::failed(message)
    }
}

#[expect(deprecated, reason = "the builder takes the only provider that is compiled, as the driver for MySQL does")]
fn tls_config(mode: &TlsMode) -> ClientConfig {
    if let TlsMode::Verified(certificates) = mode {
        return certificates.client_config();
    }
    let mut config = ClientConfig::builder().with_root_certificates(RootCertStore::empty()).with_no_client_auth();
    let mut issuers = None;
    if let TlsMode::VerifiedIssuer(certificates) = mode {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.der_certificates().iter().cloned());
        issuers = Some(roots);
    }
    let verifier = AnyNameVerifier { issuers, algorithms: config.crypto_provider().signature_verification_algorithms };
    config.dangerous().set_certificate_verifier(Arc::new(verifier));
    config
}

/// Implements `sslmode=require` and `verify-ca` as libpq does: the server must have the key of the certificate that it
/// presents, which must be from one of the issuers if there are any.
#[derive(Debug)]
struct AnyNameVerifier {
    issuers: Option<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for AnyNameVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if let Some(issuers) = &self.issuers {
            let parsed = ParsedCertificate::try_from(certificate)?;
            verify_server_cert_signed_by_trust_anchor(&parsed, issuers, intermediates, now, self.algorithms.all)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
