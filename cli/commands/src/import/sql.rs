//! Runs SQL queries over files and SQLite databases, and offers each result as a file to import.
//! See `node/ingest/README.md#why-sql-runs-in-the-command`.
//!
//! The files that a query names are loaded into a temporary SQLite database. It has no name on the disk, and SQLite
//! keeps only a cache of it, of its sorts and of the indexes for its joins in memory.

mod load;
mod math;
mod results;

use super::inputs::InputLocation;
use super::report::ImportReport;
use crate::error::{CliError, Result};
use docent_api::uploads::UploadFormat;
use docent_ingest::csv::CsvDialect;
use docent_ingest::file::InputFile;
use docent_ingest::sql_names::{quote_name, table_name};
use docent_object_storage::Location;
use docent_runtime::{Clock, SystemClock};
use rusqlite::config::DbConfig;
use rusqlite::{Connection, ErrorCode};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// All that SQLite may allocate, and the part of it that caches the loaded files.
const MAX_HEAP_BYTES: usize = 512 << 20;
const CACHE_KIB: usize = 32 << 10;
/// The most tables that a message lists.
const MAX_LISTED_TABLES: usize = 100;

/// The files and databases of one import, as tables.
pub struct SqlEngine {
    connection: Connection,
    /// The files that no query has named yet.
    unread_files: Vec<InputFile>,
    files: Vec<InputFile>,
    dialect: CsvDialect,
}

/// Returns the path of a location that is an SQLite database on this machine.
pub fn database_path(location: &InputLocation) -> Option<&Path> {
    let InputLocation::Stored(Location::Local(path)) = location else { return None };
    // Reading the start of a pipe would take it away from the import.
    if !path.is_file() {
        return None;
    }
    let mut magic = [0; 16];
    File::open(path).ok()?.read_exact(&mut magic).ok()?;
    (&magic == b"SQLite format 3\0").then_some(path.as_path())
}

impl SqlEngine {
    /// Offers the files as tables without reading them yet. `dialect` describes those that are delimited.
    pub fn new(files: Vec<InputFile>, dialect: &CsvDialect) -> Result<SqlEngine> {
        let connection = Connection::open("")?;
        // Otherwise a misspelt column in double quotes would be a constant text.
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DQS_DML, false)?;
        // The database may be a stranger's.
        connection.set_db_config(DbConfig::SQLITE_DBCONFIG_DEFENSIVE, true)?;
        math::register_functions(&connection)?;
        connection.execute_batch(&format!(
            "PRAGMA hard_heap_limit = {MAX_HEAP_BYTES}; PRAGMA cache_size = -{CACHE_KIB}; \
             PRAGMA trusted_schema = OFF; PRAGMA cell_size_check = ON"
        ))?;
        Ok(SqlEngine { connection, unread_files: files.clone(), files, dialect: dialect.clone() })
    }

    /// Adds the tables of an SQLite database, which is opened for reading only.
    pub fn attach(&self, path: &Path) -> Result<()> {
        let absolute = path.canonicalize().map_err(|error| CliError::io("read", path, &error))?;
        let escaped = absolute.to_string_lossy().replace('%', "%25").replace('?', "%3f").replace('#', "%23");
        let statement = format!("ATTACH ?1 AS {}", quote_name(&table_name(path)));
        match self.connection.execute(&statement, [format!("file:{escaped}?mode=ro")]) {
            Ok(_) => Ok(()),
            Err(error) => Err(CliError::failed(format!("cannot read {}: {error}", path.display()))),
        }
    }

    /// Returns the sorted names of the tables of the databases, and of the files that have been loaded.
    pub fn stored_tables(&self) -> Result<Vec<String>> {
        let sql = "SELECT name FROM pragma_table_list WHERE type = 'table' AND name NOT GLOB 'sqlite_*' ORDER BY name";
        let mut statement = self.connection.prepare(sql)?;
        let names = statement.query_map((), |row| row.get(0))?.collect::<rusqlite::Result<Vec<String>>>()?;
        Ok(names)
    }

    /// Returns a sentence that lists the tables.
    pub fn describe_tables(&self) -> Result<String> {
        let mut names: BTreeSet<String> = self.files.iter().map(|file| table_name(file.path())).collect();
        names.extend(self.stored_tables()?);
        let listed: Vec<String> = names.iter().take(MAX_LISTED_TABLES).map(|name| quote_name(name)).collect();
        let more = if names.len() > listed.len() { ", ..." } else { "" };
        Ok(format!("the tables are {}{more}", listed.join(", ")))
    }

    /// Returns the files that no query has named.
    pub fn unread_files(&self) -> &[InputFile] {
        &self.unread_files
    }

    /// Runs a query to its end, and returns its rows as a file that messages call `name`.
    ///
    /// # Errors
    /// The query is invalid, would write, or exceeds the memory or the disk, or its files have too many bad lines.
    pub fn query(
        &mut self,
        name: &str,
        sql: &str,
        format: UploadFormat,
        report: &mut ImportReport,
    ) -> Result<InputFile> {
        self.load_tables(sql, report)?;
        let mut statement = self.connection.prepare(sql)?;
        if !statement.readonly() || statement.column_count() == 0 {
            return Err(CliError::usage(format!("{name} must be a SELECT statement")));
        }
        let newest_ms = self.files.iter().map(InputFile::modified_ms).max();
        let modified_ms = newest_ms.unwrap_or_else(|| SystemClock::default().now_ms());
        let file = results::write(name, &mut statement, format, report)?.finish(modified_ms)?;
        match format {
            UploadFormat::Csv => file.to_input(name),
            UploadFormat::Jsonl => file.to_input(&format!("{name}.jsonl")),
        }
    }

    /// Runs a query whose result is one count.
    pub fn count(&mut self, sql: &str, report: &mut ImportReport) -> Result<u64> {
        self.load_tables(sql, report)?;
        let count: i64 = self.connection.query_row(sql, (), |row| row.get(0))?;
        Ok(count.unsigned_abs())
    }

    /// Loads one table after the other that SQLite misses, so that the other files of a dump cost nothing.
    fn load_tables(&mut self, sql: &str, report: &mut ImportReport) -> Result<()> {
        loop {
            let Some(error) = self.connection.prepare(sql).err() else { return Ok(()) };
            let reason = match error {
                rusqlite::Error::SqlInputError { msg, .. } => msg,
                other => other.to_string(),
            };
            let table = reason.strip_prefix("no such table: ");
            let files = table.map(|table| self.files_of(table)).unwrap_or_default();
            let Some(table) = table.filter(|_| !files.is_empty()) else {
                let error = CliError::usage(format!("invalid query: {reason}: {sql}"));
                return Err(error.with_hint(self.describe_tables()?));
            };
            load::create_table(&self.connection, table, &files, &self.dialect, report)?;
            let loaded_names: BTreeSet<&str> = files.iter().map(InputFile::name).collect();
            self.unread_files.retain(|file| !loaded_names.contains(file.name()));
        }
    }

    /// Returns the files that have the table's name, or else those below a folder of that name.
    fn files_of(&self, table: &str) -> Vec<InputFile> {
        let mut files = self.files.clone();
        files.retain(|file| file.path().ancestors().any(|path| is_named(path, table)));
        if files.iter().any(|file| is_named(file.path(), table)) {
            files.retain(|file| is_named(file.path(), table));
        }
        files
    }
}

fn is_named(path: &Path, table: &str) -> bool {
    table_name(path).eq_ignore_ascii_case(table)
}

impl From<rusqlite::Error> for CliError {
    fn from(error: rusqlite::Error) -> CliError {
        let failure = CliError::failed(format!("the query failed: {error}"));
        match error.sqlite_error_code() {
            Some(ErrorCode::OutOfMemory) => {
                failure.with_hint(format!("a query may use {} MiB; make its values shorter", MAX_HEAP_BYTES >> 20))
            }
            Some(ErrorCode::DiskFull) => failure.with_hint("set TMPDIR to a directory with enough free space"),
            _ => failure,
        }
    }
}
