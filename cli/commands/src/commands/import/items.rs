//! `docent import items`: its flags, and the import of tables, shop feeds and whole catalogs.

use super::file_flags::DelimitedFileFlags;
use super::files::import_entities;
use crate::error::{CliError, Result};
use crate::import::catalog_probe;
use crate::import::pipeline::PipelineOptions;
use crate::import::report::ImportReport;
use crate::import::sender::ImportTarget;
use crate::import::whole_catalog::CatalogChanges;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use docent_backup::schema;
use docent_client::ClusterClient;
use docent_ingest::feeds::{FEED_FORMATS, FeedFormat, FeedOptions};
use docent_ingest::file::InputFile;
use docent_ingest::item_files::{self, ItemFile, ItemFormat};
use docent_runtime::{Clock, SystemClock};

/// The flags that only an import of items has.
#[derive(Debug, clap::Args)]
pub(super) struct ItemFlags {
    /// Format of a shop's export or feed; auto recognizes it by its header, and plain reads it as an ordinary table
    #[arg(long, default_value = "auto", value_parser = format_parser())]
    format: ItemFormat,
    /// Further columns of a shop's export to keep as attributes
    #[arg(long, value_delimiter = ',', value_name = "COLUMN,...")]
    attributes: Vec<String>,
    /// Hide every item that the files do not have, until a later file has it
    #[arg(long)]
    whole_catalog: bool,
    /// Confirm that --whole-catalog may hide most of the catalog
    #[arg(long, requires = "whole_catalog")]
    confirm_hiding: bool,
}

fn format_parser() -> impl TypedValueParser<Value = ItemFormat> {
    let names = ["auto", "plain"].into_iter().chain(FEED_FORMATS.iter().map(|format| format.name.as_str()));
    PossibleValuesParser::new(names).map(|name| match FeedFormat::named(&name) {
        Some(format) => ItemFormat::Feed(format),
        None if name == "plain" => ItemFormat::Plain,
        None => ItemFormat::Auto,
    })
}

/// Imports the items of all inputs and then, with `--whole-catalog`, hides those that none of them has.
pub(super) async fn import(
    inputs: Vec<InputFile>,
    delimited: &DelimitedFileFlags,
    flags: &ItemFlags,
    target: &ImportTarget<'_>,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()> {
    let mut read_options = FeedOptions {
        entity: delimited.read_options()?,
        kept_columns: flags.attributes.clone(),
        product_attribute: None,
        now_ms: SystemClock::default().now_ms(),
    };
    let files = item_files::classify(inputs, flags.format, &read_options)?;
    if !flags.attributes.is_empty() && !files.iter().any(ItemFile::is_feed) {
        return Err(CliError::usage("--attributes applies only to a shop's export")
            .with_hint("leave it out: all other columns of an ordinary file become attributes"));
    }
    match describe_collection(target.cluster, &mut read_options).await {
        Err(error) if !target.is_dry_run => return Err(error.into()),
        // A dry run works without a cluster, and its plan says that the schema was not read.
        _ => {}
    }

    let mut catalog_changes = None;
    if flags.whole_catalog {
        if delimited.queries.has_queries() && report.has_rejections() {
            let message = "--whole-catalog cannot tell which items are missing, because a table has rejected lines";
            return Err(CliError::rejected(message).with_hint("nothing was imported; correct the lines"));
        }
        catalog_changes =
            Some(CatalogChanges::plan(&files, &read_options, target, flags.confirm_hiding, report).await?);
    }
    let earlier_source_count = report.sources().len();
    for file in files {
        let store_probe = file.store_probe(&read_options)?;
        let mut source = file.open(&read_options)?;
        if let Some(probe) = store_probe
            && !report.has_unsent_items
        {
            match catalog_probe::run(target.cluster, &probe).await {
                Ok(check) => report.check_reading(source.name(), check.doubt.as_ref())?,
                // A dry run works without a cluster.
                Err(error) if target.is_dry_run => {
                    let note = format!("{}: the items were not looked up: {}", source.name(), error.message);
                    report.add_plan_notes(vec![note]);
                }
                Err(error) => return Err(error.into()),
            }
        }
        if let Some(changes) = &catalog_changes {
            source = changes.with_returns(source)?;
        }
        import_entities("items", source, &read_options.entity.timestamp_parser, target, options, report).await?;
        report.has_unsent_items = target.is_dry_run;
    }
    if let Some(changes) = catalog_changes {
        let imported_rows = report.sources()[earlier_source_count..].iter().map(|source| source.counts.total()).sum();
        changes.hide_missing(imported_rows, target, options, report).await?;
    }
    Ok(())
}

/// Adds what the schema and the stored items say about the names of attributes.
async fn describe_collection(cluster: &ClusterClient, options: &mut FeedOptions) -> docent_types::Result<()> {
    let schema = schema::fetch(cluster).await?.into_schema()?;
    options.entity.collection =
        catalog_probe::sample_attributes(cluster).await?.with_declared(&schema.attributes.items);
    options.product_attribute = schema.product_attribute;
    Ok(())
}
