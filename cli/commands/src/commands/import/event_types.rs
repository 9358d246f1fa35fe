//! Keeps the meaning that event types had in another system.

use crate::error::Result;
use crate::import::sender::ImportTarget;
use docent_backup::schema;
use docent_ingest::preview::PreviewedSource;
use docent_ingest::row::ImportSource;
use docent_ingest::type_mapping::EventTypeMapper;
use docent_proto::v1::Event;
use docent_types::Error;
use docent_types::schema::Schema;

type BoxedEventSource = Box<dyn ImportSource<Record = Event>>;

/// Wraps a source, so that its events get the types under which the schema knows them.
pub(super) async fn map_types(source: BoxedEventSource, target: &ImportTarget<'_>) -> Result<BoxedEventSource> {
    // If the schema cannot be read, types keep their spelling, and the summary lists those that are undeclared.
    let mapper = fetch_schema(target).await.map(|schema| EventTypeMapper::new(&schema)).unwrap_or_default();
    let mapper = mapper.with_rules(target.type_rules);
    let warnings = source.warnings();
    let mut source = PreviewedSource::read(source, 0)?;
    source.set_transform(Box::new(move |mut event: Event| {
        mapper.map_event(&mut event, &warnings);
        Ok(event)
    }));
    Ok(Box::new(source))
}

/// Fetches the schema. A dry run works without a cluster, and then assumes a new one.
async fn fetch_schema(target: &ImportTarget<'_>) -> Result<Schema, Error> {
    match schema::fetch(target.cluster).await {
        Ok(spec) => spec.into_schema(),
        Err(_) if target.is_dry_run => Ok(Schema::default()),
        Err(error) => Err(error),
    }
}
