//! `--sql`, and the queries that an import proposes by itself.
//!
//! A proposal that the data confirms is printed and run. For any other, the import stops and prints the command.

use crate::error::{CliError, Result};
use crate::import::command_line::{ImportCommandLine, sql_flag};
use crate::import::inputs::{self, InputLocation};
use crate::import::report::ImportReport;
use crate::import::sql::{SqlEngine, database_path};
use crate::output;
use docent_api::uploads::UploadFormat;
use docent_ingest::csv::CsvDialect;
use docent_ingest::detection::TableSample;
use docent_ingest::detection::queries::{self, NamedTable, ProposedQuery};
use docent_ingest::file::InputFile;
use docent_ingest::item_files::row_format;
use docent_ingest::sql_names::{quote_name, table_name};
use encoding_rs::Encoding;

/// The most tables that are compared with each other. More files than that are the parts of a few tables.
const MAX_COMPARED_TABLES: usize = 100;
/// The number of rows of a database's table from which its content is detected.
const SAMPLE_ROWS: usize = 200;
/// The most unread files that are named.
const MAX_LISTED_FILES: usize = 10;

/// The flag that puts queries between the files and the import.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct SqlFlags {
    /// Import the result of this SQLite query instead of the files, which are its tables: orders.csv is `orders`, and -
    /// is `stdin`. A file may be an SQLite database. May be repeated
    #[arg(long, value_name = "QUERY")]
    sql: Vec<String>,
}

impl SqlFlags {
    pub(super) fn has_queries(&self) -> bool {
        !self.sql.is_empty()
    }

    /// Opens the files, or else runs all queries over them, so that a failure cannot leave a partial import.
    /// `encoding` and `dialect` describe the files, and `format` is that of the results.
    pub(super) fn open(
        &self,
        locations: &[InputLocation],
        encoding: Option<&'static Encoding>,
        dialect: &CsvDialect,
        format: UploadFormat,
        report: &mut ImportReport,
    ) -> Result<Vec<InputFile>> {
        if !self.has_queries() {
            return inputs::open(locations, encoding, report);
        }
        let mut engine = open_engine(locations, encoding, dialect, report)?;
        let mut results = Vec::new();
        for (index, sql) in self.sql.iter().enumerate() {
            let result = engine.query(&format!("query {}", index + 1), sql, format, report)?;
            if let Some(command_line) = &mut report.command_line {
                command_line.add_query(result.name(), sql, &[]);
            }
            results.push(result);
        }
        let unread = engine.unread_files();
        if !unread.is_empty() {
            let count = output::pluralize(unread.len() as u64, "file");
            let names: Vec<&str> = unread.iter().take(MAX_LISTED_FILES).map(InputFile::name).collect();
            report.add_plan_notes(vec![format!("skipped {count} that no query reads: {}", names.join(", "))]);
        }
        Ok(results)
    }

    /// Opens the inputs of an import without a subcommand. If there is no query, those that belong together are joined.
    pub(super) fn open_detected(
        &self,
        locations: &[InputLocation],
        report: &mut ImportReport,
    ) -> Result<Vec<InputFile>> {
        let dialect = CsvDialect::default();
        if self.has_queries() {
            return self.open(locations, None, &dialect, UploadFormat::Csv, report);
        }
        if let Some(path) = locations.iter().find_map(database_path) {
            let hint = propose_for_database(open_engine(locations, None, &dialect, report)?, report)?;
            let message = format!("{} is an SQLite database, which needs a query", path.display());
            return Err(CliError::usage(message).with_hint(hint));
        }
        let mut files = inputs::open(locations, None, report)?;
        let joins = queries::propose_joins(&sample_tables(&files, &dialect));
        files = run_proposals(files, &joins, report)?;
        let tables = sample_tables(&files, &dialect);
        let renamings = queries::propose_shared_key(&tables)?;
        if joins.is_empty() && renamings.is_empty() {
            check_item_names(&tables, true)?;
        }
        run_proposals(files, &renamings, report)
    }
}

fn open_engine(
    locations: &[InputLocation],
    encoding: Option<&'static Encoding>,
    dialect: &CsvDialect,
    report: &mut ImportReport,
) -> Result<SqlEngine> {
    let mut files = locations.to_vec();
    files.retain(|location| database_path(location).is_none());
    let engine = SqlEngine::new(inputs::open(&files, encoding, report)?, dialect)?;
    for path in locations.iter().filter_map(database_path) {
        engine.attach(path)?;
    }
    Ok(engine)
}

/// Samples every file, or none if they are too many or one is unreadable, which its import then reports.
pub(super) fn sample_tables(files: &[InputFile], dialect: &CsvDialect) -> Vec<NamedTable> {
    if files.len() > MAX_COMPARED_TABLES {
        return Vec::new();
    }
    let mut tables = Vec::new();
    for file in files {
        let Ok(sample) = TableSample::read(file, dialect, row_format(file)) else { return Vec::new() };
        tables.push(NamedTable { name: table_name(file.path()), sample });
    }
    tables
}

/// Returns the advice for a database, most of whose tables are of no use to a recommender.
fn propose_for_database(mut engine: SqlEngine, report: &mut ImportReport) -> Result<String> {
    let dialect = CsvDialect::default();
    let mut tables = sample_tables(engine.unread_files(), &dialect);
    for name in engine.stored_tables()?.into_iter().take(MAX_COMPARED_TABLES) {
        let sql = format!("SELECT * FROM {} LIMIT {SAMPLE_ROWS}", quote_name(&name));
        let rows = engine.query(&name, &sql, UploadFormat::Csv, report)?;
        tables.push(NamedTable { name, sample: TableSample::read(&rows, &dialect, UploadFormat::Csv)? });
    }
    let proposed = match &tables[..] {
        [table] => vec![table.select_all()],
        _ => queries::propose_database_queries(&tables),
    };
    let description = engine.describe_tables()?;
    if proposed.is_empty() {
        return Ok(format!("{description}; add --sql 'SELECT ...' for the items, and again for the events"));
    }
    Ok(format!(
        "{description}; if these are the right ones, run:\n       {}",
        ImportCommandLine::from_process().with_queries(&proposed)
    ))
}

/// Replaces the files that the proposals read with their results.
fn run_proposals(
    files: Vec<InputFile>,
    proposals: &[ProposedQuery],
    report: &mut ImportReport,
) -> Result<Vec<InputFile>> {
    let mut inputs = Vec::new();
    for (index, file) in files.iter().enumerate() {
        if let Some(proposal) = proposals.iter().find(|proposal| proposal.tables[0] == index) {
            let flag = sql_flag(&proposal.sql);
            report.add_plan_notes(vec![format!(
                "{}: it shares a key with another file, so it is read as {flag}",
                file.name()
            )]);
            let tables = proposal.tables.iter().map(|table| files[*table].clone()).collect();
            let mut engine = SqlEngine::new(tables, &CsvDialect::default())?;
            check_join(&mut engine, file.name(), proposal, report)?;
            let result = engine.query(&format!("{} (query)", file.name()), &proposal.sql, row_format(file), report)?;
            if let Some(command_line) = &mut report.command_line {
                let read_names: Vec<&str> = proposal.tables.iter().map(|table| files[*table].name()).collect();
                command_line.add_query(result.name(), &proposal.sql, &read_names);
            }
            inputs.push(result);
        } else if !proposals.iter().any(|proposal| proposal.tables.contains(&index)) {
            inputs.push(file.clone());
        }
    }
    Ok(inputs)
}

/// Fails if a join would multiply the rows of the file `name`, or if over a tenth of them find no partner.
fn check_join(engine: &mut SqlEngine, name: &str, proposal: &ProposedQuery, report: &mut ImportReport) -> Result<()> {
    for check in &proposal.checks {
        let mut problem = format!("{name}: {} has repeated values, so the join would multiply rows", check.key);
        if engine.count(&check.repeated_keys_sql, report)? == 0 {
            let unmatched_count = engine.count(&check.unmatched_rows_sql, report)?;
            if unmatched_count == 0 {
                continue;
            }
            let rows = output::pluralize(unmatched_count, "row");
            problem = format!("{name}: {} has no match for {rows}, whose joined columns stay empty", check.key);
            if 9 * unmatched_count <= engine.count(&check.matched_rows_sql, report)? {
                report.add_plan_notes(vec![problem]);
                continue;
            }
        }
        let command = ImportCommandLine::from_process().with_queries(std::slice::from_ref(&proposal.sql));
        let hint = format!("nothing was imported; import the catalog alone, then adapt or run:\n       {command}");
        return Err(CliError::usage(problem).with_hint(hint));
    }
    Ok(())
}

/// Fails if events name their items by titles that do not tell them apart. `reads_items` says whether the command
/// can import a catalog too.
pub(super) fn check_item_names(tables: &[NamedTable], reads_items: bool) -> Result<()> {
    let mut problem = None;
    let mut proposed = Vec::new();
    for table in tables {
        let Some(proposal) = queries::propose_composite_id(table)? else {
            proposed.push(table.select_all());
            continue;
        };
        // If one file needs the longer ids, all must have them.
        if let Some(reason) = proposal.reason {
            problem = Some(format!("{}: {reason}", table.name));
        }
        if reads_items {
            proposed.push(proposal.items_sql);
        }
        proposed.push(proposal.events_sql);
    }
    let Some(problem) = problem else { return Ok(()) };
    Err(CliError::usage(problem).with_hint(format!(
        "nothing was imported; --sql 'SELECT * FROM ...' keeps the ids, and this makes them of two columns:\n       {}",
        ImportCommandLine::from_process().with_queries(&proposed)
    )))
}
