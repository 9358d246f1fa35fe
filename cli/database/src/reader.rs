//! Runs the queries of a command. Each has its own connection, so there is none to repair after a failover.

use crate::address::{DatabaseAddress, DatabaseEngine};
use crate::query::{QueryRequest, SqlQuery};
use crate::spool::RowSpool;
use crate::{mysql, postgres};
use docent_commands::database_flags::{DatabaseFlags, DatabaseRows, QueryRows};
use docent_commands::error::{CliError, Result};
use futures::FutureExt;
use std::time::Duration;

/// The length to which an address is cut in the import registry, whose entries are short.
const MAX_ADDRESS_BYTES: usize = 400;

/// A database and its queries.
pub(crate) struct DatabaseReader {
    address: DatabaseAddress,
    items: Option<SqlQuery>,
    users: Option<SqlQuery>,
    events: Option<SqlQuery>,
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

    /// Reads the results of all queries, or fails. `since_ms` is by this machine's clock, and `None` asks for all rows.
    pub(crate) async fn read(&self, since_ms: Option<i64>) -> Result<DatabaseRows> {
        // The items come last, so that they include every new product that an order names.
        let events = self.read_query(self.events.as_ref(), since_ms).await?;
        let users = self.read_query(self.users.as_ref(), since_ms).await?;
        let items = self.read_query(self.items.as_ref(), None).await?;
        Ok(DatabaseRows { items, users, events })
    }

    async fn read_query(&self, query: Option<&SqlQuery>, since_ms: Option<i64>) -> Result<Option<QueryRows>> {
        let Some(query) = query else { return Ok(None) };
        match self.run(&QueryRequest { query, since_ms, timeout: self.timeout }).await {
            Ok(spool) => spool.finish(query.name).map(Some),
            Err(mut failure) => {
                failure.error.message =
                    format!("--{} failed on {}: {}", query.name, self.address, failure.error.message);
                Err(failure)
            }
        }
    }

    async fn run(&self, request: &QueryRequest<'_>) -> Result<RowSpool> {
        let reading = match self.address.engine {
            DatabaseEngine::Postgres => postgres::read(&self.address, request).boxed_local(),
            DatabaseEngine::Mysql => mysql::read(&self.address, request).boxed_local(),
        };
        match tokio::time::timeout(self.timeout, reading).await {
            Ok(result) => result,
            Err(_) => Err(CliError::unreachable("the query timed out").with_hint("allow more with --query-timeout")),
        }
    }
}
