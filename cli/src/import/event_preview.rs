//! Previews how the cluster will interpret a source's events, by sampling the start of the source before sending any.

use crate::error::Result;
use crate::{output, schema};
use docent_client::ClusterClient;
use docent_ingest::preview::PreviewedSource;
use docent_ingest::row::ImportSource;
use docent_proto::v1::Event;
use docent_types::schema::{EventType, RatingScale, Schema, defaults};
use docent_types::{Error, ErrorKind};
use std::collections::BTreeMap;

/// The number of events that are sampled. It is large because sources are often sorted by user, and one user may give
/// only top ratings.
const PREVIEW_EVENTS: usize = 10_000;
/// The minimum number of values that justify a warning that none reaches the top of the scale.
const MIN_VALUES_FOR_SCALE_WARNING: usize = 10;

/// Samples the start of a source and notes in the plan how the cluster will interpret its events.
///
/// If a rating type has no declared scale, this declares the scale inferred from the sample, except in a dry run.
///
/// # Errors
/// The source cannot be read.
pub async fn preview_events<S: ImportSource<Record = Event>>(
    source: S,
    cluster: &ClusterClient,
    is_dry_run: bool,
) -> Result<PreviewedSource<S>> {
    let mut source = PreviewedSource::read(source, PREVIEW_EVENTS)?;
    let first_event = source.preview_records().next().map(describe_event);
    if let Some(description) = first_event {
        source.add_plan_note(&format!("the first event: {description}"));
    }
    let mut values_by_type: BTreeMap<String, Vec<f32>> = BTreeMap::new();
    for event in source.preview_records() {
        if let Some(value) = event.value {
            values_by_type.entry(event.r#type.clone()).or_default().push(value);
        }
    }
    for (event_type, values) in values_by_type {
        let note = match fetch_schema(cluster).await {
            Ok(schema) => match check_rating_scale(&schema, &event_type, &values) {
                ScaleAction::Accept => None,
                ScaleAction::Warn(text) => Some(text),
                ScaleAction::Declare(declared) => {
                    Some(declare_scale(cluster, schema, &event_type, declared, is_dry_run).await)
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

/// Formats an event for display.
fn describe_event(event: &Event) -> String {
    let Event { user_id, item_id, r#type, value, timestamp_ms, .. } = event;
    let value = value.map(|value| format!(" {value}")).unwrap_or_default();
    format!("user {user_id}, item {item_id}, {type}{value}, {}", output::format_time(timestamp_ms.unwrap_or_default()))
}

/// The action to take on the values seen for an event type.
#[derive(Debug, PartialEq)]
enum ScaleAction {
    Accept,
    Warn(String),
    /// No scale is declared yet, so declare the inferred one.
    Declare(Box<EventType>),
}

/// Compares sampled values with the rating scale that the schema declares for their event type.
fn check_rating_scale(schema: &Schema, event_type: &str, values: &[f32]) -> ScaleAction {
    // The values of other types are not ratings, but amounts such as seconds or prices.
    let Some(declared) = schema.types.get(event_type).filter(|declared| declared.is_conditional()) else {
        return ScaleAction::Accept;
    };
    let value_count = output::pluralize(values.len() as u64, "value");
    if let Some(scale) = declared.scale {
        return check_declared_scale(scale, event_type, values);
    }
    match RatingScale::infer_from_values(values.iter().copied()) {
        None => ScaleAction::Warn(format!(
            "the first {value_count} of {event_type} are not enough to infer a scale; the schema declares: {declared}"
        )),
        Some(scale) if (EventType { keep_days: None, ..declared.clone() }) != defaults::rating() => {
            ScaleAction::Warn(format!(
                "{event_type} appears to range from {scale}, and no scale is declared; the schema declares: {declared}"
            ))
        }
        Some(scale) => {
            let rated = EventType::for_rating_scale(scale, declared.hides);
            ScaleAction::Declare(Box::new(EventType { keep_days: declared.keep_days, ..rated }))
        }
    }
}

/// Warns if values are outside the declared scale, or seem to come from a smaller one.
fn check_declared_scale(scale: RatingScale, event_type: &str, values: &[f32]) -> ScaleAction {
    let outside = values.iter().filter(|value| !scale.contains(**value)).count();
    if outside > 0 {
        return ScaleAction::Warn(format!(
            "{event_type} has values outside its scale, which is {scale}: {outside} of the first {}; declare another \
             one with `docent schema apply`",
            output::format_count(values.len() as u64)
        ));
    }

    let suggests_smaller_scale = values.len() >= MIN_VALUES_FOR_SCALE_WARNING
        && RatingScale::infer_from_values(values.iter().copied()).is_some_and(|inferred| inferred.max < scale.max);
    if !suggests_smaller_scale {
        return ScaleAction::Accept;
    }
    let value_count = output::pluralize(values.len() as u64, "value");
    let highest = values.iter().copied().fold(scale.min, f32::max);
    ScaleAction::Warn(format!(
        "the first {value_count} of {event_type} go up to {highest} only, and its scale is {scale}; if they use a \
         different scale, give them a type of their own with --type, and declare it"
    ))
}

/// Adds an inferred rating type to the cluster's schema, and returns a note on the result.
async fn declare_scale(
    cluster: &ClusterClient,
    mut schema: Schema,
    event_type: &str,
    declared: Box<EventType>,
    is_dry_run: bool,
) -> String {
    let inference = format!("inferred from the first values: {event_type} is {declared}");
    if is_dry_run {
        return format!("{inference}; the import would declare that in the schema, where no scale is declared yet");
    }
    schema.types.insert(event_type.to_owned(), *declared);
    match schema::apply(cluster, (&schema).into(), false).await {
        Ok(change) => format!(
            "{inference}; no scale was declared, so this one is now in the schema (revision {}); change it with \
             `docent schema apply`",
            change.revision
        ),
        Err(error) => format!("{inference}, but it could not be declared in the schema: {}", error.message),
    }
}

async fn fetch_schema(cluster: &ClusterClient) -> Result<Schema, Error> {
    schema::fetch(cluster).await?.into_schema().map_err(|error| Error::new(ErrorKind::Internal, error.message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::schema::{HidePolicy, RATING};

    fn rating_type(min: f32, max: f32) -> EventType {
        EventType::for_rating_scale(RatingScale { min, max }, HidePolicy::Always)
    }

    fn schema_with_scale(min: f32, max: f32) -> Schema {
        let mut schema = Schema::default();
        schema.types.insert(RATING.into(), rating_type(min, max));
        schema
    }

    #[track_caller]
    fn assert_warns(action: ScaleAction, fragment: &str) {
        assert!(matches!(&action, ScaleAction::Warn(text) if text.contains(fragment)), "{action:?}");
    }

    #[test]
    fn an_undeclared_scale_is_inferred_if_the_values_suffice() {
        let schema = Schema::default();
        let one_to_ten = ScaleAction::Declare(Box::new(rating_type(1.0, 10.0)));
        assert_eq!(check_rating_scale(&schema, RATING, &[7.0, 2.0]), one_to_ten);
        let zero_to_one = ScaleAction::Declare(Box::new(rating_type(0.0, 1.0)));
        assert_eq!(check_rating_scale(&schema, RATING, &[0.0, 1.0, 1.0]), zero_to_one);
        assert_warns(check_rating_scale(&schema, RATING, &[1.0]), "not enough to infer");
    }

    #[test]
    fn the_values_of_a_purchase_are_not_taken_for_ratings() {
        assert_eq!(check_rating_scale(&Schema::default(), "purchase", &[7.0, 2.0]), ScaleAction::Accept);
    }

    #[test]
    fn an_inferred_scale_never_overrides_custom_rules() {
        let mut schema = Schema::default();
        schema.types.get_mut(RATING).unwrap().likes_from = Some(4.0);
        assert_warns(check_rating_scale(&schema, RATING, &[7.0, 2.0]), "appears to range");
    }

    #[test]
    fn values_outside_the_declared_scale_cause_a_warning() {
        let schema = schema_with_scale(1.0, 5.0);
        assert_eq!(check_rating_scale(&schema, RATING, &[4.0, 2.0]), ScaleAction::Accept);
        assert_warns(check_rating_scale(&schema, RATING, &[9.0, 2.0]), "1 of the first 2;");
    }

    #[test]
    fn enough_values_from_a_smaller_scale_cause_a_warning() {
        let schema = schema_with_scale(1.0, 10.0);
        let values = [3.0, 5.0, 4.0, 1.0, 2.0, 5.0, 5.0, 4.0, 3.0, 5.0];
        assert_warns(check_rating_scale(&schema, RATING, &values), "go up to 5 only");
        // Fewer values may all be low by chance.
        assert_eq!(check_rating_scale(&schema, RATING, &values[..9]), ScaleAction::Accept);
    }

    #[test]
    fn an_event_is_described_in_one_line() {
        let event = Event {
            user_id: "t1".into(),
            item_id: "lamp".into(),
            r#type: "rating".into(),
            value: Some(4.5),
            timestamp_ms: Some(1_614_846_600_000),
            ..Event::default()
        };
        assert_eq!(describe_event(&event), "user t1, item lamp, rating 4.5, 2021-03-04T08:30:00Z");
    }
}
