//! Gives the events of another system the types under which the schema knows their meaning.
//!
//! Types are mapped after event ids have been derived, so a line keeps its id whatever the schema declares.

use crate::row::SourceRow;
use crate::warnings::ImportWarnings;
use docent_proto::v1::Event;
use docent_types::schema::Schema;
use std::collections::{HashMap, HashSet};
use std::ops::RangeInclusive;

/// Says under which type the events of one type are stored if their values are in a range.
#[derive(Clone, Debug, PartialEq)]
pub struct TypeRule {
    pub source_type: String,
    /// An event without a value counts as 0.
    pub values: RangeInclusive<f32>,
    pub stored_type: String,
}

/// Maps the type of an event by the first rule that matches. Without one, it corrects the spelling of an undeclared
/// type, such as `AddToCart`. The default mapper changes nothing.
#[derive(Debug, Default)]
pub struct EventTypeMapper {
    rules: Vec<TypeRule>,
    /// Every event is looked up here, so the hash is a fast one.
    declared_types: HashSet<String, foldhash::fast::RandomState>,
    types_by_spelling: HashMap<String, String>,
}

impl EventTypeMapper {
    /// Creates a mapper to the types that `schema` declares.
    pub fn new(schema: &Schema) -> EventTypeMapper {
        let mut mapper = EventTypeMapper::default();
        for name in schema.types.keys() {
            mapper.declared_types.insert(name.clone());
            mapper.types_by_spelling.entry(normalize_spelling(name)).or_insert_with(|| name.clone());
        }
        mapper
    }

    /// Sets the rules of the source's configuration, in their order of precedence.
    #[must_use]
    pub fn with_rules(self, rules: &[TypeRule]) -> EventTypeMapper {
        EventTypeMapper { rules: rules.to_vec(), ..self }
    }

    /// Sets an event's type, and counts a change in `warnings`.
    pub fn map_event(&self, event: &mut Event, warnings: &ImportWarnings) {
        let name = &event.r#type;
        let value = event.value.unwrap_or(0.0);
        let rule = self.rules.iter().find(|rule| rule.source_type == *name && rule.values.contains(&value));
        if rule.is_none() && !self.rules.is_empty() {
            warnings.record(format!("the type {name} is not configured, so it means what `docent schema show` says"));
        }
        let stored_type = match rule {
            Some(rule) => Some(&rule.stored_type),
            None if self.declared_types.contains(name) => None,
            None => self.types_by_spelling.get(&normalize_spelling(name)),
        };
        if let Some(stored_type) = stored_type
            && stored_type != name
        {
            warnings.record(format!("the type {name} is stored as {stored_type}; use that name for new events"));
            event.r#type = stored_type.clone();
        }
    }

    /// Maps the events of the rows that were not rejected.
    pub(crate) fn map_rows(&self, rows: &mut [SourceRow<Event>], warnings: &ImportWarnings) {
        for event in rows.iter_mut().filter_map(|row| row.record.as_mut().ok()) {
            self.map_event(event, warnings);
        }
    }
}

/// Removes case and the separators between words. A leading minus stays, because `-like` is the opposite of `like`.
fn normalize_spelling(name: &str) -> String {
    let mut normalized = String::new();
    for character in name.chars() {
        if normalized.is_empty() || !matches!(character, '_' | '-' | ' ') {
            normalized.extend(character.to_lowercase());
        }
    }
    normalized
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::schema::defaults;

    #[test]
    fn only_an_undeclared_type_gets_the_spelling_of_a_declared_one() {
        let mut schema = Schema::default();
        schema.types.insert("Star".to_owned(), defaults::rating());
        let mapper = EventTypeMapper::new(&schema);
        for (given, stored) in [
            ("Watch", "watch"),
            ("AddToCart", "add_to_cart"),
            ("Star", "Star"),
            ("star", "star"),
            ("-like", "-like"),
            ("Zoom", "Zoom"),
        ] {
            let mut event = Event { r#type: given.to_owned(), ..Event::default() };
            let warnings = ImportWarnings::default();
            mapper.map_event(&mut event, &warnings);
            assert_eq!(event.r#type, stored);
            assert_eq!(warnings.counts().is_empty(), given == stored, "{given}");
        }
    }
}
