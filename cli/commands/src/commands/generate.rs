//! `docent generate`: writes a synthetic dataset to files.

use crate::error::{CliError, Result};
use crate::generate::dataset::{GeneratorSettings, SyntheticDataset};
use crate::generate::event_writer::{EventFileFormat, EventWriter};
use crate::generate::events::EventGenerator;
use crate::import::generated;
use crate::json_lines::{ItemLine, write_line};
use crate::output::{self, ProgressReporter};
use crate::output_file::OutputFile;
use crate::path_arguments::LocationParser;
use docent_api::users::Profile;
use docent_ingest::row::ImportSource;
use docent_object_storage::Location;
use std::io::Write;
use std::sync::Arc;

/// The size and seed of a generated dataset.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct DatasetSizeFlags {
    /// Number of users
    #[arg(long, default_value_t = 2_000)]
    pub users: u64,
    /// Number of items
    #[arg(long, default_value_t = 1_000)]
    pub items: u64,
    /// Number of events
    #[arg(long, default_value_t = 60_000)]
    pub events: u64,
    /// Random seed; each seed gives a different dataset
    #[arg(long, default_value_t = 42)]
    pub seed: u64,
}

impl DatasetSizeFlags {
    /// Builds the synthetic dataset that the flags describe.
    pub fn build_dataset(&self) -> Result<Arc<SyntheticDataset>> {
        let DatasetSizeFlags { users, items, events, seed } = *self;
        SyntheticDataset::new(GeneratorSettings { users, items, events, seed }).map(Arc::new)
    }
}

/// Flags of `docent generate`.
#[derive(Debug, clap::Args)]
pub struct GenerateArgs {
    #[command(flatten)]
    size: DatasetSizeFlags,
    /// Output directory or s3:// URL for events, items and users [default: events only, to stdout]
    #[arg(long, value_name = "DIR", value_parser = LocationParser)]
    out: Option<Location>,
    /// File format of the events
    #[arg(long, value_enum, default_value_t)]
    format: EventFileFormat,
}

/// Runs `docent generate`.
pub fn run(args: &GenerateArgs) -> Result<()> {
    let dataset = args.size.build_dataset()?;
    let Some(dir) = &args.out else {
        return write_events(&dataset, args.format, OutputFile::open(None)?);
    };
    dir.create_folders(0o777).map_err(|error| CliError::storage("create", dir, &error))?;
    write_json_lines(&dir.join("items.jsonl"), generated::item_source(Arc::clone(&dataset)), |out, item| {
        write_line(out, &ItemLine::from_metadata(&item))
    })?;
    write_json_lines(&dir.join("users.jsonl"), generated::user_source(Arc::clone(&dataset)), |out, user| {
        write_line(out, &Profile { user_id: user.user_id, attributes: user.attributes })
    })?;
    let (file_name, subcommand) = match args.format {
        EventFileFormat::Jsonl => ("events.jsonl", "jsonl"),
        EventFileFormat::Csv => ("events.csv", "csv"),
    };
    write_events(&dataset, args.format, OutputFile::open(Some(&dir.join(file_name)))?)?;
    output::print_note(format!(
        "wrote {dir}/items.jsonl, users.jsonl and {file_name}; import them with\n  \
         docent import items {dir}/items.jsonl\n  \
         docent import users {dir}/users.jsonl\n  \
         docent import {subcommand} {dir}/{file_name}"
    ));
    Ok(())
}

fn write_json_lines<S: ImportSource>(
    file: &Location,
    mut source: S,
    write_record: impl Fn(&mut dyn Write, S::Record) -> std::io::Result<()>,
) -> Result<()> {
    let mut target = OutputFile::open(Some(file))?;
    while let Some(row) = source.next_row()? {
        if let Ok(record) = row.record {
            target.write(|out| write_record(out, record))?;
        }
    }
    target.finish()
}

fn write_events(dataset: &Arc<SyntheticDataset>, format: EventFileFormat, mut target: OutputFile) -> Result<()> {
    let mut writer = EventWriter::new(format);
    let mut progress = ProgressReporter::new("generating", dataset.settings().events);
    for (event_count, event) in (1..).zip(EventGenerator::new(Arc::clone(dataset))) {
        target.write(|out| writer.write(out, &event))?;
        if event_count % 10_000 == 0 {
            progress.update(event_count, output::format_count(event_count));
        }
    }
    target.finish()
}
