//! Previews how the cluster will interpret a source's events, by sampling the start of the source before sending any.

use crate::client::Cluster;
use crate::failure::Result;
use crate::import::headed::Headed;
use crate::import::row::Source;
use crate::{schema, show};
use docent_proto::v1::Event;
use docent_types::schema::{EventType, Scale, Schema, defaults};
use docent_types::{Error, Kind};
use std::collections::BTreeMap;

/// Events whose values are looked at. Sources are often sorted by user, and one user may give nothing but fives.
const HEAD: usize = 10_000;
/// Values from which on it tells something that none is high.
const ENOUGH: usize = 10;

/// Reads the head of a source and tells what the cluster makes of it. Where nobody has declared a scale for a type of ratings, declares the one that the
/// values have; not in a dry run.
///
/// # Errors
/// The source cannot be read.
pub async fn understood<S: Source<Record = Event>>(
    source: S,
    cluster: &Cluster,
    is_dry_run: bool,
) -> Result<Headed<S>> {
    let mut source = Headed::read(source, HEAD)?;
    let first = source.head().next().map(|event| format!("the first event: {}", tell(event)));
    first.iter().for_each(|text| source.tell(text));
    let mut values: BTreeMap<String, Vec<f32>> = BTreeMap::new();
    for event in source.head() {
        if let Some(value) = event.value {
            values.entry(event.r#type.clone()).or_default().push(value);
        }
    }
    for (event_type, values) in values {
        let told = match get(cluster).await {
            Ok(schema) => match verdict(&schema, &event_type, &values) {
                Verdict::Nothing => None,
                Verdict::Told(text) => Some(text),
                Verdict::Declare(declared) => Some(declare(cluster, schema, &event_type, declared, is_dry_run).await),
            },
            // Without a cluster a dry run still tells the rest, and an import fails by itself if it has to.
            Err(error) => {
                Some(format!("the scale of {event_type} was not compared with the schema: {}", error.message))
            }
        };
        told.iter().for_each(|text| source.tell(text));
    }
    Ok(source)
}

/// Formats an event for display.
fn tell(event: &Event) -> String {
    let Event { user_id, item_id, r#type, value, timestamp_ms, .. } = event;
    let value = value.map(|value| format!(" {value}")).unwrap_or_default();
    format!("user {user_id}, item {item_id}, {type}{value}, {}", show::time(timestamp_ms.unwrap_or_default()))
}

/// The action to take on the values seen for an event type.
#[derive(Debug, PartialEq)]
enum Verdict {
    Nothing,
    Told(String),
    /// Nobody has declared a scale, and this is the one of the values.
    Declare(Box<EventType>),
}

fn verdict(schema: &Schema, event_type: &str, values: &[f32]) -> Verdict {
    // Of other types values are no opinions: seconds, prices.
    let Some(declared) = schema.types.get(event_type).filter(|declared| declared.is_conditional()) else {
        return Verdict::Nothing;
    };
    let of = show::plural(values.len() as u64, "value");
    if let Some(scale) = declared.scale {
        return match values.iter().filter(|value| !scale.has(**value)).count() {
            0 if values.len() >= ENOUGH
                && Scale::of_values(values.iter().copied()).is_some_and(|seen| seen.max < scale.max) =>
            {
                Verdict::Told(format!(
                    "the first {of} of {event_type} go up to {} only, and its scale is {scale}; if they use a different scale, give them a type of their own with --type, and declare it",
                    values.iter().copied().fold(scale.min, f32::max)
                ))
            }
            0 => Verdict::Nothing,
            outside => Verdict::Told(format!(
                "{event_type} has values outside its scale, which is {scale}: {outside} of the first {}; declare another one with `docent schema apply`",
                show::count(values.len() as u64)
            )),
        };
    }
    match Scale::of_values(values.iter().copied()) {
        None => Verdict::Told(format!(
            "the first {of} of {event_type} do not tell their scale; the schema says: {declared}"
        )),
        Some(scale) if *declared != defaults::rating() => Verdict::Told(format!(
            "{event_type} seems to go from {scale}, and no scale is declared; the schema says: {declared}"
        )),
        Some(scale) => Verdict::Declare(Box::new(EventType::rated(scale, declared.hides))),
    }
}

async fn declare(
    cluster: &Cluster,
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

async fn get(cluster: &Cluster) -> Result<Schema, Error> {
    schema::fetch(cluster).await?.schema().map_err(|error| Error::new(Kind::Internal, error.message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::schema::{Hides, RATING};

    #[test]
    fn a_scale_is_declared_once_and_never_over_somebody_s_own_rules() {
        let mut schema = Schema::default();
        let expected = |min, max| Verdict::Declare(Box::new(EventType::rated(Scale { min, max }, Hides::Always)));
        assert_eq!(verdict(&schema, RATING, &[7.0, 2.0]), expected(1.0, 10.0));
        assert_eq!(verdict(&schema, RATING, &[0.0, 1.0, 1.0]), expected(0.0, 1.0));
        assert!(matches!(verdict(&schema, RATING, &[1.0]), Verdict::Told(text) if text.contains("do not tell")));
        assert_eq!(verdict(&schema, "purchase", &[7.0, 2.0]), Verdict::Nothing, "a price");
        let declared = schema.types.get_mut(RATING).unwrap();
        declared.likes_from = Some(4.0);
        assert!(matches!(verdict(&schema, RATING, &[7.0, 2.0]), Verdict::Told(text) if text.contains("seems to go")));
        schema.types.insert(RATING.into(), EventType::rated(Scale { min: 1.0, max: 5.0 }, Hides::Always));
        assert_eq!(verdict(&schema, RATING, &[4.0, 2.0]), Verdict::Nothing);
        schema.types.insert(RATING.into(), EventType::rated(Scale { min: 1.0, max: 10.0 }, Hides::Always));
        let few = [3.0, 5.0, 4.0, 1.0, 2.0, 5.0, 5.0, 4.0, 3.0, 5.0];
        assert!(matches!(verdict(&schema, RATING, &few), Verdict::Told(text) if text.contains("go up to 5 only")));
        assert_eq!(verdict(&schema, RATING, &few[..9]), Verdict::Nothing, "of chance");
        schema.types.insert(RATING.into(), EventType::rated(Scale { min: 1.0, max: 5.0 }, Hides::Always));
        assert!(
            matches!(verdict(&schema, RATING, &[9.0, 2.0]), Verdict::Told(text) if text.contains("1 of the first 2;"))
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
        assert_eq!(tell(&event), "user t1, item lamp, rating 4.5, 2021-03-04T08:30:00Z");
    }
}
