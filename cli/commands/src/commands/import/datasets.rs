//! Imports known public datasets in their published layouts, and the generated dataset.

use super::event_types::declare_gorse_types;
use super::file_flags::event_defaults;
use super::files::{self, FileCommand, import_events};
use crate::error::{CliError, Result};
use crate::generate::dataset::SyntheticDataset;
use crate::import::bucket_files::input_path;
use crate::import::generated::{self, GeneratedEventSource};
use crate::import::packed_files;
use crate::import::pipeline::{self, PipelineOptions};
use crate::import::report::ImportReport;
use crate::import::sender::ImportTarget;
use crate::{output, settings_file};
use clap::Parser;
use docent_ingest::csv::{CsvDialect, CsvEventSource};
use docent_ingest::datasets::{self, DatasetDefinition, DatasetFileGroup};
use docent_ingest::entities;
use docent_ingest::file::InputFile;
use docent_ingest::gorse;
use docent_object_storage::Location;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::sync::Arc;

/// The arguments that a dataset definition gives for a group of files, parsed like a command line.
#[derive(Debug, clap::Parser)]
#[command(name = "docent import", no_binary_name = true)]
pub(super) struct FileGroupArgs {
    #[command(subcommand)]
    pub(super) command: FileCommand,
}

/// The import of one group of a dataset's files.
struct ImportStep {
    /// The paths of the files, for messages.
    file_names: String,
    file_count: usize,
    command: FileCommand,
}

impl ImportStep {
    fn parse(dir: &Location, group: &DatasetFileGroup) -> Result<ImportStep> {
        let files: Vec<Location> = group.file_names.iter().map(|name| dir.join(name)).collect();
        let file_names: Vec<String> = files.iter().map(Location::to_string).collect();
        let file_count = file_names.len();
        let file_names = file_names.join(", ");

        let mut command_line: Vec<OsString> = group.import_args.iter().map(OsString::from).collect();
        command_line.push("--".into());
        command_line.extend(files.iter().map(|file| file.to_path_buf().into()));
        match FileGroupArgs::try_parse_from(command_line) {
            Ok(FileGroupArgs { command }) => Ok(ImportStep { file_names, file_count, command }),
            Err(error) => {
                let reason = error.to_string();
                let message = format!("{file_names} cannot be read with {:?}: {}", group.import_args, reason.trim());
                Err(CliError::usage(message)
                    .with_hint("the arguments must start with csv, adjacency, jsonl, users or items"))
            }
        }
    }
}

/// Returns the built-in dataset definitions and those of `custom_file`, which win where both have the same name.
fn load_dataset_definitions(custom_file: Option<&Path>) -> Result<BTreeMap<String, DatasetDefinition>> {
    let mut definitions = datasets::built_in_definitions()?;
    if let Some(path) = custom_file {
        let text = settings_file::read(path)?;
        definitions.extend(datasets::parse_definitions(path, &text)?);
    }
    Ok(definitions)
}

/// Prints the name and description of every known dataset, one per line.
pub(super) fn print_known_datasets(custom_file: Option<&Path>) -> Result<()> {
    for (name, dataset) in load_dataset_definitions(custom_file)? {
        output::print_line(format!("{name:<16}{}", dataset.about));
    }
    Ok(())
}

/// Imports the files of a known dataset from `dir`.
pub(super) async fn import_known_dataset(
    name: &str,
    dir: &Location,
    definitions: Option<&Path>,
    target: &ImportTarget<'_>,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()> {
    let known_datasets = load_dataset_definitions(definitions)?;
    let Some(dataset) = known_datasets.get(name) else {
        let known_names: Vec<&str> = known_datasets.keys().map(String::as_str).collect();
        return Err(CliError::usage(format!("unknown data set {name:?}"))
            .with_hint(format!("there are {}", known_names.join(", "))));
    };
    let (file_groups, notes) = dataset.find_files(&input_path(dir))?;
    report.add_plan_notes(notes);

    // Parse all steps first, so that a mistake in the definition cannot leave a partial import.
    let steps: Vec<ImportStep> =
        file_groups.iter().map(|group| ImportStep::parse(dir, group)).collect::<Result<_>>()?;
    let has_gorse_types = name == gorse::DATASET_NAME && !target.is_undo;
    let type_rules = if has_gorse_types { declare_gorse_types(dir, target, report).await? } else { Vec::new() };
    let target = &ImportTarget { type_rules: &type_rules, ..*target };
    let executed_steps = steps.iter().filter(|step| !target.is_undo || step.command.reads_events());
    report.plan_steps(executed_steps.map(|step| step.file_count).sum());
    for ImportStep { file_names, command, .. } in steps {
        if target.is_undo && !command.reads_events() {
            let note =
                format!("{file_names}: --undo removes only events; `docent imports undo NUMBER` also reverts items");
            report.add_plan_notes(vec![note]);
            continue;
        }
        files::import(&command, target, options, report).await?;
    }
    Ok(())
}

/// Imports a MovieLens directory or archive. Movies come before ratings, so that events find their items.
pub async fn import_movielens(
    target: &ImportTarget<'_>,
    dir: &Location,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()> {
    let is_folder = dir.is_folder().map_err(|error| CliError::storage("read", dir, &error))?;
    let archived = if is_folder { Vec::new() } else { packed_files::open_archive(&input_path(dir), report)? };
    let open = |name: &str| match archived.iter().find(|file| file.path().ends_with(name)) {
        Some(file) => Ok(file.clone()),
        None => open_movielens_file(&dir.join(name)),
    };
    // Open both files first, so that a directory that lacks one fails before anything is imported.
    let movies = open("movies.csv")?;
    let ratings = open("ratings.csv")?;
    report.plan_steps(2);
    pipeline::run("items", entities::open_movielens_movies(movies)?, target, options, report).await?;
    let ratings = CsvEventSource::open(ratings, &CsvDialect::default(), event_defaults("rating"))?;
    import_events(ratings, target, options, report).await
}

fn open_movielens_file(file: &Location) -> docent_ingest::Result<InputFile> {
    let hint = "a MovieLens directory holds ratings.csv and movies.csv; for other files see `docent import --help`";
    InputFile::open_at(&input_path(file)).map_err(|error| error.with_hint(hint))
}

/// Imports a generated dataset.
pub(super) async fn import_generated(
    target: &ImportTarget<'_>,
    dataset: Arc<SyntheticDataset>,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()> {
    report.plan_steps(3);
    pipeline::run("items", generated::item_source(Arc::clone(&dataset)), target, options, report).await?;
    pipeline::run("users", generated::user_source(Arc::clone(&dataset)), target, options, report).await?;
    pipeline::run_events(GeneratedEventSource::new(dataset), target, options, report).await
}
