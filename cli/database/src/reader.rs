//! Runs the queries of a command. Each has its own connection, so there is none to repair after a failover.

use crate::address::{DatabaseAddress, DatabaseEngine};
use crate::position::SourcePosition;
use crate::query::{QueryRequest, SqlQuery};
use crate::{mysql, postgres};
use docent_commands::commands::import::database::OrderColumns;
use docent_commands::database_flags::{DatabaseFlags, DatabaseRows, QueryRows};
use docent_commands::error::{CliError, Result};
use docent_commands::import::reconciliation::stable_hash;
use docent_types::schema::orders::find_time_zone;
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use jiff::tz::TimeZone;
use std::time::Duration;

/// The length to which an address is cut in the import registry, whose entries are short.
const MAX_ADDRESS_BYTES: usize = 400;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum QueryKind {
    Items,
    Users,
    Events,
}

impl QueryKind {
    pub(crate) fn flag(self) -> &'static str {
        match self {
            QueryKind::Items => "--items-query",
            QueryKind::Users => "--users-query",
            QueryKind::Events => "--events-query",
        }
    }
}

/// A database and its queries.
pub(crate) struct DatabaseReader {
    address: DatabaseAddress,
    items: Option<SqlQuery>,
    users: Option<SqlQuery>,
    events: Option<SqlQuery>,
    pub(crate) time_zone: Option<TimeZone>,
    timeout: Duration,
}

impl DatabaseReader {
    /// Checks the flags and reads their files, without connecting.
    pub(crate) fn new(flags: &DatabaseFlags) -> Result<DatabaseReader> {
        let items = SqlQuery::from_flag("items-query", flags.items_query.as_deref())?;
        if items.as_ref().is_some_and(SqlQuery::has_since) {
            return Err(CliError::usage("--items-query cannot use :since, because unchanged items would seem missing")
                .with_hint("select all items; the connector writes only those that differ"));
        }
        Ok(DatabaseReader {
            address: DatabaseAddress::from_flags(flags)?,
            items,
            users: SqlQuery::from_flag("users-query", flags.users_query.as_deref())?,
            events: SqlQuery::from_flag("events-query", flags.events_query.as_deref())?,
            time_zone: flags.time_zone.as_deref().map(find_time_zone).transpose()?,
            timeout: Duration::from_secs(flags.query_timeout),
        })
    }

    /// Names the database and the queries that may have a position, so that a changed query starts from the beginning.
    pub(crate) fn identity(&self) -> String {
        let texts = [&self.users, &self.events].map(|query| query.as_ref().map_or("", |query| query.text.as_str()));
        let hash = blake3::hash(texts.join("\0").as_bytes()).to_string();
        let address = self.address.to_string();
        format!("{} #{}", &address[..address.floor_char_boundary(MAX_ADDRESS_BYTES)], &hash[..8])
    }

    /// Returns the id that marks this connector's lines. Another query has another, and so removes none of them.
    pub(crate) fn connector_id(&self) -> u64 {
        let query = self.events.as_ref().map_or("", |query| query.text.as_str());
        stable_hash(&format!("{} {query}", self.address))
    }

    /// Returns true if the query of events uses `:since`, and so needs no period of its own.
    pub(crate) fn has_incremental_events(&self) -> bool {
        self.events.as_ref().is_some_and(SqlQuery::has_since)
    }

    /// Returns true if the query of users may select their consent.
    pub(crate) fn may_read_consent(&self) -> bool {
        self.users
            .as_ref()
            .is_some_and(|query| query.text.contains('*') || query.text.to_lowercase().contains("consent"))
    }

    /// Reads all rows of all queries, or fails.
    pub(crate) async fn read_all(&self) -> Result<DatabaseRows> {
        // The items come last, so that they include every new product that an order names.
        let events = self.read(QueryKind::Events, None).await?;
        let users = self.read(QueryKind::Users, None).await?;
        let items = self.read(QueryKind::Items, None).await?;
        Ok(DatabaseRows { items, users, events })
    }

    /// Runs a query if the command has it. `since_ms` is by the server's clock, and `None` asks for all rows.
    pub(crate) async fn read(&self, kind: QueryKind, since_ms: Option<i64>) -> Result<Option<QueryRows>> {
        self.read_rows(kind, since_ms, None).await
    }

    /// Reads all lines of the orders of which a line has changed.
    pub(crate) async fn read_whole_orders(
        &self,
        since_ms: i64,
        mut columns: OrderColumns,
    ) -> Result<Option<QueryRows>> {
        let quote = match self.address.engine {
            DatabaseEngine::Postgres => "\"",
            DatabaseEngine::Mysql => "`",
        };
        for name in columns.key.iter_mut().chain(&mut columns.times) {
            *name = format!("{quote}{}{quote}", name.replace(quote, &quote.repeat(2)));
        }
        self.read_rows(QueryKind::Events, Some(since_ms), Some(columns)).await
    }

    async fn read_rows(
        &self,
        kind: QueryKind,
        since_ms: Option<i64>,
        order_columns: Option<OrderColumns>,
    ) -> Result<Option<QueryRows>> {
        let query = match kind {
            QueryKind::Items => &self.items,
            QueryKind::Users => &self.users,
            QueryKind::Events => &self.events,
        };
        let Some(query) = query else { return Ok(None) };
        let time_zone = self.time_zone.as_ref();
        let request = QueryRequest { query, since_ms, time_zone, order_columns, timeout: self.timeout };
        let reading = match self.address.engine {
            DatabaseEngine::Postgres => postgres::read(&self.address, &request).boxed_local(),
            DatabaseEngine::Mysql => mysql::read(&self.address, &request).boxed_local(),
        };
        let spool = self.run(kind.flag(), reading).await?;
        spool.finish(query.name).map(Some)
    }

    /// Asks the server how current its rows are.
    pub(crate) async fn read_position(&self) -> Result<SourcePosition> {
        let reading = match self.address.engine {
            DatabaseEngine::Postgres => postgres::read_position(&self.address).boxed_local(),
            DatabaseEngine::Mysql => mysql::read_position(&self.address).boxed_local(),
        };
        self.run("connecting", reading).await
    }

    async fn run<T>(&self, action: &str, reading: LocalBoxFuture<'_, Result<T>>) -> Result<T> {
        let result = match tokio::time::timeout(self.timeout, reading).await {
            Ok(result) => result,
            Err(_) => Err(CliError::unreachable("the query timed out").with_hint("allow more with --query-timeout")),
        };
        result.map_err(|mut failure| {
            failure.error.message = format!("{action} failed on {}: {}", self.address, failure.error.message);
            failure
        })
    }
}
