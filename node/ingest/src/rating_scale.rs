//! Compares the values of a source's first events with the rating scales of the schema, and infers a missing scale.
//! For values that say how much was consumed, it infers their measure.

use crate::messages::{format_count, pluralize};
use docent_proto::v1::Event;
use docent_types::Error;
use docent_types::schema::measure::ValueMeasure;
use docent_types::schema::{EventType, FeedbackKind, INTERACTION, RatingScale, Schema, defaults};
use std::collections::BTreeMap;

/// The number of events that are sampled. It is large because sources are often sorted by user, and one user may give
/// only top ratings.
pub const PREVIEW_EVENTS: usize = 10_000;
/// The minimum number of values that justify a warning that none reaches the top of the scale.
const MIN_VALUES_FOR_SCALE_WARNING: usize = 10;

/// For these event types, an import reads values as plays, time spent or the share watched.
const CONSUMPTION_TYPES: [&str; 5] = [INTERACTION, "listen", "play", "stream", "watch"];
/// Values are shares if some have fractions and nine in ten are below this. Looped videos exceed their length.
const MAX_USUAL_SHARE: f32 = 3.0;

/// Groups the values of events by event type. Events without a value are left out.
pub fn values_by_type<'a>(events: impl Iterator<Item = &'a Event>) -> BTreeMap<String, Vec<f32>> {
    let mut values: BTreeMap<String, Vec<f32>> = BTreeMap::new();
    for event in events {
        if let Some(value) = event.value {
            values.entry(event.r#type.clone()).or_default().push(value);
        }
    }
    values
}

/// The action to take on the values seen for an event type.
#[derive(Debug, PartialEq)]
pub enum RatingScaleAction {
    Accept,
    /// Import the events, and show this note.
    Warn(String),
    /// No scale is declared yet, so declare the inferred one.
    Declare(Box<EventType>),
}

/// Compares sampled values with the rating scale that the schema declares for their event type.
pub fn check_rating_scale(schema: &Schema, event_type: &str, values: &[f32]) -> RatingScaleAction {
    let Some(declared) = schema.types.get(event_type) else { return RatingScaleAction::Accept };
    if !declared.is_conditional() {
        return check_measure(declared, event_type, values);
    }
    let value_count = pluralize(values.len() as u64, "value");
    if let Some(scale) = declared.scale {
        return check_declared_scale(scale, event_type, values);
    }
    match RatingScale::infer_from_values(values.iter().copied()) {
        None => RatingScaleAction::Warn(format!(
            "the first {value_count} of {event_type} are not enough to infer a scale; the schema declares: {declared}"
        )),
        Some(scale) if (EventType { keep_days: None, ..declared.clone() }) != defaults::rating() => {
            RatingScaleAction::Warn(format!(
                "{event_type} appears to range from {scale}, and no scale is declared; the schema declares: {declared}"
            ))
        }
        Some(scale) => {
            let rated = EventType::for_rating_scale(scale, declared.hides);
            RatingScaleAction::Declare(Box::new(EventType { keep_days: declared.keep_days, ..rated }))
        }
    }
}

/// Infers what values other than ratings measure, and warns if the schema declares something else.
fn check_measure(declared: &EventType, event_type: &str, values: &[f32]) -> RatingScaleAction {
    let is_consumption = declared.meaning == FeedbackKind::Positive && CONSUMPTION_TYPES.contains(&event_type);
    if values.len() < MIN_VALUES_FOR_SCALE_WARNING || values.iter().all(|value| *value == values[0]) {
        return RatingScaleAction::Accept;
    }
    let small_count = values.iter().filter(|value| **value < MAX_USUAL_SHARE).count();
    let are_shares = 10 * small_count >= 9 * values.len() && values.iter().any(|value| value.fract() != 0.0);
    let inferred = if are_shares { ValueMeasure::Share } else { ValueMeasure::Amount };
    match declared.measure {
        None if is_consumption => {
            RatingScaleAction::Declare(Box::new(EventType { measure: Some(inferred), ..declared.clone() }))
        }
        Some(measure) if measure != inferred => RatingScaleAction::Warn(format!(
            "the first values of {event_type} look like {}s, but the schema declares: {declared}",
            inferred.name()
        )),
        _ => RatingScaleAction::Accept,
    }
}

/// Warns if values are outside the declared scale, or seem to come from a smaller one.
fn check_declared_scale(scale: RatingScale, event_type: &str, values: &[f32]) -> RatingScaleAction {
    let outside = values.iter().filter(|value| !scale.contains(**value)).count();
    if outside > 0 {
        return RatingScaleAction::Warn(format!(
            "{event_type} has values outside its scale, which is {scale}: {outside} of the first {}; declare another \
             one with `docent schema apply`",
            format_count(values.len() as u64)
        ));
    }

    let suggests_smaller_scale = values.len() >= MIN_VALUES_FOR_SCALE_WARNING
        && RatingScale::infer_from_values(values.iter().copied()).is_some_and(|inferred| inferred.max < scale.max);
    if !suggests_smaller_scale {
        return RatingScaleAction::Accept;
    }
    let value_count = pluralize(values.len() as u64, "value");
    let highest = values.iter().copied().fold(scale.min, f32::max);
    RatingScaleAction::Warn(format!(
        "the first {value_count} of {event_type} go up to {highest} only, and its scale is {scale}; if they use a \
         different scale, give them a type of their own with --type, and declare it"
    ))
}

/// What became of an inferred rating type.
#[derive(Debug)]
pub enum ScaleDeclaration {
    /// Nothing was changed, because this is a preview or a dry run.
    Planned,
    /// The schema has the type since this revision.
    Applied(u64),
    Failed(Error),
}

impl ScaleDeclaration {
    /// Returns the note that tells the user which type was inferred for `event_type`, and what became of it.
    pub fn describe(&self, event_type: &str, inferred: &EventType) -> String {
        let inference = format!("inferred from the first values: {event_type} is {inferred}");
        match self {
            ScaleDeclaration::Planned => {
                format!("{inference}; the import would declare that in the schema, where no scale is declared yet")
            }
            ScaleDeclaration::Applied(revision) => format!(
                "{inference}; no scale was declared, so this one is now in the schema (revision {revision}); change it \
                 with `docent schema apply`"
            ),
            ScaleDeclaration::Failed(error) => {
                format!("{inference}, but it could not be declared in the schema: {}", error.message)
            }
        }
    }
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
    fn assert_warns(action: RatingScaleAction, fragment: &str) {
        assert!(matches!(&action, RatingScaleAction::Warn(text) if text.contains(fragment)), "{action:?}");
    }

    #[test]
    fn an_undeclared_scale_is_inferred_if_the_values_suffice() {
        let schema = Schema::default();
        let one_to_ten = RatingScaleAction::Declare(Box::new(rating_type(1.0, 10.0)));
        assert_eq!(check_rating_scale(&schema, RATING, &[7.0, 2.0]), one_to_ten);
        let zero_to_one = RatingScaleAction::Declare(Box::new(rating_type(0.0, 1.0)));
        assert_eq!(check_rating_scale(&schema, RATING, &[0.0, 1.0, 1.0]), zero_to_one);
        assert_warns(check_rating_scale(&schema, RATING, &[1.0]), "not enough to infer");
    }

    #[test]
    fn the_values_of_a_purchase_are_not_taken_for_ratings() {
        assert_eq!(check_rating_scale(&Schema::default(), "purchase", &[7.0, 2.0]), RatingScaleAction::Accept);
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
        assert_eq!(check_rating_scale(&schema, RATING, &[4.0, 2.0]), RatingScaleAction::Accept);
        assert_warns(check_rating_scale(&schema, RATING, &[9.0, 2.0]), "1 of the first 2;");
    }

    #[test]
    fn enough_values_from_a_smaller_scale_cause_a_warning() {
        let schema = schema_with_scale(1.0, 10.0);
        let values = [3.0, 5.0, 4.0, 1.0, 2.0, 5.0, 5.0, 4.0, 3.0, 5.0];
        assert_warns(check_rating_scale(&schema, RATING, &values), "go up to 5 only");
        // Fewer values may all be low by chance.
        assert_eq!(check_rating_scale(&schema, RATING, &values[..9]), RatingScaleAction::Accept);
    }
}
