//! Finds the attributes of users and the context of events that identify people.
//!
//! Only values decide, because a column can have any name in any language. Some values identify a person by their form,
//! as an e-mail address does. Names and street addresses have no such form, and show by being nearly unique to a person.

mod value_forms;

use crate::context::LOCATION_KEY;
use crate::experiment::{ORDER_ID_KEY, SESSION_IS_ORDER};
use crate::legacy::reserved_keys::UNDATED_KEY;
use crate::schema::attribute::TAG_SEPARATOR;
use crate::store_row::STORE_CODE;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use value_forms::{could_be_identifier, identifier_by_form, resembles_name_or_address};

/// The number of people whose values decide about a field.
pub const SAMPLED_PEOPLE: usize = 1_000;
/// These limits bound the memory of a [`PersonalDataDetector`] to a few tens of megabytes.
const MAX_SAMPLED_VALUES: usize = 2 * MAX_VALUES_PER_PERSON * SAMPLED_PEOPLE;
const MAX_SAMPLED_FIELDS: usize = 256;
/// A field with more values for each person describes what they did, as a page or a search text does.
const MAX_VALUES_PER_PERSON: usize = 2;
/// Fewer people than this can all have different countries or devices, so their values must also look like names.
const MIN_PEOPLE_FOR_ANY_TEXT: usize = 12;
const NEARLY_ALL_PERCENT: usize = 80;
/// Among this many people names repeat, so the next percentage of people with a value of their own suffices.
const MANY_PEOPLE: usize = 100;
const MANY_UNIQUE_PERCENT: usize = 40;
/// The start of the context keys that Docent itself writes.
const OWN_KEY_PREFIX: &str = "docent.";
/// The other context keys whose meaning Docent defines.
const DEFINED_KEYS: [&str; 5] = [ORDER_ID_KEY, SESSION_IS_ORDER.0, STORE_CODE, LOCATION_KEY, UNDATED_KEY];

/// The way in which a value identifies a person.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum IdentifierKind {
    EmailAddress,
    PhoneNumber,
    IpAddress,
    AccountNumber,
    NearlyUnique,
}

impl IdentifierKind {
    /// Returns the words that complete "it holds ...".
    pub fn description(self) -> &'static str {
        match self {
            IdentifierKind::EmailAddress => "e-mail addresses",
            IdentifierKind::PhoneNumber => "phone numbers",
            IdentifierKind::IpAddress => "IP addresses",
            IdentifierKind::AccountNumber => "card or account numbers",
            IdentifierKind::NearlyUnique => "values that are nearly unique to a person",
        }
    }
}

/// What a map of fields is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PersonalFieldKind {
    UserAttributes,
    Context,
}

impl PersonalFieldKind {
    /// Returns true for an entry that orders or lists need, although it may be unique or look like a phone number.
    fn is_needed(self, name: &str, value: &str) -> bool {
        if self == PersonalFieldKind::UserAttributes {
            return false;
        }
        name.starts_with(OWN_KEY_PREFIX)
            || (DEFINED_KEYS.contains(&name) && identifier_by_form(value) != Some(IdentifierKind::EmailAddress))
    }
}

/// The fields of one user, event or stored list.
pub struct PersonalFields<'a> {
    pub kind: PersonalFieldKind,
    /// Any text that tells the person from others.
    pub person: &'a str,
    pub values: &'a mut BTreeMap<String, String>,
}

/// What is known about the values of one field.
#[derive(Debug, Default)]
struct FieldSample {
    people: HashSet<u64>,
    /// The hash of each value that could identify somebody, with its only person, or `None` if several have it.
    owners: HashMap<u64, Option<u64>>,
    /// The number of `owners` that have an only person.
    unique_count: usize,
    /// The number of `owners` that resemble a name or an address, or identify by their form.
    suspect_count: usize,
    /// The first form that was found, with the number of `owners` that have any.
    form: Option<(IdentifierKind, usize)>,
}

fn hash(text: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(text)
}

impl FieldSample {
    fn add(&mut self, person: &str, value: &str) {
        if self.people.len() >= SAMPLED_PEOPLE || self.owners.len() >= MAX_SAMPLED_VALUES || value.trim().is_empty() {
            return;
        }
        let person = hash(person);
        self.people.insert(person);
        // A combination of common tags is often unique, and still identifies nobody.
        for part in value.split(TAG_SEPARATOR).map(str::trim) {
            match self.owners.get_mut(&hash(part)) {
                Some(owner) if owner.is_some_and(|owner| owner != person) => {
                    *owner = None;
                    self.unique_count -= 1;
                }
                Some(_) => {}
                None => self.add_new_value(person, part),
            }
        }
    }

    fn add_new_value(&mut self, person: u64, value: &str) {
        let form = identifier_by_form(value);
        if form.is_none() && !could_be_identifier(value) {
            return;
        }
        self.owners.insert(hash(value), Some(person));
        self.unique_count += 1;
        self.suspect_count += usize::from(form.is_some() || resembles_name_or_address(value));
        if let Some(kind) = form {
            self.form.get_or_insert((kind, 0)).1 += 1;
        }
    }

    /// Returns how the field as a whole identifies people, if it does.
    fn verdict(&self, min_people: usize) -> Option<IdentifierKind> {
        let people = self.people.len();
        let value_count = self.owners.len();
        // The remaining values of such a field are usually the same thing in an unusual notation.
        if let Some((kind, count)) = self.form
            && 2 * count > people.max(value_count)
        {
            return Some(kind);
        }
        if people < min_people || value_count > MAX_VALUES_PER_PERSON * people || 2 * self.unique_count < value_count {
            return None;
        }
        let unique_percent = if people >= MANY_PEOPLE { MANY_UNIQUE_PERCENT } else { NEARLY_ALL_PERCENT };
        let is_nearly_unique = 100 * self.unique_count >= unique_percent * people;
        let is_chance_unlikely =
            people >= MIN_PEOPLE_FOR_ANY_TEXT || 100 * self.suspect_count >= NEARLY_ALL_PERCENT * value_count;
        (is_nearly_unique && is_chance_unlikely).then_some(IdentifierKind::NearlyUnique)
    }
}

/// Learns from the records that it is shown which of their fields identify people.
#[derive(Debug)]
pub struct PersonalDataDetector {
    /// By [`PersonalFieldKind`], and then by name.
    samples: [BTreeMap<String, FieldSample>; 2],
    /// The number of people from which values that resemble names count as names.
    min_people: usize,
}

impl PersonalDataDetector {
    /// Creates a detector that keeps the `United States` of one or two people, because what it removes is lost.
    pub fn for_import() -> PersonalDataDetector {
        PersonalDataDetector { samples: Default::default(), min_people: 3 }
    }

    /// Creates a detector that also removes the name of a single person.
    pub fn for_export() -> PersonalDataDetector {
        PersonalDataDetector { samples: Default::default(), min_people: 1 }
    }

    /// Adds a record to the sample. Adding it again changes nothing.
    pub fn observe(&mut self, fields: &PersonalFields<'_>) {
        let samples = &mut self.samples[fields.kind as usize];
        for (name, value) in fields.values.iter().filter(|(name, value)| !fields.kind.is_needed(name, value)) {
            if let Some(sample) = samples.get_mut(name) {
                sample.add(fields.person, value);
            } else if samples.len() < MAX_SAMPLED_FIELDS {
                samples.entry(name.clone()).or_default().add(fields.person, value);
            }
        }
    }

    /// Returns how a value identifies its person, by its form or by what was observed of its field.
    pub fn judge(&self, kind: PersonalFieldKind, name: &str, value: &str) -> Option<IdentifierKind> {
        if kind.is_needed(name, value) {
            return None;
        }
        let of_field = self.samples[kind as usize].get(name).and_then(|sample| sample.verdict(self.min_people));
        of_field.or_else(|| value.split(TAG_SEPARATOR).find_map(identifier_by_form))
    }

    /// Returns the fields that identify people as a whole.
    pub fn identifying_fields(&self) -> impl Iterator<Item = (&str, IdentifierKind)> {
        let samples = self.samples.iter().flatten();
        samples.filter_map(|(name, sample)| Some((name.as_str(), sample.verdict(self.min_people)?)))
    }

    /// Observes a record, and removes its values that identify the person.
    pub fn remove_identifiers(&mut self, fields: PersonalFields<'_>) {
        self.observe(&fields);
        fields.values.retain(|name, value| self.judge(fields.kind, name, value).is_none());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns true if an import leaves out the last of `values`, each of which belongs to another person.
    fn is_left_out<T: AsRef<str>>(kind: PersonalFieldKind, name: &str, values: impl IntoIterator<Item = T>) -> bool {
        let mut detector = PersonalDataDetector::for_import();
        let mut is_removed = false;
        for (person, value) in values.into_iter().enumerate() {
            let mut values = BTreeMap::from([(name.to_owned(), value.as_ref().to_owned())]);
            detector.remove_identifiers(PersonalFields { kind, person: &person.to_string(), values: &mut values });
            is_removed = values.is_empty();
        }
        is_removed
    }

    fn is_attribute_left_out<T: AsRef<str>>(values: impl IntoIterator<Item = T>) -> bool {
        is_left_out(PersonalFieldKind::UserAttributes, "x", values)
    }

    #[test]
    fn values_that_are_nearly_unique_to_a_person_identify() {
        assert!(is_attribute_left_out(["Ada Lovelace", "Grace B. Hopper", "Ludwig van Beethoven"]));
        assert!(is_attribute_left_out(["12 Main St", "Hauptstraße 5", "3 rue de la Paix"]));
        assert!(is_attribute_left_out(('一'..).take(30).map(|letter| format!("山田{letter}"))));
        assert!(is_attribute_left_out((0..30).map(|number| format!("Miller{number}"))));
        assert!(is_attribute_left_out((0..30).map(|number| (4_155_550_100_u64 + number).to_string())));
    }

    #[test]
    fn ordinary_attributes_stay_however_few_people_have_them() {
        for values in [
            ["Germany", "United States", "France", "Japan"],
            ["free", "pro", "team", "enterprise"],
            ["iPhone 15", "Pixel 8", "Galaxy S23", "iPad"],
            ["0-25000", "25000-50000", "50000-100000", "100000-200000"],
        ] {
            assert!(!is_attribute_left_out(values), "{values:?}");
        }
        assert!(!is_attribute_left_out(["United States"]));
        assert!(!is_attribute_left_out(('A'..='Z').map(|letter| format!("D{letter}"))));
        assert!(!is_attribute_left_out((18..80).map(|age| age.to_string())));
        assert!(!is_attribute_left_out((1..29).map(|day| format!("2026-02-{day:02}T10:00:00Z"))));
        assert!(!is_attribute_left_out((0..30).map(|second| (1_700_000_000 + second).to_string())));
        assert!(!is_attribute_left_out((0..36).map(|number| format!("genre{}|mood{}", number / 6, number % 6))));
    }

    #[test]
    fn the_context_that_orders_need_stays() {
        let numbers = || (0..30).map(|number| format!("302-1234567-76543{number:02}"));
        assert!(!is_left_out(PersonalFieldKind::Context, ORDER_ID_KEY, numbers()));
        assert!(is_left_out(PersonalFieldKind::Context, "account", numbers()));
    }
}
