//! Imports the results of a database's queries as files, for `docent import database` and for each poll of a connector.

use super::datasets::FileGroupArgs;
use super::file_flags::event_defaults;
use super::files::{self, FileCommand};
use super::orders;
use crate::database_flags::{DatabaseFlags, DatabaseRows, QueryRows};
use crate::error::{CliError, Result};
use crate::import::pipeline::PipelineOptions;
use crate::import::report::ImportReport;
use crate::import::sender::ImportTarget;
use clap::Parser;
use docent_api::uploads::UploadFormat;
use docent_ingest::csv::CsvDialect;
use docent_ingest::detection::{ReadingPlan, TableSample};
use docent_ingest::file::InputFile;
use docent_ingest::orders::OrderRowSource;

/// What happens to the stored items that the query does not return.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MissingItems {
    Keep,
    /// Hides them, but fails if they are most of the catalog.
    Hide,
    HideConfirmed,
}

impl MissingItems {
    pub fn from_flags(is_whole_catalog: bool, is_confirmed: bool) -> MissingItems {
        match (is_whole_catalog, is_confirmed) {
            (false, _) => MissingItems::Keep,
            (true, false) => MissingItems::Hide,
            (true, true) => MissingItems::HideConfirmed,
        }
    }
}

/// The columns by which a query can select and sort whole orders.
pub struct OrderColumns {
    /// What all rows of an order have in common. There is at least one column.
    pub key: Vec<String>,
    /// They put several states of a line into their sequence.
    pub times: Vec<String>,
}

/// Returns `None` unless the rows of a query of events are order lines.
///
/// # Errors
/// The rows cannot be read.
pub fn find_order_columns(rows: &QueryRows, flags: &DatabaseFlags) -> Result<Option<OrderColumns>> {
    if !plan_events(&rows.table, flags)?.has_orders() {
        return Ok(None);
    }
    let plan = plan_events(&rows.header, flags)?;
    let columns_of = |fields: &[&str]| {
        let mapped = plan.map.iter().filter(|(field, _)| fields.contains(&field.as_str()));
        Vec::from_iter(mapped.map(|(_, column)| column.clone()))
    };
    let mut key = columns_of(&["order_id"]);
    if key.is_empty() {
        key = columns_of(&["user_id", "timestamp"]);
    }
    let times = columns_of(&["timestamp", "updated_at"]);
    Ok((!key.is_empty()).then_some(OrderColumns { key, times }))
}

fn dialect(flags: &DatabaseFlags) -> CsvDialect {
    CsvDialect { delimiter: ",".to_owned(), context_columns: flags.context.clone(), ..CsvDialect::default() }
}

fn plan_events(table: &InputFile, flags: &DatabaseFlags) -> Result<ReadingPlan> {
    Ok(TableSample::read(table, &dialect(flags), UploadFormat::Csv)?.plan_events(&event_defaults("")))
}

/// Imports the items, the users and then the events, because orders need the catalog to find their items.
///
/// # Errors
/// The columns do not fit, too many items would be hidden, or the cluster does not accept a batch.
pub async fn import(
    rows: DatabaseRows,
    flags: &DatabaseFlags,
    missing: MissingItems,
    target: &ImportTarget<'_>,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()> {
    report.plan_steps([&rows.items, &rows.users, &rows.events].into_iter().flatten().count());
    if let Some(items) = rows.items {
        let command = match missing {
            MissingItems::Keep => parse_command(&["items"])?,
            MissingItems::Hide => parse_command(&["items", "--whole-catalog"])?,
            MissingItems::HideConfirmed => parse_command(&["items", "--whole-catalog", "--confirm-hiding"])?,
        };
        files::import_inputs(&command, vec![items.table], target, options, report).await?;
    }
    if let Some(users) = rows.users {
        files::import_inputs(&parse_command(&["users"])?, vec![users.table], target, options, report).await?;
    }
    match rows.events {
        Some(events) if events.row_count > 0 => import_events(events, flags, target, options, report).await?,
        Some(events) => report.add_plan_notes(vec![format!("{}: there are no rows", events.table.name())]),
        None => {}
    }
    Ok(())
}

/// Parsing gives every other flag its default. The file name is not used.
fn parse_command(arguments: &[&str]) -> Result<FileCommand> {
    let parsed = FileGroupArgs::try_parse_from(arguments.iter().copied().chain(["--delimiter=,", "FILE"]));
    parsed.map(|args| args.command).map_err(|error| CliError::usage(error.to_string()))
}

async fn import_events(
    rows: QueryRows,
    flags: &DatabaseFlags,
    target: &ImportTarget<'_>,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()> {
    let by_values = plan_events(&rows.table, flags)?;
    if !by_values.has_orders() {
        let mut arguments = vec!["csv"];
        for column in &flags.context {
            arguments.extend(["--context", column.as_str()]);
        }
        return files::import_inputs(&parse_command(&arguments)?, vec![rows.table], target, options, report).await;
    }

    report.check_reading(rows.table.name(), by_values.doubt.as_ref())?;

    // A poll may hold only guests or only cancellations, and must still be read like every other. The columns of orders
    // are therefore chosen by their names alone.
    let by_names = plan_events(&rows.header, flags)?;
    let only_by_name = find_extra_field(&by_names, &by_values).filter(|(field, _)| field != "status");
    if let Some((field, column)) = find_extra_field(&by_values, &by_names).or(only_by_name) {
        return Err(CliError::usage(format!("the column {column} of --events-query may be the orders' {field}"))
            .with_hint(format!("if it is, select `{column} AS {field}`; otherwise leave it out")));
    }
    // A query sees the present, whereas concurrent transactions can move `updated_at` backwards. The shards know
    // that of a connector's lines, whose time of change only keeps older exports and reports out.
    let mut plan = if target.lines.is_some() { by_names } else { by_names.without_revisions() };
    plan.numeric_columns = by_values.numeric_columns;
    let input = plan.input(rows.table);
    report.add_plan_notes(plan.notes.iter().map(|note| format!("{}: {note}", input.name())).collect());
    let dialect = plan.dialect(&dialect(flags));
    let open = |settings: &_| {
        let mut source = OrderRowSource::open(input, &dialect, UploadFormat::Csv, &plan, event_defaults(""), settings)?;
        source.has_converted_times =
            plan.map.iter().any(|(field, column)| field == "timestamp" && rows.local_time_columns.contains(column));
        Ok(source)
    };
    orders::import(open, target, options, report).await
}

/// Returns a field and its column that `plan` has and `other` lacks.
fn find_extra_field<'a>(plan: &'a ReadingPlan, other: &ReadingPlan) -> Option<&'a (String, String)> {
    plan.map.iter().find(|(field, _)| other.map.iter().all(|(other_field, _)| other_field != field))
}
