//! Previews how the cluster will interpret a source's events, by sampling the start of the source before sending any.

use crate::error::Result;
use crate::import::catalog_probe;
use crate::import::registry::ActiveImport;
use crate::import::report::{ITEMS_NOT_LOOKED_UP, ImportReport};
use crate::output;
use docent_backup::schema;
use docent_client::ClusterClient;
use docent_ingest::detection::ReadingPlan;
use docent_ingest::plausibility::{CatalogProbe, DoubtfulReading, check_meaning};
use docent_ingest::preview::PreviewedSource;
use docent_ingest::rating_scale::{
    PREVIEW_EVENTS, RatingScaleAction, ScaleDeclaration, check_rating_scale, values_by_type,
};
use docent_ingest::reversals::check_reversals;
use docent_ingest::row::ImportSource;
use docent_ingest::schema_hints::suggest_users_are_items;
use docent_proto::v1::Event;
use docent_types::schema::{EventType, Schema};
use docent_types::{Error, ErrorKind};

/// Samples the start of a source and notes in the plan how the cluster will interpret its events.
///
/// If a rating type has no declared scale, this declares the scale inferred from the sample, except in a dry run.
/// With the `plan` of a file, it also looks up some of the events' items.
///
/// # Errors
/// The source cannot be read, or its reading is doubtful.
pub async fn preview_events<S: ImportSource<Record = Event>>(
    source: S,
    plan: Option<&ReadingPlan>,
    cluster: &ClusterClient,
    is_dry_run: bool,
    registry_entry: Option<&ActiveImport<'_>>,
    report: &mut ImportReport,
) -> Result<PreviewedSource<S>> {
    let mut source = PreviewedSource::read(source, PREVIEW_EVENTS)?;
    // A dry run works without a cluster, and a real import will report the failure when it sends.
    let schema = fetch_schema(cluster).await.ok();
    source.leave_out_personal_data(schema.as_ref().map(|schema| schema.attributes.users.clone()).unwrap_or_default());
    let first_event = source.preview_records().next().map(describe_event);
    if let Some(description) = first_event {
        source.add_plan_note(&format!("the first event: {description}"));
    }
    if let Some(note) = suggest_users_are_items(source.preview_records()) {
        source.add_plan_note(&note);
    }
    // This comes before a scale is declared, so that a misread file leaves no trace in the schema.
    let events: Vec<&Event> = source.preview_records().collect();
    let (notes, doubts) = check_events(&events, plan, schema, cluster, report.has_unsent_items).await;
    for note in &notes {
        source.add_plan_note(note);
    }
    for doubt in &doubts {
        if let Err(error) = report.check_reading(source.name(), Some(doubt)) {
            report.add_plan_notes(source.plan_notes());
            return Err(error);
        }
    }
    if let Some(entry) = registry_entry {
        let event_types: Vec<&str> = source.preview_records().map(|event| event.r#type.as_str()).collect();
        entry.record_event_types(&event_types).await;
    }
    for (event_type, values) in values_by_type(source.preview_records()) {
        let note = match fetch_schema(cluster).await {
            Ok(schema) => match check_rating_scale(&schema, &event_type, &values) {
                RatingScaleAction::Accept => None,
                RatingScaleAction::Warn(text) => Some(text),
                RatingScaleAction::Declare(declared) => {
                    Some(declare_scale(cluster, schema, &event_type, declared, is_dry_run, registry_entry).await)
                }
            },
            // A dry run works without a cluster, and a real import will report the failure when it sends.
            Err(error) => {
                Some(format!("the scale of {event_type} was not compared with the schema: {}", error.message))
            }
        };
        if let Some(note) = note {
            source.add_plan_note(&note);
        }
    }
    Ok(source)
}

/// Returns the notes on what the events mean, and the doubts about that.
async fn check_events(
    events: &[&Event],
    plan: Option<&ReadingPlan>,
    schema: Option<Schema>,
    cluster: &ClusterClient,
    has_unsent_items: bool,
) -> (Vec<String>, Vec<DoubtfulReading>) {
    let mut doubts = Vec::from_iter(plan.and_then(|plan| plan.doubt.clone()));
    if events.is_empty() {
        return (Vec::new(), doubts);
    }
    let Some(schema) = schema else {
        let meaning = check_meaning(events, &Schema::default());
        doubts.extend(meaning.doubt);
        doubts.extend(plan.and_then(|plan| check_reversals(events, &Schema::default(), plan)));
        return (vec![format!("{}, by the default schema, as the cluster's was not read", meaning.note)], doubts);
    };
    let meaning = check_meaning(events, &schema);
    let mut notes = vec![meaning.note];
    doubts.extend(meaning.doubt);
    doubts.extend(plan.and_then(|plan| check_reversals(events, &schema, plan)));
    if let Some(plan) = plan
        && !schema.users_are_items
    {
        if has_unsent_items {
            notes.push(ITEMS_NOT_LOOKED_UP.to_owned());
            return (notes, doubts);
        }
        match catalog_probe::run(cluster, &CatalogProbe::new(events, plan)).await {
            Ok(check) => {
                notes.push(check.note);
                doubts.extend(check.doubt);
            }
            // Storing events needs no access to the catalog.
            Err(error) => notes.push(format!("the items were not looked up: {}", error.message)),
        }
    }
    (notes, doubts)
}

/// Formats an event for display.
pub fn describe_event(event: &Event) -> String {
    let Event { user_id, item_id, r#type, value, timestamp_ms, .. } = event;
    let value = value.map(|value| format!(" {value}")).unwrap_or_default();
    let time = output::format_time(timestamp_ms.unwrap_or_default());
    output::single_line(&format!("user {user_id}, item {item_id}, {type}{value}, {time}"))
}

/// Adds an inferred rating type to the cluster's schema, and returns a note on the result.
async fn declare_scale(
    cluster: &ClusterClient,
    earlier_schema: Schema,
    event_type: &str,
    declared: Box<EventType>,
    is_dry_run: bool,
    registry_entry: Option<&ActiveImport<'_>>,
) -> String {
    if is_dry_run {
        return ScaleDeclaration::Planned.describe(event_type, &declared);
    }
    let mut schema = earlier_schema.clone();
    schema.types.insert(event_type.to_owned(), (*declared).clone());
    let declaration = match schema::apply(cluster, (&schema).into(), false).await {
        Ok(change) => {
            if let Some(entry) = registry_entry {
                entry.record_declarations(&earlier_schema, &schema).await;
            }
            ScaleDeclaration::Applied(change.revision)
        }
        Err(error) => ScaleDeclaration::Failed(error),
    };
    declaration.describe(event_type, &declared)
}

async fn fetch_schema(cluster: &ClusterClient) -> Result<Schema, Error> {
    schema::fetch(cluster).await?.into_schema().map_err(|error| Error::new(ErrorKind::Internal, error.message))
}
