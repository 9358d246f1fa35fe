//! Translates the feedback types of Gorse's configuration into event types.
//!
//! Gorse lists its types as negative, positive or read, in this order of precedence. "Read" means that an item was
//! shown. An entry may have a condition on the value, as in `read>=3`.
//! See <https://gorse.io/docs/concepts/data-source>.

use crate::error::{IngestError, Result};
use crate::messages::shorten_quote;
use crate::type_mapping::TypeRule;
use docent_types::schema::{EventType, FeedbackKind, HidePolicy, MAX_TYPES, Schema};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// The name of the dataset whose types are translated.
pub const DATASET_NAME: &str = "gorse";
/// The name of Gorse's configuration in the dataset's directory.
pub const CONFIG_FILE: &str = "config.toml";
/// What is assumed if that file is missing.
const USUAL_CONFIG: &str =
    "[recommend.data_source]\npositive_feedback_types = ['star', 'like']\nread_feedback_types = ['read']";
const ALL_VALUES: RangeInclusive<f32> = f32::MIN..=f32::MAX;

/// What the events of one type mean if their values are in a range.
struct FeedbackEntry {
    meaning: FeedbackKind,
    values: RangeInclusive<f32>,
}

/// The event types that stand for Gorse's feedback types.
#[derive(Debug)]
pub struct GorseTypes {
    /// The rules that give each feedback one of the types.
    pub rules: Vec<TypeRule>,
    /// Whether there was no configuration, so that the usual one was assumed.
    pub is_assumed: bool,
    types: BTreeMap<String, EventType>,
}

impl GorseTypes {
    /// Translates the text of [`CONFIG_FILE`], or the usual configuration if there is none.
    ///
    /// # Errors
    /// The text is not TOML, has a malformed entry or too many, or lists no positive type.
    pub fn from_config(text: Option<&str>) -> Result<GorseTypes> {
        // The full error would quote its line, which may hold the password of a database.
        let config: Value =
            toml::from_str(text.unwrap_or(USUAL_CONFIG)).map_err(|error| config_error(error.message()))?;
        let mut entries_by_type: BTreeMap<String, Vec<FeedbackEntry>> = BTreeMap::new();
        for (meaning, key) in [
            (FeedbackKind::Negative, "negative_feedback_types"),
            (FeedbackKind::Positive, "positive_feedback_types"),
            (FeedbackKind::Impression, "read_feedback_types"),
        ] {
            let expressions: Vec<String> = read_setting(&config["recommend"]["data_source"][key])?;
            if meaning == FeedbackKind::Positive && expressions.is_empty() {
                return Err(config_error("[recommend.data_source] has no positive_feedback_types"));
            }
            if expressions.len() > MAX_TYPES {
                return Err(config_error(&format!("a list has more than {MAX_TYPES} feedback types")));
            }
            for expression in &expressions {
                let Some((name, values)) = parse_expression(expression) else {
                    let quote = shorten_quote(expression);
                    return Err(config_error(&format!("{quote:?} is not a feedback type such as star or read>=3")));
                };
                entries_by_type.entry(name.to_owned()).or_default().push(FeedbackEntry { meaning, values });
            }
        }

        let recommends_again = read_setting(&config["recommend"]["replacement"]["enable_replacement"])?;
        let hides = if recommends_again { HidePolicy::Never } else { HidePolicy::Always };
        let mut translated = GorseTypes { rules: Vec::new(), is_assumed: text.is_none(), types: BTreeMap::new() };
        for (name, entries) in entries_by_type {
            translated.add_type(&name, entries, hides);
        }
        Ok(translated)
    }

    /// Adds a feedback type. The first entry that a schema can express keeps the name, so that the application's new
    /// events have that meaning too. Other entries get types of their own, such as `read_impression`.
    fn add_type(&mut self, name: &str, mut entries: Vec<FeedbackEntry>, hides: HidePolicy) {
        entries.push(FeedbackEntry { meaning: FeedbackKind::Neutral, values: ALL_VALUES });
        let mut is_name_taken = false;
        for FeedbackEntry { meaning, values } in entries {
            let is_unconditional = values == ALL_VALUES;
            let is_like_threshold = !is_unconditional && meaning == FeedbackKind::Positive && *values.end() == f32::MAX;
            let hides = if meaning == FeedbackKind::Negative { HidePolicy::Always } else { hides };
            let mut event_type = EventType::new(meaning, hides);
            let stored_type = if !is_name_taken && (is_unconditional || is_like_threshold) {
                is_name_taken = true;
                event_type.likes_from = is_like_threshold.then_some(*values.start());
                name.to_owned()
            } else {
                format!("{name}_{}", meaning.name())
            };
            self.types.insert(stored_type.clone(), event_type);
            self.rules.push(TypeRule { source_type: name.to_owned(), values, stored_type });
            if is_unconditional {
                break;
            }
        }
    }

    /// Returns `current` with the types declared. Their weights and retention periods stay. A type that is no longer
    /// the built-in one stays as a whole, unless a configuration gives it another meaning.
    pub fn declare_in(&self, current: &Schema) -> Schema {
        let built_in_types = Schema::default().types;
        let mut schema = current.clone();
        for (name, wanted) in &self.types {
            let declared = schema.types.entry(name.clone()).or_insert_with(|| wanted.clone());
            let is_built_in =
                built_in_types.get(name) == Some(&EventType { weight: 1.0, keep_days: None, ..declared.clone() });
            let has_other_meaning = declared.meaning != wanted.meaning || declared.likes_from != wanted.likes_from;
            if is_built_in || (has_other_meaning && !self.is_assumed) {
                *declared = EventType { weight: declared.weight, keep_days: declared.keep_days, ..wanted.clone() };
            }
        }
        schema
    }
}

fn read_setting<T: DeserializeOwned + Default>(value: &Value) -> Result<T> {
    let setting: Option<T> = serde_json::from_value(value.clone()).map_err(|error| config_error(&error.to_string()))?;
    Ok(setting.unwrap_or_default())
}

fn config_error(reason: &str) -> IngestError {
    IngestError::invalid_options(format!("cannot read {CONFIG_FILE} as Gorse's configuration: {}", reason.trim()))
}

/// Splits an entry such as `star` or `read>=3` into the type and the values that it matches.
fn parse_expression(expression: &str) -> Option<(&str, RangeInclusive<f32>)> {
    const OPERATOR_CHARACTERS: [char; 3] = ['<', '>', '='];
    let Some(name_end) = expression.find(OPERATOR_CHARACTERS) else { return Some((expression, ALL_VALUES)) };
    let (name, condition) = expression.split_at(name_end);
    let number = condition.trim_start_matches(OPERATOR_CHARACTERS);
    let bound = number.trim().parse::<f32>().ok().filter(|bound| bound.is_finite())?;
    let values = match condition.strip_suffix(number)? {
        ">=" => bound..=f32::MAX,
        ">" => bound.next_up()..=f32::MAX,
        "<=" => f32::MIN..=bound,
        "<" => f32::MIN..=bound.next_down(),
        "=" | "==" => bound..=bound,
        _ => return None,
    };
    Some((name.trim(), values))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::type_mapping::EventTypeMapper;
    use crate::warnings::ImportWarnings;
    use docent_proto::v1::Event;

    const CONFIG: &str = "[recommend.data_source]\n\
        positive_feedback_types = ['fork', 'click', 'read>=3', 'rating>3']\n\
        read_feedback_types = ['read', 'view', 'click']\n\
        negative_feedback_types = ['rating<2']\n";

    fn declare(config: Option<&str>, current: &Schema) -> Schema {
        GorseTypes::from_config(config).unwrap().declare_in(current)
    }

    #[test]
    fn each_feedback_means_what_the_configuration_says_and_hides_its_item() {
        let types = GorseTypes::from_config(Some(CONFIG)).unwrap();
        let schema = types.declare_in(&Schema::default());
        schema.validate().unwrap();
        let mapper = EventTypeMapper::new(&schema).with_rules(&types.rules);
        for (name, value, meaning) in [
            ("fork", 0.0, FeedbackKind::Positive),
            ("click", 0.0, FeedbackKind::Positive),
            ("view", 0.0, FeedbackKind::Impression),
            ("read", 3.0, FeedbackKind::Positive),
            ("read", 2.0, FeedbackKind::Impression),
            ("rating", 3.25, FeedbackKind::Positive),
            ("rating", 3.0, FeedbackKind::Neutral),
            ("rating", 2.0, FeedbackKind::Neutral),
            ("rating", 1.0, FeedbackKind::Negative),
        ] {
            let mut event = Event { r#type: name.to_owned(), value: Some(value), ..Event::default() };
            mapper.map_event(&mut event, &ImportWarnings::default());
            let declared = &schema.types[&event.r#type];
            assert_eq!(declared.meaning, meaning, "{name} {value}");
            assert_eq!(declared.signal(event.value) > 0.0, meaning == FeedbackKind::Positive, "{name} {value}");
            assert_eq!(declared.hide_policy(event.value), HidePolicy::Always, "{name} {value}");
        }
    }

    #[test]
    fn with_replacement_read_items_come_again() {
        let config = format!("{USUAL_CONFIG}\n[recommend.replacement]\nenable_replacement = true");
        assert_eq!(declare(Some(&config), &Schema::default()).types["read"].hides, HidePolicy::Never);
    }

    #[test]
    fn a_configuration_overrides_an_assumption_but_not_the_reverse() {
        let mut assumed = declare(None, &Schema::default());
        assert_eq!(assumed.types["read"].meaning, FeedbackKind::Impression);
        assumed.types.get_mut("read").unwrap().keep_days = Some(30);
        let configured = declare(Some(CONFIG), &assumed);
        assert_eq!(configured.types["read"].likes_from, Some(3.0));
        assert_eq!(configured.types["read"].keep_days, Some(30));
        assert_eq!(declare(None, &configured), configured);
    }

    #[test]
    fn a_malformed_configuration_is_refused_without_quoting_its_passwords() {
        for config in ["data_store = 'mysql://gorse:secret@", "[database]", CONFIG.replace(">=", "=>").as_str()] {
            let error = GorseTypes::from_config(Some(config)).unwrap_err().to_string();
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
