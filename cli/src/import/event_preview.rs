//! Previews how the cluster will interpret a source's events, by sampling the start of the source before sending any.

use crate::client::ClusterClient;
use crate::error::Result;
use crate::{output, schema};
use docent_ingest::preview::PreviewedSource;
use docent_ingest::row::ImportSource;
use docent_proto::v1::Event;
use docent_types::schema::{EventType, RatingScale, Schema, defaults};
use docent_types::{Error, ErrorKind};
use std::collections::BTreeMap;

/// Events whose values are looked at. Sources are often sorted by user, and one user may give nothing but fives.
const PREVIEW_EVENTS: usize = 10_000;
/// Values from which on it tells something that none is high.
const MIN_VALUES_FOR_SCALE_WARNING: usize = 10;

/// Reads the head of a source and tells what the cluster makes of it. Where nobody has declared a scale for a type of ratings, declares the one that the
/// values have; not in a dry run.
///
/// # Errors
/// The source cannot be read.
pub async fn preview_events<S: ImportSource<Record = Event>>(
    source: S,
    cluster: &ClusterClient,
    is_dry_run: bool,
) -> Result<PreviewedSource<S>> {
    let mut source = PreviewedSource::read(source, PREVIEW_EVENTS)?;
    let first = source.preview_records().next().map(|event| format!("the first event: {}", describe_event(event)));
    first.iter().for_each(|text| source.add_plan_note(text));
    let mut values: BTreeMap<String, Vec<f32>> = BTreeMap::new();
    for event in source.preview_records() {
        if let Some(value) = event.value {
            values.entry(event.r#type.clone()).or_default().push(value);
        }
    }
    for (event_type, values) in values {
        let told = match fetch_schema(cluster).await {
            Ok(schema) => match check_rating_scale(&schema, &event_type, &values) {
                ScaleAction::Accept => None,
                ScaleAction::Warn(text) => Some(text),
                ScaleAction::Declare(declared) => {
                    Some(declare_scale(cluster, schema, &event_type, declared, is_dry_run).await)
                }
            },
            // Without a cluster a dry run still tells the rest, and an import fails by itself if it has to.
            Err(error) => {
                Some(format!("the scale of {event_type} was not compared with the schema: {}", error.message))
            }
        };
        told.iter().for_each(|text| source.add_plan_note(text));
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
    /// Nobody has declared a scale, and this is the one of the values.
    Declare(Box<EventType>),
}

fn check_rating_scale(schema: &Schema, event_type: &str, values: &[f32]) -> ScaleAction {
    // Of other types values are no opinions: seconds, prices.
    let Some(declared) = schema.types.get(event_type).filter(|declared| declared.is_conditional()) else {
        return ScaleAction::Accept;
    };
    let of = output::pluralize(values.len() as u64, "value");
    if let Some(scale) = declared.scale {
        return match values.iter().filter(|value| !scale.contains(**value)).count() {
            0 if values.len() >= MIN_VALUES_FOR_SCALE_WARNING
                && RatingScale::infer_from_values(values.iter().copied()).is_some_and(|seen| seen.max < scale.max) =>
            {
                ScaleAction::Warn(format!(
                    "the first {of} of {event_type} go up to {} only, and its scale is {scale}; if they use a different scale, give them a type of their own with --type, and declare it",
                    values.iter().copied().fold(scale.min, f32::max)
                ))
            }
            0 => ScaleAction::Accept,
            outside => ScaleAction::Warn(format!(
                "{event_type} has values outside its scale, which is {scale}: {outside} of the first {}; declare another one with `docent schema apply`",
                output::format_count(values.len() as u64)
            )),
        };
    }
    match RatingScale::infer_from_values(values.iter().copied()) {
        None => ScaleAction::Warn(format!(
            "the first {of} of {event_type} do not tell their scale; the schema says: {declared}"
        )),
        Some(scale) if *declared != defaults::rating() => ScaleAction::Warn(format!(
            "{event_type} seems to go from {scale}, and no scale is declared; the schema says: {declared}"
        )),
        Some(scale) => ScaleAction::Declare(Box::new(EventType::for_rating_scale(scale, declared.hides))),
    }
}

async fn declare_scale(
    cluster: &ClusterClient,
    mut schema: Schema,
    event_type: &str,
    declared: Box<EventType>,
    is_dry_run: bool,
) -> String {
    let seems = format!("judging by its first values {event_type} is {declared}");
    if is_dry_run {
        return format!("{seems}; the import would declare that in the schema, where no scale is declared yet");
    }
    schema.types.insert(event_type.to_owned(), *declared);
    match schema::apply(cluster, (&schema).into(), false).await {
        Ok(change) => format!(
            "{seems}; that is declared in the schema now, revision {}, where no scale was declared yet; `docent schema apply` changes it",
            change.revision
        ),
        Err(error) => format!("{seems}, but it could not be declared in the schema: {}", error.message),
    }
}

async fn fetch_schema(cluster: &ClusterClient) -> Result<Schema, Error> {
    schema::fetch(cluster).await?.into_schema().map_err(|error| Error::new(ErrorKind::Internal, error.message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::schema::{HidePolicy, RATING};

    #[test]
    fn a_scale_is_declared_once_and_never_over_somebody_s_own_rules() {
        let mut schema = Schema::default();
        let expected = |min, max| {
            ScaleAction::Declare(Box::new(EventType::for_rating_scale(RatingScale { min, max }, HidePolicy::Always)))
        };
        assert_eq!(check_rating_scale(&schema, RATING, &[7.0, 2.0]), expected(1.0, 10.0));
        assert_eq!(check_rating_scale(&schema, RATING, &[0.0, 1.0, 1.0]), expected(0.0, 1.0));
        assert!(
            matches!(check_rating_scale(&schema, RATING, &[1.0]), ScaleAction::Warn(text) if text.contains("do not tell"))
        );
        assert_eq!(check_rating_scale(&schema, "purchase", &[7.0, 2.0]), ScaleAction::Accept, "a price");
        let declared = schema.types.get_mut(RATING).unwrap();
        declared.likes_from = Some(4.0);
        assert!(
            matches!(check_rating_scale(&schema, RATING, &[7.0, 2.0]), ScaleAction::Warn(text) if text.contains("seems to go"))
        );
        schema
            .types
            .insert(RATING.into(), EventType::for_rating_scale(RatingScale { min: 1.0, max: 5.0 }, HidePolicy::Always));
        assert_eq!(check_rating_scale(&schema, RATING, &[4.0, 2.0]), ScaleAction::Accept);
        schema.types.insert(
            RATING.into(),
            EventType::for_rating_scale(RatingScale { min: 1.0, max: 10.0 }, HidePolicy::Always),
        );
        let few = [3.0, 5.0, 4.0, 1.0, 2.0, 5.0, 5.0, 4.0, 3.0, 5.0];
        assert!(
            matches!(check_rating_scale(&schema, RATING, &few), ScaleAction::Warn(text) if text.contains("go up to 5 only"))
        );
        assert_eq!(check_rating_scale(&schema, RATING, &few[..9]), ScaleAction::Accept, "of chance");
        schema
            .types
            .insert(RATING.into(), EventType::for_rating_scale(RatingScale { min: 1.0, max: 5.0 }, HidePolicy::Always));
        assert!(
            matches!(check_rating_scale(&schema, RATING, &[9.0, 2.0]), ScaleAction::Warn(text) if text.contains("1 of the first 2;"))
        );
    }

    #[test]
    fn an_event_is_told_in_one_line() {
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
