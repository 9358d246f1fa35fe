//! Runs a query on PostgreSQL. The server writes the CSV itself, so every type has a text and no row is decoded here.

use crate::address::{CONNECT_TIMEOUT, DatabaseAddress, TLS_HINT, TlsMode};
use crate::position::{ReplicationState, SourcePosition};
use crate::query::QueryRequest;
use crate::spool::RowSpool;
use crate::tls;
use docent_commands::error::{CliError, Result};
use futures::StreamExt;
use jiff::tz::TimeZone;
use std::error::Error as _;
use std::io;
use std::pin::pin;
use tokio_postgres::config::SslMode;
use tokio_postgres::{Client, Config, SimpleQueryMessage};
use tokio_postgres_rustls::MakeRustlsConnect;

const CLOCK_QUERY: &str = "SELECT (1000 * extract(epoch FROM now()))::int8, pg_is_in_recovery()";
/// Returns a standby's last commit, and whether it has caught up. It needs no privilege.
const STANDBY_QUERY: &str = "SELECT (1000 * extract(epoch FROM pg_last_xact_replay_timestamp()))::int8, \
    EXISTS (SELECT FROM pg_stat_wal_receiver) AND (pg_last_wal_receive_lsn() <= pg_last_wal_replay_lsn()) IS TRUE";
/// The classes of SQLSTATE that may pass: a lost connection, a conflict, a lack of resources, and a shutdown.
const TRANSIENT_CLASSES: [&str; 4] = ["08", "40", "53", "57"];
/// The names of types, as `pg_typeof` writes them.
const LOCAL_TIME_TYPE: &str = "timestamp without time zone";
const TIME_TYPES: [&str; 3] = ["date", "timestamp with time zone", LOCAL_TIME_TYPE];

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
    let connecting = config.connect(MakeRustlsConnect::new(tls::client_config(&address.tls)));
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

    let names = read_column_names(&client, &statement).await.map_err(to_cli_error)?;
    let mut spool = RowSpool::create(&names)?;
    let columns: Vec<String> = names.iter().map(|name| format!("\"{}\"", name.replace('"', "\"\""))).collect();
    let types = read_column_types(&client, &statement, &columns).await.map_err(to_cli_error)?;
    let local_columns = names.iter().zip(&types).filter(|(_, type_name)| *type_name == LOCAL_TIME_TYPE);
    spool.local_time_columns = local_columns.map(|(name, _)| name.clone()).collect();
    let mut cells = Vec::new();
    for (column, type_name) in columns.iter().zip(&types) {
        cells.push(cell_expression(column, type_name, request.time_zone));
    }
    let copy = format!("COPY (SELECT {} FROM (\n{statement}\n) AS result) TO STDOUT (FORMAT csv)", cells.join(", "));
    let rows = client.copy_out(copy.as_str()).await.map_err(to_cli_error)?;
    let mut rows = pin!(rows);
    while let Some(row) = rows.next().await {
        spool.push_row(&row.map_err(to_cli_error)?)?;
    }
    client.batch_execute("ROLLBACK").await.map_err(to_cli_error)?;
    Ok(spool)
}

/// Returns the names of a query's columns without running it.
///
/// The query is not prepared. For an enum or another type of the user's, the driver would then prepare look-ups that it
/// never closes, and behind a pooler their names would collide with those of the next run.
async fn read_column_names(client: &Client, statement: &str) -> Result<Vec<String>, tokio_postgres::Error> {
    // This also proves that the text is one whole query, which cannot leave the parentheses that are put around it.
    client.execute_typed(&format!("DECLARE docent_columns CURSOR FOR\n{statement}"), &[]).await?;
    let mut names = Vec::new();
    for message in client.simple_query("FETCH 0 FROM docent_columns; CLOSE docent_columns").await? {
        if let SimpleQueryMessage::RowDescription(columns) = message {
            names.extend(columns.iter().map(|column| column.name().to_owned()));
        }
    }
    Ok(names)
}

/// Returns the type of each of a query's quoted `columns` without running it.
async fn read_column_types(
    client: &Client,
    statement: &str,
    columns: &[String],
) -> Result<Vec<String>, tokio_postgres::Error> {
    // `COALESCE` turns a domain into its base type.
    let types: Vec<String> = columns.iter().map(|column| format!("pg_typeof(COALESCE({column}, NULL))")).collect();
    let types = types.join(", ");
    let query =
        format!("SELECT ARRAY[{types}]::text[] FROM (SELECT) AS one LEFT JOIN (\n{statement}\n) AS result ON false");
    client.query_typed_one(&query, &[]).await?.try_get(0)
}

/// Spells out flags and lists. As `t` or `{a}`, they would be recognized only if other rows gave more evidence.
fn cell_expression(column: &str, type_name: &str, time_zone: Option<&TimeZone>) -> String {
    if type_name == "boolean" || type_name.ends_with("[]") {
        return format!("to_json({column})");
    }
    if !TIME_TYPES.contains(&type_name) {
        return column.to_owned();
    }
    let time = match time_zone.and_then(TimeZone::iana_name).filter(|_| type_name == LOCAL_TIME_TYPE) {
        Some(zone) if zone.contains('/') => format!("{column} AT TIME ZONE '{zone}'"),
        // A name such as CET is also an abbreviation with a fixed offset. The colon asks for the zone, as in TZ.
        Some(zone) => format!("{column} AT TIME ZONE ':{zone}'"),
        None => column.to_owned(),
    };
    // Times are read with years of four digits, which the infinities and the years BC lack. The first instant of the
    // year 1 stands for a missing time in every zone.
    format!(
        "CASE WHEN {column} >= '9999-12-31' THEN '9999-12-31' WHEN {column} = '0001-01-01' THEN '0001-01-01' \
         WHEN {column} < '0001-01-01' THEN '1970-01-01' ELSE {time} END"
    )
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
