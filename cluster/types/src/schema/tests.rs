//! Tests how the schema interprets events, what it rejects, and that converting it to a spec loses nothing.

use super::spec::{EventTypeSpec, SchemaSpec};
use super::*;

fn spec_with_meaning(meaning: FeedbackKind) -> EventTypeSpec {
    let spec = EventTypeSpec::from(&EventType::new(meaning, HidePolicy::Never));
    EventTypeSpec { hides: None, ..spec }
}

fn type_with_scale(min: f64, max: f64) -> EventType {
    EventTypeSpec { scale: Some([min, max]), ..spec_with_meaning(FeedbackKind::Positive) }.into()
}

#[test]
fn default_event_types_have_their_usual_meanings() {
    let schema = Schema::default();
    assert_eq!(schema.validate(), Ok(()));
    let now = 1_800_000_000_000;
    for (event_type, value, signal, hides_days, is_popular) in [
        ("view", None, 1.0, 0, true),
        ("purchase", Some(0.5), 1.0, 90, true),
        ("like", None, 1.0, 10_000, true),
        ("interaction", None, 1.0, 10_000, true),
        ("rating", Some(3.5), 1.0, 10_000, true),
        ("rating", Some(3.0), -1.0, 10_000, false),
        ("rating", None, 0.0, 0, false),
        ("dislike", None, -1.0, 10_000, false),
        ("impression", None, 0.0, 0, false),
        ("undeclared", None, 0.0, 0, false),
    ] {
        let actual = (schema.signal(event_type, value), schema.counts_as_popular(event_type, value));
        assert_eq!(actual, (signal, is_popular), "{event_type} {value:?}");
        for days in [1, 89, 91, 9_999] {
            let timestamp_ms = now - days * DAY_MS;
            let declared = schema.types.get(event_type);
            let is_hidden = declared.is_some_and(|declared| declared.hidden_until(value, timestamp_ms, now).is_some());
            assert_eq!(
                is_hidden,
                days < hides_days,
                "an event of type {event_type} with value {value:?} has the wrong effect after {days} days"
            );
        }
    }
}

#[test]
fn thresholds_follow_from_the_scale() {
    for ((min, max), likes, dislikes, neutral) in [
        ((0.5, 5.0), vec![3.5, 5.0], vec![0.5, 3.0], vec![]),
        ((1.0, 5.0), vec![4.0], vec![1.0, 3.0], vec![]),
        ((0.0, 1.0), vec![1.0], vec![0.0], vec![0.5]),
        ((-1.0, 1.0), vec![1.0], vec![-1.0], vec![0.0]),
        ((1.0, 10.0), vec![8.0, 10.0], vec![1.0, 4.0], vec![5.0, 7.0]),
        ((0.0, 100.0), vec![70.0], vec![39.0], vec![40.0, 69.0]),
    ] {
        let declared = type_with_scale(min, max);
        assert_eq!(declared.validate(), Ok(()), "{declared}");
        for (values, signal) in [(likes, 1.0), (dislikes, -1.0), (neutral, 0.0)] {
            for value in values {
                assert_eq!(
                    declared.signal(Some(value)),
                    signal,
                    "wrong signal for value {value} of the type `{declared}`"
                );
            }
        }
    }
}

#[test]
fn a_scale_is_inferred_from_a_sample() {
    for (values, scale) in [
        (&[0.0, 1.0, 1.0][..], Some((0.0, 1.0))),
        (&[1.0, -1.0], Some((-1.0, 1.0))),
        (&[-1.0, 0.0], Some((-1.0, 1.0))),
        (&[4.0, 0.5, 3.5], Some((0.5, 5.0))),
        (&[4.0, 2.0], Some((1.0, 5.0))),
        (&[4.0, 9.0], Some((1.0, 10.0))),
        (&[55.0, 9.0], Some((0.0, 100.0))),
        (&[1.0, 1.0], None),
        (&[f32::NAN], None),
    ] {
        let found = RatingScale::infer_from_values(values.iter().copied()).map(|scale| (scale.min, scale.max));
        assert_eq!(found, scale, "{values:?}");
    }
}

#[test]
fn a_validation_error_names_its_field() {
    let validate_changed = |change: &dyn Fn(&mut EventTypeSpec)| {
        let mut spec = EventTypeSpec { scale: Some([1.0, 5.0]), ..spec_with_meaning(FeedbackKind::Positive) };
        change(&mut spec);
        let types = BTreeMap::from([("x".to_owned(), spec)]);
        SchemaSpec { types, ..SchemaSpec::default() }.into_schema().map(drop).map_err(|error| error.field.unwrap())
    };
    assert_eq!(validate_changed(&|_| ()), Ok(()));
    let invalid_field = |change: &dyn Fn(&mut EventTypeSpec)| validate_changed(change).unwrap_err();
    assert_eq!(invalid_field(&|spec| spec.weight = Some(0.0)), "types.x.weight");
    assert_eq!(invalid_field(&|spec| spec.weight = Some(1e300)), "types.x.weight");
    assert_eq!(invalid_field(&|spec| spec.scale = Some([5.0, 1.0])), "types.x.scale");
    assert_eq!(invalid_field(&|spec| spec.likes_from = Some(7.0)), "types.x.likes_from");
    assert_eq!(invalid_field(&|spec| spec.hides = Some(spec::HidePolicySpec(HidePolicy::Days(0)))), "types.x.hides");
    assert_eq!(
        invalid_field(&|spec| (spec.likes_from, spec.dislikes_below) = (Some(2.0), Some(3.0))),
        "types.x.dislikes_below"
    );
    assert_eq!(
        invalid_field(&|spec| (spec.meaning, spec.likes_from) = (FeedbackKind::Negative, Some(2.0))),
        "types.x.likes_from",
        "a threshold should be rejected unless the event type is positive"
    );
    let types = (0..=MAX_TYPES).map(|n| (n.to_string(), spec_with_meaning(FeedbackKind::Neutral))).collect();
    assert_eq!(
        SchemaSpec { types, ..SchemaSpec::default() }.into_schema().unwrap_err().field.as_deref(),
        Some("types")
    );
    let types = BTreeMap::from([(String::new(), spec_with_meaning(FeedbackKind::Neutral))]);
    assert_eq!(
        SchemaSpec { types, ..SchemaSpec::default() }.into_schema().unwrap_err().field.as_deref(),
        Some("types")
    );
}

#[test]
fn a_schema_survives_conversion_to_a_spec_and_back() {
    let mut schema = Schema::default();
    let odd = EventType {
        weight: 0.1,
        likes_from: None,
        counts_as_popular: false,
        ..EventType::for_rating_scale(RatingScale { min: -0.3, max: 0.7 }, HidePolicy::Days(7))
    };
    schema.types.insert("odd".into(), EventType { scale: None, ..odd });
    schema.types.insert("shown".into(), EventType::new(FeedbackKind::Impression, HidePolicy::Days(1)));
    assert_eq!(SchemaSpec::from(&schema).into_schema(), Ok(schema.clone()));
    let changed = Schema::default().describe_changes(&schema);
    assert_eq!(changed.len(), 2, "{changed:?}");
    assert_eq!(changed[1], "shown: new, impression, hides 1 day");
    for (text, hides) in [("90 days", HidePolicy::Days(90)), ("7", HidePolicy::Days(7)), ("always", HidePolicy::Always)]
    {
        assert_eq!(text.parse(), Ok(spec::HidePolicySpec(hides)));
    }
    assert!("soon".parse::<spec::HidePolicySpec>().is_err() && "-1 days".parse::<spec::HidePolicySpec>().is_err());
}

#[test]
fn a_product_attribute_must_be_an_attribute_with_one_value() {
    let mut schema = Schema::default();
    schema.attributes.items.insert("colours".into(), AttributeType::Tags);
    schema.attributes.items.insert("style".into(), AttributeType::Number);
    for (name, is_valid) in [("group", true), ("style", true), ("colours", false), ("title", false), ("", false)] {
        schema.product_attribute = Some(name.to_owned());
        let rejected_field = schema.validate().err().and_then(|error| error.field);
        assert_eq!(rejected_field.as_deref(), (!is_valid).then_some("product_attribute"), "{name:?}");
    }
}
