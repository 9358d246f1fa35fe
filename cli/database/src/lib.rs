//! Reads PostgreSQL and MySQL: once for `docent import database`, and again and again for `docent connect database`.
//!
//! A query's whole result goes into a temporary CSV file, which is then imported like any other. So nothing is stored
//! from a query that fails halfway, and no transaction stays open while the cluster is slow.
//!
//! | module | responsibility |
//! |---|---|
//! | `address` | the connection string, the password and the choice of TLS |
//! | `query` | the text of a query, and its `:since` |
//! | `postgres`, `mysql` | running one query in a read-only transaction |
//! | `tls` | verifying a server's certificate |
//! | `mysql_tls` | encrypting a connection to MySQL |
//! | `spool` | the temporary file |
//! | `reader` | running all queries of a command |
//! | `position` | how current a server's rows are |
//! | `time_zone` | times without a zone |
//! | `connector` | polling, reconciling and the metrics |

mod address;
mod connector;
mod mysql;
mod mysql_tls;
mod position;
mod postgres;
mod query;
mod reader;
mod spool;
mod time_zone;
mod tls;

use docent_commands::cli::CommandFuture;
use docent_commands::database_flags::{ConnectDatabaseArgs, DatabaseFlags, DatabaseRows};
use docent_commands::global_flags::GlobalFlags;
use reader::DatabaseReader;

/// Reads all rows of the queries. The future is boxed, so that it is compiled here and not in the binary.
pub fn read(flags: &DatabaseFlags) -> CommandFuture<'_, DatabaseRows> {
    Box::pin(async move {
        let reader = DatabaseReader::new(flags)?;
        reader.read_all().await
    })
}

/// Runs `docent connect database`.
pub fn connect<'a>(flags: &'a GlobalFlags, args: &'a ConnectDatabaseArgs) -> CommandFuture<'a> {
    Box::pin(connector::run(flags, args))
}
