//! Leaves the attributes of users and the context of events that identify people out of an import, unless the schema
//! declares them. [`docent_types::personal_data`] judges the values.

use crate::row::{ImportRecord, SourceRow};
use crate::warnings::ImportWarnings;
use docent_types::personal_data::{IdentifierKind, PersonalDataDetector, PersonalFieldKind};
use docent_types::schema::AttributeTypes;
use std::collections::BTreeMap;

/// The fields that identify people as a whole, by name.
pub(crate) type IdentifyingFields = BTreeMap<String, IdentifierKind>;

/// Removes personal data from the records of one source, and records a warning for each field.
#[derive(Debug)]
pub struct PersonalDataFilter {
    detector: PersonalDataDetector,
    /// The schema's attributes of users. They also declare the context keys of the same names.
    pub(crate) declared: AttributeTypes,
    /// What an earlier filter has found in the same source.
    known: IdentifyingFields,
    warnings: ImportWarnings,
}

impl PersonalDataFilter {
    /// Creates a filter that admits the fields in `declared`.
    pub fn new(declared: AttributeTypes, warnings: ImportWarnings) -> PersonalDataFilter {
        let detector = PersonalDataDetector::for_import();
        PersonalDataFilter { detector, declared, known: IdentifyingFields::new(), warnings }
    }

    /// Continues where the filter that returned `known` has stopped. The last chunk of a file may be too short to judge.
    pub(crate) fn with_known_fields(self, known: IdentifyingFields) -> PersonalDataFilter {
        PersonalDataFilter { known, ..self }
    }

    pub(crate) fn into_known_fields(mut self) -> IdentifyingFields {
        self.known.extend(self.detector.identifying_fields().map(|(name, kind)| (name.to_owned(), kind)));
        self.known
    }

    /// Judges `records` together, and with all earlier ones.
    pub fn apply<'a, T: ImportRecord>(&mut self, records: impl IntoIterator<Item = &'a mut T>) {
        let mut all_fields = Vec::new();
        for fields in records.into_iter().filter_map(ImportRecord::personal_fields) {
            if !fields.values.is_empty() {
                self.detector.observe(&fields);
                all_fields.push(fields);
            }
        }
        for fields in all_fields {
            fields.values.retain(|name, value| self.admit_value(fields.kind, name, value));
        }
    }

    /// Like [`Self::apply`], for the rows that are not rejected.
    pub(crate) fn apply_to_rows<'a, T: ImportRecord>(&mut self, rows: impl IntoIterator<Item = &'a mut SourceRow<T>>) {
        self.apply(rows.into_iter().filter_map(|row| row.record.as_mut().ok()));
    }

    /// Returns true if a value may be stored, and otherwise records why not.
    fn admit_value(&self, kind: PersonalFieldKind, name: &str, value: &str) -> bool {
        if self.declared.contains_key(name) {
            return true;
        }
        let Some(identifier) = self.known.get(name).copied().or_else(|| self.detector.judge(kind, name, value)) else {
            return true;
        };
        let prefix = if kind == PersonalFieldKind::Context { "context." } else { "" };
        self.warnings.record(format!(
            "{prefix}{name} is left out, because it holds {}; to import it, add {name:?} = \"text\" under \
             [user_attributes] in the schema",
            identifier.description()
        ));
        false
    }
}
