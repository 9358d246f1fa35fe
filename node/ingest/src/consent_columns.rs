//! Reads a person's choices from the columns `consent`, `consent.collect`, `consent.recommend`, `consent.train` and
//! `blocks`. The case and the punctuation of these names do not matter.

use crate::cells::parse_flag;
use crate::columns::ColumnMapping;
use crate::entities::FULL_CONSENT;
use crate::json::{self, JsonObject};
use crate::names::simplify;
use crate::row::{EntityUpdate, RejectReason};
use crate::table::is_missing;
use crate::warnings::ImportWarnings;
use docent_proto::v1::{Consent, User};
use serde_json::Value;

const CONSENT_FIELD: &str = "consent";

/// Returns true if a user's line was rejected because its consent cannot be read.
pub(crate) fn is_about_consent(reason: &RejectReason) -> bool {
    matches!(reason.field.as_deref(), Some(CONSENT_FIELD | "collect" | "recommend" | "train"))
}

pub(crate) fn is_consent_column(name: &str) -> bool {
    // The first test spares the keys of ordinary events an allocation.
    name.get(..CONSENT_FIELD.len()).is_some_and(|start| start.eq_ignore_ascii_case(CONSENT_FIELD))
        && matches!(simplify(name).as_str(), "consent" | "consentcollect" | "consentrecommend" | "consenttrain")
}

/// Moves the choices among a user's attributes to their own fields.
///
/// # Errors
/// A consent is neither yes nor no. Guessing a no would be lasting, because no import lifts an opt-out.
pub(crate) fn extract_choices(
    mut update: EntityUpdate<User>,
    warnings: &ImportWarnings,
) -> Result<EntityUpdate<User>, RejectReason> {
    if update.is_verbatim {
        return Ok(update);
    }
    let user = &mut update.record;
    for (name, value) in std::mem::take(&mut user.attributes) {
        let simple_name = simplify(&name);
        if is_consent_column(&name) {
            let Some(is_given) = parse_flag(&value) else {
                return Err(RejectReason::for_field(CONSENT_FIELD, format!("{name} must be true, false or empty")));
            };
            if !is_given {
                withdraw(user.consent.get_or_insert(FULL_CONSENT), &simple_name);
                warnings.record(format!("{name} is an opt-out, which only the API or `docent users` can lift"));
            }
        } else if simple_name == "blocks" {
            user.blocks.extend(parse_blocks(&value));
        } else {
            if ["consent", "optout", "optedout", "donottrack"].iter().any(|part| simple_name.contains(part)) {
                warnings.record(format!(
                    "{name} is only an attribute; Docent obeys consent.collect, consent.recommend and consent.train"
                ));
            }
            user.attributes.insert(name, value);
        }
    }
    for name in update.removed_attributes.iter().filter(|name| is_consent_column(name)) {
        warnings.record(format!("{name} is empty, which is no opt-out"));
    }
    Ok(update)
}

fn withdraw(consent: &mut Consent, simple_name: &str) {
    match simple_name {
        "consentcollect" => consent.collect = false,
        "consentrecommend" => consent.recommend = false,
        "consenttrain" => consent.train = false,
        _ => *consent = Consent { collect: false, recommend: false, train: false },
    }
}

/// Parses item ids that are a JSON list, or separated by `|`.
fn parse_blocks(cell: &str) -> Vec<String> {
    match json::parse_value(cell.as_bytes()) {
        Ok(Value::Array(ids)) => ids.iter().filter_map(json::attribute_text).collect(),
        _ => cell.split('|').map(str::trim).filter(|id| !id.is_empty()).map(str::to_owned).collect(),
    }
}

/// The consent columns of a table of events. Events cannot change their user's consent, so a refusal rejects its row.
pub(crate) struct EventConsentColumns(Vec<(String, usize)>);

impl EventConsentColumns {
    pub(crate) fn find(columns: &ColumnMapping) -> EventConsentColumns {
        EventConsentColumns(
            columns.unmapped_columns().into_iter().filter(|(name, _)| is_consent_column(name)).collect(),
        )
    }

    pub(crate) fn check(&self, cells: &[String]) -> Result<(), RejectReason> {
        for (name, index) in &self.0 {
            check_event_cell(name, cells.get(*index).map_or("", |cell| cell.trim()))?;
        }
        Ok(())
    }
}

/// Like [`EventConsentColumns::check`], for an event in JSON.
pub(crate) fn check_event_object(object: &JsonObject) -> Result<(), RejectReason> {
    for (key, value) in object.iter().filter(|(key, _)| is_consent_column(key)) {
        for flag in [value, &value["collect"], &value["recommend"], &value["train"]] {
            check_event_cell(key, &json::attribute_text(flag).unwrap_or_default())?;
        }
    }
    Ok(())
}

fn check_event_cell(name: &str, cell: &str) -> Result<(), RejectReason> {
    let is_refused = match parse_flag(cell) {
        Some(is_given) => !is_given,
        // Other systems keep their own codes under the plain name.
        None => !is_missing(cell) && !name.eq_ignore_ascii_case(CONSENT_FIELD),
    };
    if is_refused {
        let message = "consent is not given, so the row is not stored; import this column with the users instead";
        return Err(RejectReason::for_field(name, message));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::csv::{CsvDialect, CsvEventSource};
    use crate::entities::{EntityReadOptions, open_users};
    use crate::events::JsonlEventSource;
    use crate::row::ImportSource;
    use crate::test_support::{event_defaults, read_entities, read_rows, temp_input};
    use docent_api::uploads::UploadFormat::{Csv, Jsonl};

    #[test]
    fn the_choices_in_a_users_columns_are_obeyed_and_are_no_attributes() {
        let (_dir, table) = temp_input("user_id,consent.collect,Consent_Train,blocks\nada,t,0,a|b\n");
        let (_dir, objects) = temp_input(r#"{"user_id":"ada","consent.train":false,"blocks":["a","b"]}"#);
        let options = EntityReadOptions::default();
        for source in [open_users(table, Csv, &options).unwrap(), open_users(objects, Jsonl, &options).unwrap()] {
            let user = read_entities(source).remove(0).record.unwrap();
            assert_eq!(user.consent, Some(Consent { train: false, ..FULL_CONSENT }));
            assert_eq!(user.blocks, ["a", "b"]);
            assert!(user.attributes.is_empty());
        }
    }

    #[test]
    fn a_consent_that_is_neither_yes_nor_no_ends_the_import() {
        let (_dir, table) = temp_input("user_id,consent\nada,withdrawn\n");
        assert!(open_users(table, Csv, &EntityReadOptions::default()).unwrap().next_row().is_err());
    }

    #[test]
    fn an_event_whose_row_refuses_consent_is_rejected() {
        let (_dir, table) = temp_input("user_id,item_id,consent_collect\nada,a,no\nben,a,yes\n");
        let rows = read_rows(&mut CsvEventSource::open(table, &CsvDialect::default(), event_defaults()).unwrap());
        assert_eq!(Vec::from_iter(rows.iter().map(|row| row.record.is_ok())), [false, true]);

        let (_dir, objects) = temp_input(r#"{"user_id":"ada","item_id":"a","consent":{"collect":false}}"#);
        assert!(read_rows(&mut JsonlEventSource::open(objects, &[], event_defaults()).unwrap())[0].record.is_err());
    }
}
