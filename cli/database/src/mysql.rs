//! Runs a query on MySQL or MariaDB. In the text protocol, the server formats every value.

use crate::address::{CONNECT_TIMEOUT, DatabaseAddress, TLS_HINT, TlsMode};
use crate::mysql_tls::TlsRelay;
use crate::position::{ReplicationState, SourcePosition};
use crate::query::QueryRequest;
use crate::spool::{RowSpool, push_cell};
use crate::time_zone::to_utc;
use docent_commands::error::{CliError, Result};
use jiff::tz::TimeZone;
use mysql_async::consts::ColumnType;
use mysql_async::prelude::Queryable;
use mysql_async::{Column, Conn, DriverError, Error, IoError, OptsBuilder, Row, SslOpts, Value};
use std::io;

const CLOCK_QUERY: &str = "SELECT 1000 * UNIX_TIMESTAMP(), @@read_only";
/// The character set of columns that hold bytes, and the length of a UUID in them.
const BINARY_CHARACTER_SET: u16 = 63;
const UUID_BYTES: u32 = 16;
/// Without the last two, the server would cut `GROUP_CONCAT`, and perhaps the whole result, without an error.
const SESSION_SETTINGS: &str =
    "SET NAMES utf8mb4, time_zone = '+00:00', group_concat_max_len = 16777216, sql_select_limit = 18446744073709551615";
/// The errors that may pass: too many connections, a shutdown, lock timeouts, deadlocks, and interrupted queries.
const TRANSIENT_CODES: [u16; 8] = [1040, 1053, 1205, 1213, 1317, 1927, 1969, 3024];

/// Connects, and reads all rows of a query. The kind of an error that may pass is `Unavailable`.
pub(crate) async fn read(address: &DatabaseAddress, request: &QueryRequest<'_>) -> Result<RowSpool> {
    let (mut connection, _relay) = connect(address).await?;
    let spool = copy_rows(&mut connection, request).await?;
    connection.disconnect().await.map_err(to_cli_error)?;
    Ok(spool)
}

/// Connects, and asks how current the server's rows are.
pub(crate) async fn read_position(address: &DatabaseAddress) -> Result<SourcePosition> {
    let (mut connection, _relay) = connect(address).await?;
    let clock: Option<(i64, String)> = connection.query_first(CLOCK_QUERY).await.map_err(to_cli_error)?;
    let Some((now_ms, read_only)) = clock else { return Err(CliError::failed("the server did not tell its time")) };
    let mut position = SourcePosition::for_primary(now_ms);
    let channels: Result<Vec<Row>, Error> = connection.query("SHOW REPLICA STATUS").await;
    match channels {
        Ok(channels) => {
            for channel in &channels {
                let applied_ms = replica_lag_s(channel).map_or(0, |lag_s| now_ms - i64::from(lag_s) * 1_000);
                if applied_ms < position.applied_ms {
                    position = SourcePosition { now_ms, applied_ms, replication: ReplicationState::Behind };
                }
            }
        }
        // The statement needs a privilege that the account on a primary can do without.
        Err(Error::Server(_)) if matches!(read_only.as_str(), "0" | "OFF") => {}
        Err(Error::Server(_)) => position.replication = ReplicationState::Unknown,
        Err(error) => return Err(to_cli_error(error)),
    }
    connection.disconnect().await.map_err(to_cli_error)?;
    Ok(position)
}

/// Returns `None` if the replication has stopped. MySQL and MariaDB name the column differently.
fn replica_lag_s(channel: &Row) -> Option<u32> {
    let names = ["Seconds_Behind_Source", "Seconds_Behind_Master"];
    names.into_iter().find_map(|name| channel.get_opt::<u32, &str>(name))?.ok()
}

/// Returns the connection, and the relay that must live as long as it does.
async fn connect(address: &DatabaseAddress) -> Result<(Conn, Option<TlsRelay>)> {
    let Ok(connected) = tokio::time::timeout(CONNECT_TIMEOUT, open_connection(address)).await else {
        return Err(CliError::unreachable("connecting timed out"));
    };
    connected.map_err(to_cli_error)
}

async fn open_connection(address: &DatabaseAddress) -> Result<(Conn, Option<TlsRelay>), Error> {
    let options = OptsBuilder::default()
        .ip_or_hostname(address.host.as_str())
        .tcp_port(address.port)
        .socket(address.socket.as_deref())
        .prefer_socket(false)
        .db_name(Some(address.database.as_str()))
        .user(Some(address.user.as_str()))
        .pass(address.password.as_deref());
    if matches!(address.tls, TlsMode::Disabled) {
        return Ok((Conn::new(options).await?, None));
    }
    let relay = TlsRelay::start(address).await?;
    match Conn::new(options.socket(Some(relay.socket.as_str())).ssl_opts(SslOpts::default())).await {
        Ok(connection) => Ok((connection, Some(relay))),
        Err(error @ (Error::Io(_) | Error::Driver(DriverError::ConnectionClosed))) => {
            Err(relay.handshake_error().await.map_or(error, Error::from))
        }
        Err(error) => Err(error),
    }
}

async fn copy_rows(connection: &mut Conn, request: &QueryRequest<'_>) -> Result<RowSpool> {
    let statement = request.statement();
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
    let local_columns = columns.iter().filter(|column| column.column_type() == ColumnType::MYSQL_TYPE_DATETIME);
    spool.local_time_columns = local_columns.map(|column| column.name_str().into_owned()).collect();
    let mut rows = connection.query_iter(statement.as_str()).await.map_err(to_cli_error)?;
    let mut line = Vec::new();
    while let Some(row) = rows.next().await.map_err(to_cli_error)? {
        line.clear();
        for (index, column) in row.columns_ref().iter().enumerate() {
            match row.as_ref(index) {
                Some(Value::Bytes(bytes)) => push_value(&mut line, column, bytes, request.time_zone),
                // The only other value of the text protocol is NULL.
                _ => push_cell(&mut line, b""),
            }
        }
        line.push(b'\n');
        spool.push_row(&line)?;
    }
    Ok(spool)
}

fn push_value(line: &mut Vec<u8>, column: &Column, bytes: &[u8], time_zone: Option<&TimeZone>) {
    match column.column_type() {
        ColumnType::MYSQL_TYPE_BIT => {
            let number = bytes.iter().fold(0_u64, |number, byte| (number << 8) | u64::from(*byte));
            push_cell(line, number.to_string().as_bytes());
        }
        ColumnType::MYSQL_TYPE_DATE => push_time(line, bytes, None),
        // It comes in the session's zone. Unless the cell says so, it would be read in that of the collection.
        ColumnType::MYSQL_TYPE_TIMESTAMP => push_time(line, bytes, Some(&TimeZone::UTC)),
        ColumnType::MYSQL_TYPE_DATETIME => push_time(line, bytes, time_zone),
        ColumnType::MYSQL_TYPE_VECTOR => push_cell(line, vector_text(bytes).as_bytes()),
        ColumnType::MYSQL_TYPE_STRING
        | ColumnType::MYSQL_TYPE_VAR_STRING
        | ColumnType::MYSQL_TYPE_BLOB
        | ColumnType::MYSQL_TYPE_GEOMETRY
            if is_binary(column, bytes) =>
        {
            let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            push_cell(line, digits.as_bytes());
        }
        _ => push_cell(line, bytes),
    }
}

/// Older applications write the zero date instead of NULL, and zero for a month or a day that they do not know.
fn push_time(line: &mut Vec<u8>, bytes: &[u8], time_zone: Option<&TimeZone>) {
    if bytes.starts_with(b"0000-00-00") {
        push_cell(line, b"");
        return;
    }
    let time = String::from_utf8_lossy(bytes).replace("-00", "-01");
    let in_utc = time_zone.and_then(|zone| to_utc(time.as_bytes(), zone));
    push_cell(line, in_utc.unwrap_or(time).as_bytes());
}

/// Writes a `VECTOR`, which is sent as little-endian floats even in the text protocol, as a list.
fn vector_text(bytes: &[u8]) -> String {
    let (floats, _) = bytes.as_chunks::<4>();
    let numbers: Vec<String> = floats.iter().map(|float| f32::from_le_bytes(*float).to_string()).collect();
    format!("[{}]", numbers.join(","))
}

/// Some applications keep text in binary columns, whereas the bytes of a UUID are valid text only by chance.
fn is_binary(column: &Column, bytes: &[u8]) -> bool {
    let is_uuid = column.column_length() == UUID_BYTES && bytes.len() == UUID_BYTES as usize;
    let is_geometry = column.column_type() == ColumnType::MYSQL_TYPE_GEOMETRY;
    column.character_set() == BINARY_CHARACTER_SET && (is_uuid || is_geometry || std::str::from_utf8(bytes).is_err())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_dates_the_ends_of_time_and_vectors_become_readable_cells() {
        let zone = TimeZone::posix("CET-1").unwrap();
        let vector = [0.5_f32.to_le_bytes(), (-2.0_f32).to_le_bytes()].concat();
        let cases: [(ColumnType, &[u8], &str); 6] = [
            (ColumnType::MYSQL_TYPE_DATE, b"0000-00-00", ""),
            (ColumnType::MYSQL_TYPE_DATE, b"2020-00-00", "2020-01-01"),
            (ColumnType::MYSQL_TYPE_DATETIME, b"2020-03-00 12:00:00", "2020-03-01T11:00:00Z"),
            (ColumnType::MYSQL_TYPE_DATETIME, b"0001-01-01 00:00:00", "0001-01-01 00:00:00"),
            (ColumnType::MYSQL_TYPE_DATETIME, b"9999-12-31 23:59:59", "9999-12-31 23:59:59"),
            (ColumnType::MYSQL_TYPE_VECTOR, &vector, "[0.5,-2]"),
        ];
        for (column_type, bytes, expected) in cases {
            let mut line = Vec::new();
            push_value(&mut line, &Column::new(column_type), bytes, Some(&zone));
            assert_eq!(String::from_utf8(line).unwrap(), format!("\"{expected}\""));
        }
    }
}
