//! Makes the update of an item or a user from the values of a record, and checks it.

use super::{AttributeValues, EntityReadOptions, EntityValues, Origin};
use crate::catalog::status::{NOT_ON_OFFER_EXPIRY_MS, is_on_offer};
use crate::catalog::{CatalogCleaner, CollectionAttributes, Meaning};
use crate::change_records::{self, LEFT_CATALOG_EXPIRY_MS};
use crate::columns::{FieldSynonyms, ITEM_FIELDS, USER_FIELDS};
use crate::consent_columns::extract_choices;
use crate::detection::ReadingPlan;
use crate::error::Result;
use crate::messages::shorten_quote;
use crate::row::{EntityUpdate, ImportEntity, RejectReason, check_item, check_user, warn_if_float_id};
use crate::time::{self, TimestampParser};
use crate::warnings::ImportWarnings;
use crate::{cells, json};
use docent_proto::v1::{Consent, Item, User};
use docent_runtime::{Clock, SystemClock};
use docent_types::store_row::STORE_CODE;
use serde_json::Value;
use std::marker::PhantomData;

/// The consent of an imported user whose record has none. This is safe because an import never lifts an opt-out.
pub const FULL_CONSENT: Consent = Consent { collect: true, recommend: true, train: true };
/// A record with one of these fields describes an item of the catalog, and its `store_code` is an ordinary attribute.
pub(crate) const CONTENT_FIELDS: [&str; 3] = ["title", "categories", "description"];
/// The times of an item, each with the key under which an export writes its milliseconds.
const TIME_FIELDS: [(&str, &str); 3] =
    [("published", "published_ms"), ("available_from", "available_from_ms"), ("expires_at", "expires_ms")];
/// A cell is split into at most this many categories, which is far more than an item may have.
const MAX_PARSED_CATEGORIES: usize = 10_000;

/// An item or a user, as files and streams describe it.
pub trait ReadableEntity: ImportEntity + Sized {
    /// The first is the id.
    const FIELDS: &[FieldSynonyms];
    /// The keys of an export that are taken as fields under their own names.
    const EXPORT_KEYS: &[&str];

    /// Makes an update that has not been validated yet.
    fn build(values: EntityValues, builder: &mut EntityBuilder<Self>) -> Result<EntityUpdate<Self>, RejectReason>;

    /// Returns a warning if the record is valid, but probably not what the user intended.
    fn validate(&self) -> Result<Option<&'static str>, RejectReason>;
}

/// What the records of one source share.
pub struct EntityBuilder<T> {
    /// The parser of each of the [`TIME_FIELDS`].
    time_parsers: [TimestampParser; 3],
    cleaner: CatalogCleaner,
    pub(crate) warnings: ImportWarnings,
    entity: PhantomData<fn() -> T>,
}

impl<T: ReadableEntity> EntityBuilder<T> {
    pub(crate) fn new(options: &EntityReadOptions, plan: &ReadingPlan, warnings: ImportWarnings) -> EntityBuilder<T> {
        let time_parsers = TIME_FIELDS.map(|_| options.timestamp_parser.clone());
        let cleaner = CatalogCleaner::new(&options.collection, plan, warnings.clone());
        EntityBuilder { time_parsers, cleaner, warnings, entity: PhantomData }
    }

    pub(crate) fn collection(&self) -> &CollectionAttributes {
        &self.cleaner.namer.collection
    }

    /// Replaces the parser of each time by the one that `settle` returns for its field.
    pub(crate) fn settle_times(
        &mut self,
        settle: impl Fn(&str, &TimestampParser) -> Result<TimestampParser>,
    ) -> Result<()> {
        for ((field, _), parser) in TIME_FIELDS.iter().zip(&mut self.time_parsers) {
            *parser = settle(field, parser)?;
        }
        Ok(())
    }

    /// Validates an update as the cluster will, and records its warnings.
    pub(crate) fn check(&self, update: EntityUpdate<T>) -> Result<EntityUpdate<T>, RejectReason> {
        let warning = update.record.validate()?;
        update.check_removals()?;
        warn_if_float_id("the id", update.record.id(), &self.warnings);
        warning.into_iter().for_each(|warning| self.warnings.record(warning));
        Ok(update)
    }
}

fn set_attributes<T: ImportEntity>(update: &mut EntityUpdate<T>, attributes: AttributeValues) {
    for (name, value) in attributes {
        match value {
            Some(value) => drop(update.record.attributes_mut().insert(name, value)),
            None => update.remove_attribute(name),
        }
    }
}

impl ReadableEntity for Item {
    const FIELDS: &[FieldSynonyms] = &ITEM_FIELDS;
    const EXPORT_KEYS: &[&str] =
        &["published_ms", "available_from_ms", "expires_ms", "is_taken_down", "taken_down_at", "events", "attributes"];

    /// The change record of a deleted row hides its item, or removes it from the store that the row names.
    fn build(values: EntityValues, builder: &mut EntityBuilder<Item>) -> Result<EntityUpdate<Item>, RejectReason> {
        if values.is_deleted {
            let hiding = change_records::hide_item(values.id("item_id"))?;
            let Some(store_code) = values.store_code else { return Ok(hiding) };
            let mut removal = EntityUpdate::new(Item { item_id: hiding.record.item_id, ..Item::default() });
            removal.remove_attribute(STORE_CODE.to_owned());
            return removal.for_store(store_code);
        }
        let EntityValues { mut fields, mut attributes, origin, store_code, .. } = values;
        let mut mentioned = Vec::new();
        for ((field, exported_key), parser) in TIME_FIELDS.into_iter().zip(&builder.time_parsers) {
            mentioned.extend((fields.contains_key(field) || fields.contains_key(exported_key)).then_some(field));
            if let Some(value) = fields.get_mut(field) {
                *value =
                    read_time(field, value.take(), parser).map_err(|error| RejectReason::for_field(field, error))?;
            }
        }
        if let Some(value) = fields.remove("categories") {
            match read_categories(value) {
                Some(categories) => drop(fields.insert("categories".to_owned(), categories)),
                None => builder.warnings.record("the categories are not used: they are objects without a name"),
            }
        }
        mentioned.extend(CONTENT_FIELDS.into_iter().filter(|field| fields.contains_key(*field)));
        for (field, value) in &mut fields {
            match field.as_str() {
                "title" | "description" => *value = read_text(value.take()),
                "is_taken_down" => *value = read_taken_down(value.take())?,
                _ => {}
            }
        }

        let is_verbatim = matches!(origin, Origin::ShopExport | Origin::Api);
        let mut update = EntityUpdate { is_verbatim, store_code, ..EntityUpdate::new(json::item_from_object(fields)?) };
        if origin != Origin::Api {
            attributes = builder.cleaner.clean(&mut update, attributes, origin);
        }
        mentioned.append(&mut update.removed_fields);
        update.remove_empty_fields(|field| mentioned.contains(&field));
        set_attributes(&mut update, attributes);
        match update.store_code.take() {
            Some(store_code) => update.for_store(store_code),
            None => Ok(update),
        }
    }

    fn validate(&self) -> Result<Option<&'static str>, RejectReason> {
        check_item(self)?;
        let now_ms = SystemClock::default().now_ms();
        Ok(match self.expires_ms {
            // This has a warning of its own, which names the status.
            Some(NOT_ON_OFFER_EXPIRY_MS) => None,
            _ if self.available_from_ms.or(self.published_ms).is_some_and(|from| from > now_ms) => {
                Some("the item is not available yet: available_from (or published, if that is absent) is in the future")
            }
            Some(LEFT_CATALOG_EXPIRY_MS) => {
                Some("the item has left the catalog, and is hidden until a later line gives it a title")
            }
            Some(until) if until <= now_ms => Some("the item is no longer available: expires_at has passed"),
            _ => None,
        })
    }
}

impl ReadableEntity for User {
    const FIELDS: &[FieldSynonyms] = &USER_FIELDS;
    const EXPORT_KEYS: &[&str] =
        &["consent", "blocks", "events", "attributes", "merged_into", "merged", "last_erased_ms", "opt_out_periods"];

    fn build(values: EntityValues, builder: &mut EntityBuilder<User>) -> Result<EntityUpdate<User>, RejectReason> {
        if values.is_deleted {
            let message = "the row was deleted, but an import erases nobody; use `docent users erase`";
            return Err(RejectReason::for_line(message));
        }
        let is_verbatim = values.origin == Origin::Api;
        let mut update = EntityUpdate { is_verbatim, ..EntityUpdate::new(json::user_from_object(values.fields)?) };
        set_attributes(&mut update, values.attributes);
        extract_choices(update, &builder.warnings)
    }

    fn validate(&self) -> Result<Option<&'static str>, RejectReason> {
        check_user(self).map(|()| None)
    }
}

/// Returns true if the `column` of a field says whether an item is published, and not when.
pub(super) fn is_status_of_publication(field: &str, column: &str, value: &Value) -> bool {
    let is_named_so = field == "published" && column.eq_ignore_ascii_case(field);
    is_named_so && is_on_offer(Meaning::IsOnOffer, json::attribute_text(value).as_deref()).is_some()
}

/// Reads a time in milliseconds. That of publication may be a plain year, and databases write an unknown one as `0000`.
fn read_time(field: &str, value: Value, parser: &TimestampParser) -> Result<Value, String> {
    let (text, year_start_ms) = match &value {
        Value::String(text) if text.trim().is_empty() || (field == "published" && text == "0000") => {
            return Ok(Value::Null);
        }
        Value::String(text) => (text.clone(), time::parse_year(text)),
        Value::Number(number) => {
            let year = json::integer_digits(number).ok().and_then(|digits| digits.parse().ok());
            (number.to_string(), year.and_then(time::year_start_ms))
        }
        _ => return Ok(value),
    };
    match year_start_ms.filter(|_| field == "published") {
        Some(time_ms) => Ok(time_ms.into()),
        None => parser.parse_if_set(&text).map(Value::from),
    }
}

/// Reads a flag that is written as text or as a number.
fn read_taken_down(value: Value) -> Result<Value, RejectReason> {
    match &value {
        Value::String(text) if text.trim().is_empty() => Ok(Value::Null),
        Value::String(text) => cells::parse_flag(text).map(Value::Bool).ok_or_else(|| {
            RejectReason::for_field("is_taken_down", format!("{:?} is neither true nor false", shorten_quote(text)))
        }),
        Value::Number(number) => Ok((number.as_f64() != Some(0.0)).into()),
        _ => Ok(value),
    }
}

/// Turns a number into text, joins a list of texts with line breaks, and unwraps WordPress's `{"rendered": ...}`.
fn read_text(value: Value) -> Value {
    match value {
        Value::Number(number) => number.to_string().into(),
        Value::Array(lines) if lines.iter().all(Value::is_string) => {
            lines.iter().filter_map(Value::as_str).collect::<Vec<_>>().join("\n").into()
        }
        mut other => other.get_mut("rendered").map(Value::take).unwrap_or(other),
    }
}

/// Turns categories into a list of names. Returns `None` for objects without names.
fn read_categories(value: Value) -> Option<Value> {
    match value {
        Value::String(text) => parse_categories(&text).map(Value::from),
        Value::Array(elements) => cells::element_names(&elements).map(Value::from),
        Value::Number(number) => Some([json::integer_digits(&number).unwrap_or_else(|_| number.to_string())].into()),
        other => Some(other),
    }
}

/// Reads a printed list, or names separated by `|`. Returns `None` for a list of objects without names.
pub(crate) fn parse_categories(text: &str) -> Option<Vec<String>> {
    let names = match cells::parse_list(text) {
        Some(elements) => cells::element_names(&elements)?,
        None => text.split('|').take(MAX_PARSED_CATEGORIES).map(str::to_owned).collect(),
    };
    Some(names.iter().map(|name| name.trim().to_owned()).filter(|name| !name.is_empty()).collect())
}
