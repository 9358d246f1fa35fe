//! `docent import FILE...`: detects what each file holds, and imports it as the matching subcommand would.

use super::datasets::FileGroupArgs;
use super::files;
use super::sql_queries::SqlFlags;
use crate::error::{CliError, Result};
use crate::import::command_line::DetectedFile;
use crate::import::inputs::InputLocation;
use crate::import::packed_files::choice_hint;
use crate::import::pipeline::PipelineOptions;
use crate::import::report::ImportReport;
use crate::import::sender::ImportTarget;
use clap::Parser;
use docent_api::uploads::UploadFormat;
use docent_ingest::csv::CsvDialect;
use docent_ingest::detection::{FileContent, TableSample};
use docent_ingest::file::InputFile;
use docent_ingest::item_files::row_format;
use docent_ingest::plausibility::shell_quote;
use docent_ingest::upload::MovieLensFile;

/// The subcommand for each content and format, in the order of import. Orders need the catalog to find their items.
const STEPS: [(&[FileContent], Option<UploadFormat>, &str); 5] = [
    (&[FileContent::Items], None, "items"),
    (&[FileContent::Stock], None, "items"),
    (&[FileContent::Users], None, "users"),
    (&[FileContent::Events, FileContent::Orders], Some(UploadFormat::Csv), "csv"),
    (&[FileContent::Events, FileContent::Orders], Some(UploadFormat::Jsonl), "jsonl"),
];

/// Imports the files, or nothing if the content of any is unclear.
pub(crate) async fn import(
    locations: &[InputLocation],
    queries: &SqlFlags,
    target: &ImportTarget<'_>,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()> {
    let opened = queries.open_detected(locations, report)?;
    report.plan_steps(opened.len());
    // The command that settles one file names the others too, so all are looked at before the first error is returned.
    let mut results = Vec::new();
    for input in &opened {
        let content = detect_content(input, &opened, report);
        results.push((input.clone(), content));
    }
    let mut detected = Vec::new();
    for (input, content) in results {
        let content = content.map_err(|error| with_command_for_events(error, &input, report))?;
        report.add_plan_notes(vec![format!("{}: the file holds {}", input.name(), content.name())]);
        detected.push((input, content));
    }
    for (contents, format, subcommand) in STEPS {
        let mut inputs = Vec::new();
        for (input, content) in &detected {
            if contents.contains(content) && format.is_none_or(|format| format == row_format(input)) {
                inputs.push(input.clone());
            }
        }
        if inputs.is_empty() {
            continue;
        }
        // Parsing gives every flag its default. The file name is not used.
        let args = FileGroupArgs::try_parse_from([subcommand, "FILE"]);
        let args = args.map_err(|error| CliError::usage(error.to_string()))?;
        files::import_inputs(&args.command, inputs, target, options, report).await?;
    }
    Ok(())
}

/// Adds the command that reads an unclear file as events, if its missing id can be guessed.
fn with_command_for_events(error: CliError, input: &InputFile, report: &ImportReport) -> CliError {
    if let Ok(sample) = TableSample::read(input, &CsvDialect::default(), row_format(input))
        && sample.detect_content().is_err()
        && let Some(guess) = sample.guess_missing_id()
        && let Some(command_line) = &report.command_line
        && let Some(command) = command_line.corrected(input.name(), &guess)
    {
        return error.with_hint(format!(
            "nothing was imported; if the rows are events, run\n       {command}\n     \
             if they are not, use the subcommand `users` or `items`"
        ));
    }
    error
}

fn detect_content(input: &InputFile, all_inputs: &[InputFile], report: &mut ImportReport) -> Result<FileContent> {
    let sample = TableSample::read(input, &CsvDialect::default(), row_format(input))?;
    if let Some(command_line) = &mut report.command_line {
        let subcommand = if row_format(input) == UploadFormat::Csv { "csv" } else { "jsonl" };
        let columns = sample.column_names().to_vec();
        command_line.files.push(DetectedFile { name: input.name().to_owned(), subcommand, columns });
    }
    if MovieLensFile::from_header(sample.column_names()).is_some_and(|file| file != MovieLensFile::Ratings) {
        return Err(CliError::usage(format!("{} is a file of MovieLens", input.name()))
            .with_hint("import its folder with `docent import movielens DIR`"));
    }
    if sample.is_gorse_feedback() {
        let dir = input.path().parent().filter(|dir| !dir.as_os_str().is_empty());
        let dir = dir.map_or_else(|| ".".to_owned(), |dir| shell_quote(&dir.to_string_lossy()));
        return Err(CliError::usage(format!("{} is feedback of Gorse, where read is no like", input.name()))
            .with_hint(format!("import its folder with `docent import dataset gorse {dir}`")));
    }
    sample.detect_content().map_err(|error| {
        let reason = CliError::from(error).error.message;
        let error = CliError::usage(format!("cannot tell what {} holds: {reason}", input.name()));
        let mut parts = all_inputs.to_vec();
        parts.retain(|other| other.container.is_some() && other.container == input.container);
        if parts.len() > 1 {
            return error.with_hint(choice_hint(&parts));
        }
        error.with_hint(
            "nothing was imported; leave the file out, or use `docent import csv`, `jsonl`, `items` or `users` with \
             --map FIELD=COLUMN, or join it to another file with --sql",
        )
    })
}
