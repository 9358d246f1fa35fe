//! Runs a query on MySQL or MariaDB. In the text protocol, the server formats every value.

use crate::address::{CONNECT_TIMEOUT, DatabaseAddress, TLS_HINT, TlsMode};
use crate::query::QueryRequest;
use crate::spool::{RowSpool, push_cell};
use docent_commands::error::{CliError, Result};
use mysql_async::consts::ColumnType;
use mysql_async::prelude::Queryable;
use mysql_async::{Conn, DriverError, Error, IoError, OptsBuilder, SslOpts, Value};
use std::io;

/// A `DATETIME` may hold UTC or the server's local time. The earlier clock misses no row of either.
const CLOCK_QUERY: &str = "SELECT 1000 * TIMESTAMPDIFF(SECOND, '1970-01-01', LEAST(NOW(), UTC_TIMESTAMP()))";
/// Without the last two, the server would cut `GROUP_CONCAT`, and perhaps the whole result, without an error.
const SESSION_SETTINGS: &str =
    "SET NAMES utf8mb4, time_zone = '+00:00', group_concat_max_len = 16777216, sql_select_limit = 18446744073709551615";
/// The errors that may pass: too many connections, a shutdown, lock timeouts, deadlocks, and interrupted queries.
const TRANSIENT_CODES: [u16; 8] = [1040, 1053, 1205, 1213, 1317, 1927, 1969, 3024];

/// Connects, and reads all rows of a query. The kind of an error that may pass is `Unavailable`.
pub(crate) async fn read(address: &DatabaseAddress, request: &QueryRequest<'_>) -> Result<RowSpool> {
    let options = OptsBuilder::default()
        .ip_or_hostname(address.host.as_str())
        .tcp_port(address.port)
        .socket(address.socket.as_deref())
        .prefer_socket(false)
        .db_name(Some(address.database.as_str()))
        .user(Some(address.user.as_str()))
        .pass(address.password.as_deref())
        .ssl_opts(tls_options(&address.tls));
    let Ok(connected) = tokio::time::timeout(CONNECT_TIMEOUT, Conn::new(options)).await else {
        return Err(CliError::unreachable("connecting timed out"));
    };
    let mut connection = connected.map_err(to_cli_error)?;
    let spool = copy_rows(&mut connection, request).await?;
    connection.disconnect().await.map_err(to_cli_error)?;
    Ok(spool)
}

async fn copy_rows(connection: &mut Conn, request: &QueryRequest<'_>) -> Result<RowSpool> {
    let server_now_ms: Option<i64> = connection.query_first(CLOCK_QUERY).await.map_err(to_cli_error)?;
    let statement = request.statement(server_now_ms.unwrap_or(0));
    // MariaDB runs only the first of the two comments, and MySQL only the second.
    let settings = format!(
        "{SESSION_SETTINGS} /*M! , max_statement_time = {} */ /*!50708 , max_execution_time = {} */",
        request.timeout.as_secs(),
        request.timeout.as_millis()
    );
    // The session is read-only too, because some statements end a transaction implicitly.
    for setup in [settings.as_str(), "SET SESSION TRANSACTION READ ONLY", "START TRANSACTION READ ONLY"] {
        connection.query_drop(setup).await.map_err(to_cli_error)?;
    }

    // Preparing also proves that the text is one statement, and so cannot make the session writable first.
    let columns = connection.prep(statement.as_str()).await.map_err(to_cli_error)?.columns();
    let names: Vec<String> = columns.iter().map(|column| column.name_str().into_owned()).collect();
    let mut spool = RowSpool::create(&names)?;
    let mut rows = connection.query_iter(statement.as_str()).await.map_err(to_cli_error)?;
    let mut line = Vec::new();
    while let Some(row) = rows.next().await.map_err(to_cli_error)? {
        line.clear();
        for (index, column) in row.columns_ref().iter().enumerate() {
            match row.as_ref(index) {
                Some(Value::Bytes(bytes)) => push_value(&mut line, column.column_type(), bytes),
                // The only other value of the text protocol is NULL.
                _ => push_cell(&mut line, b""),
            }
        }
        line.push(b'\n');
        spool.push_row(&line)?;
    }
    Ok(spool)
}

fn push_value(line: &mut Vec<u8>, column_type: ColumnType, bytes: &[u8]) {
    match column_type {
        ColumnType::MYSQL_TYPE_BIT => {
            let number = bytes.iter().fold(0_u64, |number, byte| (number << 8) | u64::from(*byte));
            push_cell(line, number.to_string().as_bytes());
        }
        // Older applications write the zero date instead of NULL.
        ColumnType::MYSQL_TYPE_DATE | ColumnType::MYSQL_TYPE_DATETIME | ColumnType::MYSQL_TYPE_TIMESTAMP
            if bytes.starts_with(b"0000-00-00") =>
        {
            push_cell(line, b"");
        }
        _ => push_cell(line, bytes),
    }
}

fn tls_options(mode: &TlsMode) -> Option<SslOpts> {
    match mode {
        TlsMode::Disabled => None,
        TlsMode::Unverified => Some(SslOpts::default().with_danger_accept_invalid_certs(true)),
        TlsMode::Verified(certificates) => {
            let roots = certificates.der_certificates().iter().map(|der| der.to_vec().into()).collect::<Vec<_>>();
            Some(SslOpts::default().with_disable_built_in_roots(true).with_root_certs(roots))
        }
    }
}

fn to_cli_error(error: Error) -> CliError {
    match error {
        Error::Server(refusal) if TRANSIENT_CODES.contains(&refusal.code) => CliError::unreachable(refusal.message),
        Error::Server(refusal) => CliError::failed(refusal.message),
        // rustls reports a refused certificate as invalid data.
        Error::Io(IoError::Io(cause)) if cause.kind() != io::ErrorKind::InvalidData => {
            CliError::unreachable(cause.to_string())
        }
        Error::Io(cause) => CliError::failed(cause.to_string()).with_hint(TLS_HINT),
        Error::Driver(DriverError::ConnectionClosed) => CliError::unreachable("the connection was closed"),
        Error::Driver(DriverError::NoClientSslFlagFromServer) => {
            CliError::failed("the server does not support TLS").with_hint(TLS_HINT)
        }
        other => CliError::failed(other.to_string()),
    }
}
