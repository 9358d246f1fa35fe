//! `docent import FILE...`: detects what each file holds, and imports it as the matching subcommand would.

use super::datasets::FileGroupArgs;
use super::file_flags::find_inputs;
use super::files;
use crate::error::{CliError, Result};
use crate::import::pipeline::PipelineOptions;
use crate::import::report::ImportReport;
use crate::import::sender::ImportTarget;
use clap::Parser;
use docent_api::uploads::UploadFormat;
use docent_ingest::csv::CsvDialect;
use docent_ingest::detection::{FileContent, TableSample};
use docent_ingest::file::InputFile;
use docent_ingest::item_files::row_format;
use docent_ingest::upload::MovieLensFile;
use docent_storage::Location;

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
    locations: &[Location],
    target: &ImportTarget<'_>,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()> {
    let mut detected = Vec::new();
    for input in find_inputs(locations, report)? {
        let content = detect_content(&input)?;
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

fn detect_content(input: &InputFile) -> Result<FileContent> {
    let sample = TableSample::read(input, &CsvDialect::default(), row_format(input))?;
    if MovieLensFile::from_header(sample.column_names()).is_some_and(|file| file != MovieLensFile::Ratings) {
        return Err(CliError::usage(format!("{} is a file of MovieLens", input.name()))
            .with_hint("import its folder with `docent import movielens DIR`"));
    }
    if sample.is_gorse_feedback() {
        let dir = input.path().parent().filter(|dir| !dir.as_os_str().is_empty());
        let dir = dir.map_or_else(|| ".".to_owned(), |dir| dir.display().to_string());
        return Err(CliError::usage(format!("{} is feedback of Gorse, where read is no like", input.name()))
            .with_hint(format!("import its folder with `docent import dataset gorse {dir}`")));
    }
    sample.detect_content().map_err(|error| {
        let reason = CliError::from(error).error.message;
        CliError::usage(format!("cannot tell what {} holds: {reason}", input.name())).with_hint(
            "nothing was imported; leave the file out, or use `docent import csv`, `jsonl`, `items` or `users` with \
             --map FIELD=COLUMN",
        )
    })
}
