//! The interface of import sources, the records that they yield, and the validation of those records.

use crate::error::IngestError;
use crate::messages::truncate_message;
use crate::table::is_formula_error;
use crate::warnings::ImportWarnings;
use docent_proto::v1;
use docent_types::import::MAX_REMOVED_FIELDS;
use docent_types::legacy::reserved_keys::{REMOVED_KEY, REVISION_KEY};
use docent_types::limits::{MAX_ID_BYTES, MAX_NAME_BYTES};
use docent_types::personal_data::{PersonalFieldKind, PersonalFields};
use docent_types::pseudonym::has_pseudonym_form;
use docent_types::schema::{AttributeSchema, AttributeTypes};
use docent_types::store_row::{STORE_CODE, validate_store_row};
use docent_types::{EventId, ItemId, UserId, event, item, user};
use std::collections::{BTreeMap, BTreeSet};

/// A batch is closed once it reaches this size, which leaves room in the request for the record that exceeded it.
pub const MAX_BATCH_BYTES: usize = docent_types::limits::MAX_REQUEST_BYTES / 2;
/// The approximate memory of one entry of a list or map, without its texts.
const ENTRY_BYTES: usize = 64;

/// The reason that a record was rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RejectReason {
    /// The field at fault, or `None` if the line as a whole is rejected.
    pub field: Option<String>,
    pub message: String,
}

impl RejectReason {
    /// Creates a rejection that blames one field.
    pub fn for_field(field: impl Into<String>, message: impl Into<String>) -> RejectReason {
        RejectReason { field: Some(truncate_message(field.into())), message: truncate_message(message.into()) }
    }

    /// Creates a rejection of the line as a whole.
    pub fn for_line(message: impl Into<String>) -> RejectReason {
        RejectReason { field: None, message: truncate_message(message.into()) }
    }
}

impl From<docent_types::Error> for RejectReason {
    fn from(error: docent_types::Error) -> RejectReason {
        RejectReason { field: error.field.map(truncate_message), message: truncate_message(error.message) }
    }
}

impl std::fmt::Display for RejectReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.field {
            Some(field) => write!(f, "{field}: {}", self.message),
            None => f.write_str(&self.message),
        }
    }
}

/// One record of a source.
#[derive(Clone, Debug, PartialEq)]
pub struct SourceRow<T> {
    /// The line or row number, counted from 1.
    pub line: u64,
    /// The validated record, or the reason why it was rejected.
    pub record: Result<T, RejectReason>,
}

impl<T> SourceRow<T> {
    /// Changes the record where it is, because each move copies it. If `change` fails, the row is rejected.
    pub(crate) fn update(&mut self, change: impl FnOnce(&mut T) -> Result<(), RejectReason>) {
        if let Ok(record) = &mut self.record
            && let Err(reason) = change(record)
        {
            self.record = Err(reason);
        }
    }
}

/// A record that can be batched and sent to a cluster.
pub trait ImportRecord: Send + 'static {
    /// Returns the record's approximate size in memory, which is at least its size on the wire.
    fn size_bytes(&self) -> usize;

    /// Returns a key such that records with equal keys must be applied in the order of their lines, or `None` if the
    /// order does not matter.
    fn ordering_key(&self) -> Option<&str> {
        None
    }

    /// Returns true if the record only deletes another, so that it says nothing about what will be stored.
    fn is_removal(&self) -> bool {
        false
    }

    /// Returns the free-form fields that describe a person, if the record has any.
    fn personal_fields(&mut self) -> Option<PersonalFields<'_>> {
        None
    }
}

fn list_bytes(texts: &[String]) -> usize {
    texts.iter().map(|text| ENTRY_BYTES + text.len()).sum()
}

fn map_bytes(map: &BTreeMap<String, String>) -> usize {
    map.iter().map(|(key, value)| ENTRY_BYTES + key.len() + value.len()).sum()
}

impl ImportRecord for v1::Event {
    fn size_bytes(&self) -> usize {
        let ids = self.event_id.len() + self.user_id.len() + self.item_id.len();
        let texts = self.r#type.len() + self.session_id.len() + self.recommendation_id.len();
        size_of::<Self>() + ids + texts + map_bytes(&self.context)
    }

    fn ordering_key(&self) -> Option<&str> {
        self.context.contains_key(REVISION_KEY).then_some(self.event_id.as_str())
    }

    fn is_removal(&self) -> bool {
        self.context.contains_key(REMOVED_KEY)
    }

    fn personal_fields(&mut self) -> Option<PersonalFields<'_>> {
        Some(PersonalFields { kind: PersonalFieldKind::Context, person: &self.user_id, values: &mut self.context })
    }
}

impl ImportRecord for v1::Item {
    fn size_bytes(&self) -> usize {
        let texts = self.item_id.len() + self.title.len() + self.description.len();
        size_of::<Self>() + texts + list_bytes(&self.categories) + map_bytes(&self.attributes)
    }
}

impl ImportRecord for v1::User {
    fn size_bytes(&self) -> usize {
        let ids = self.user_id.len() + self.merged_into.len() + list_bytes(&self.merged) + list_bytes(&self.blocks);
        size_of::<Self>() + ids + map_bytes(&self.attributes)
    }

    fn personal_fields(&mut self) -> Option<PersonalFields<'_>> {
        let kind = PersonalFieldKind::UserAttributes;
        Some(PersonalFields { kind, person: &self.user_id, values: &mut self.attributes })
    }
}

impl<T: ImportEntity> ImportRecord for EntityUpdate<T> {
    fn size_bytes(&self) -> usize {
        let removal_bytes = self.removed_fields.len() * ENTRY_BYTES + list_bytes(&self.removed_attributes);
        self.record.size_bytes() + removal_bytes + list_bytes(self.store_code.as_slice())
    }

    fn ordering_key(&self) -> Option<&str> {
        Some(self.record.id())
    }

    fn personal_fields(&mut self) -> Option<PersonalFields<'_>> {
        self.record.personal_fields()
    }
}

/// A record with attributes: an item or a user.
pub trait ImportEntity: ImportRecord {
    /// `item` or `user`, for messages.
    const NOUN: &str;
    fn id(&self) -> &str;
    fn attributes(&self) -> &BTreeMap<String, String>;
    fn attributes_mut(&mut self) -> &mut BTreeMap<String, String>;
    /// Selects the schema's declarations for this kind of record.
    fn attribute_types(attributes: AttributeSchema) -> AttributeTypes;
    /// Returns true for a user who withholds some consent.
    fn has_opt_out(&self) -> bool {
        false
    }
    /// Returns the names of what the record lacks to be shown and compared with others.
    fn missing_content(&self) -> Vec<&'static str> {
        Vec::new()
    }
}

impl ImportEntity for v1::Item {
    const NOUN: &str = "item";

    fn id(&self) -> &str {
        &self.item_id
    }

    fn attributes(&self) -> &BTreeMap<String, String> {
        &self.attributes
    }

    fn attributes_mut(&mut self) -> &mut BTreeMap<String, String> {
        &mut self.attributes
    }

    fn attribute_types(attributes: AttributeSchema) -> AttributeTypes {
        attributes.items
    }

    fn missing_content(&self) -> Vec<&'static str> {
        let fields = [("title", self.title.is_empty()), ("category", self.categories.is_empty())];
        fields.into_iter().filter(|(_, is_missing)| *is_missing).map(|(name, _)| name).collect()
    }
}

impl ImportEntity for v1::User {
    const NOUN: &str = "user";

    fn id(&self) -> &str {
        &self.user_id
    }

    fn attributes(&self) -> &BTreeMap<String, String> {
        &self.attributes
    }

    fn attributes_mut(&mut self) -> &mut BTreeMap<String, String> {
        &mut self.attributes
    }

    fn attribute_types(attributes: AttributeSchema) -> AttributeTypes {
        attributes.users
    }

    fn has_opt_out(&self) -> bool {
        self.consent.is_some_and(|consent| !(consent.collect && consent.recommend && consent.train))
    }
}

/// The changes that one line makes to an item or a user. Fields that it neither sets nor removes keep their stored
/// values.
#[derive(Clone, Debug, PartialEq)]
pub struct EntityUpdate<T> {
    /// The values to set.
    pub record: T,
    /// Built-in fields of an item whose cells are empty or null.
    pub removed_fields: Vec<&'static str>,
    /// Attributes whose cells are empty or null.
    pub removed_attributes: Vec<String>,
    /// Set if the attributes are in the API's own form, as an export writes them. Their formats are then not guessed.
    pub is_verbatim: bool,
    /// If set, the attributes are those that the item has in this store, and the update has no other fields.
    pub store_code: Option<String>,
}

impl<T> EntityUpdate<T> {
    /// Creates an update that removes nothing.
    pub fn new(record: T) -> EntityUpdate<T> {
        EntityUpdate {
            record,
            removed_fields: Vec::new(),
            removed_attributes: Vec::new(),
            is_verbatim: false,
            store_code: None,
        }
    }

    /// Marks an attribute for removal. A name that no attribute can have is ignored, as there is nothing to remove.
    pub fn remove_attribute(&mut self, name: String) {
        if (1..=MAX_NAME_BYTES).contains(&name.len()) {
            self.removed_attributes.push(name);
        }
    }

    /// Checks the number of removals as the cluster will.
    pub fn check_removals(&self) -> Result<(), RejectReason> {
        if self.removed_attributes.len() > MAX_REMOVED_FIELDS {
            return Err(RejectReason::for_line(format!("the line has more than {MAX_REMOVED_FIELDS} empty cells")));
        }
        Ok(())
    }
}

impl EntityUpdate<v1::Item> {
    /// Makes this the update of the item's row in one store, and checks it as the cluster will.
    pub(crate) fn for_store(self, store_code: String) -> Result<Self, RejectReason> {
        let item = &self.record;
        let has_text = !item.title.is_empty() || !item.description.is_empty() || !item.categories.is_empty();
        let has_time = item.published_ms.or(item.available_from_ms).or(item.expires_ms).is_some();
        if has_text || has_time || item.is_taken_down {
            let message = "only attributes can differ by store; map a date or a text to attributes.NAME";
            return Err(RejectReason::for_field(STORE_CODE, message));
        }
        validate_store_row(&store_code, &item.attributes)?;
        Ok(EntityUpdate { store_code: Some(store_code), removed_fields: Vec::new(), ..self })
    }

    /// Marks the built-in fields for removal that the line mentions and that came out empty.
    pub fn remove_empty_fields(&mut self, is_mentioned: impl Fn(&str) -> bool) {
        let item = &self.record;
        let fields = [
            ("title", item.title.is_empty()),
            ("categories", item.categories.is_empty()),
            ("description", item.description.is_empty()),
            ("published", item.published_ms.is_none()),
            ("available_from", item.available_from_ms.is_none()),
            ("expires_at", item.expires_ms.is_none()),
        ];
        let removed = fields.into_iter().filter(|(field, is_empty)| *is_empty && is_mentioned(field));
        self.removed_fields = removed.map(|(field, _)| field).collect();
    }
}

/// What an import says if it uses [`list_store_items`].
pub const STOCK_WITHOUT_CATALOG: &str = "the catalog is empty, so every id in this file becomes an item";

/// Returns an update with only the id for each item that has a store's line. Such a line creates no item by itself.
pub fn list_store_items<'a>(updates: impl Iterator<Item = &'a EntityUpdate<v1::Item>>) -> Vec<EntityUpdate<v1::Item>> {
    let ids: BTreeSet<&str> =
        updates.filter(|update| update.store_code.is_some()).map(|update| update.record.id()).collect();
    ids.into_iter().map(|id| EntityUpdate::new(v1::Item { item_id: id.to_owned(), ..v1::Item::default() })).collect()
}

impl From<EntityUpdate<v1::Item>> for v1::ItemUpdate {
    fn from(update: EntityUpdate<v1::Item>) -> v1::ItemUpdate {
        let record = update.record;
        let (item, store_row) = match update.store_code {
            Some(store_code) => {
                (None, Some(v1::StoreRow { item_id: record.item_id, store_code, attributes: record.attributes }))
            }
            None => (Some(record), None),
        };
        v1::ItemUpdate {
            item,
            store_row,
            removed_fields: update.removed_fields.into_iter().map(str::to_owned).collect(),
            removed_attributes: update.removed_attributes,
        }
    }
}

impl From<EntityUpdate<v1::User>> for v1::UserUpdate {
    fn from(update: EntityUpdate<v1::User>) -> v1::UserUpdate {
        v1::UserUpdate { user: Some(update.record), removed_attributes: update.removed_attributes }
    }
}

/// A sequence of records to import. Methods may block, so a source is read on a thread of its own.
///
/// A source must use bounded memory, and must report a bad record as a rejected row and not as an error.
///
/// ```
/// use docent_ingest::row::{ImportSource, SourceRow};
/// use docent_proto::v1::Event;
///
/// struct EventList {
///     events: Vec<Event>,
///     next: usize,
/// }
///
/// impl ImportSource for EventList {
///     type Record = Event;
///
///     fn name(&self) -> &str {
///         "list"
///     }
///     fn total_size(&self) -> u64 {
///         self.events.len() as u64
///     }
///     fn position(&self) -> u64 {
///         self.next as u64
///     }
///     fn next_row(&mut self) -> docent_ingest::Result<Option<SourceRow<Event>>> {
///         let Some(event) = self.events.get(self.next).cloned() else { return Ok(None) };
///         self.next += 1;
///         Ok(Some(SourceRow { line: self.position(), record: Ok(event) }))
///     }
/// }
/// ```
pub trait ImportSource: Send {
    type Record: ImportRecord;
    /// Returns the source's name, for messages.
    fn name(&self) -> &str;
    /// Returns the source's size in the unit of [`ImportSource::position`], or 0 if it is unknown.
    fn total_size(&self) -> u64;
    /// Returns the current read position, for progress reports.
    fn position(&self) -> u64;
    /// Describes how the source will be interpreted; shown before anything is sent.
    fn plan_notes(&self) -> Vec<String> {
        Vec::new()
    }
    /// Returns a shared handle to the warnings collected while reading.
    fn warnings(&self) -> ImportWarnings {
        ImportWarnings::default()
    }
    /// Returns true if the line of the last row has further rows, as a record with a list of items has. A reader that
    /// resumes at the start of a line must not stop then.
    fn has_more_rows_in_line(&self) -> bool {
        false
    }
    /// Returns the id of the item or user of the last row, if that row was rejected and its id could still be read.
    fn rejected_id(&self) -> Option<&str> {
        None
    }
    /// Returns the next row, or `None` at the end. After an error the source cannot be read any further.
    fn next_row(&mut self) -> Result<Option<SourceRow<Self::Record>>, IngestError>;
}

impl<S: ImportSource + ?Sized> ImportSource for Box<S> {
    type Record = S::Record;

    fn name(&self) -> &str {
        (**self).name()
    }

    fn total_size(&self) -> u64 {
        (**self).total_size()
    }

    fn position(&self) -> u64 {
        (**self).position()
    }

    fn plan_notes(&self) -> Vec<String> {
        (**self).plan_notes()
    }

    fn warnings(&self) -> ImportWarnings {
        (**self).warnings()
    }

    fn has_more_rows_in_line(&self) -> bool {
        (**self).has_more_rows_in_line()
    }

    fn rejected_id(&self) -> Option<&str> {
        (**self).rejected_id()
    }

    fn next_row(&mut self) -> Result<Option<SourceRow<S::Record>>, IngestError> {
        (**self).next_row()
    }
}

/// Warns of an id such as `101.0`. It is kept as written, because text is never reinterpreted.
pub(crate) fn warn_if_float_id(field: &str, id: &str, warnings: &ImportWarnings) {
    let digits = id.strip_suffix(".0").unwrap_or_default();
    if !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit()) {
        warnings.record(format!(
            "{field} ends in .0, as when a data frame has turned integers into floats; 101.0 and 101 are different ids"
        ));
    }
}

/// Rejects an id that a spreadsheet has rounded, or in whose place it has put an error.
pub fn check_id(field: &str, id: &str) -> Result<(), RejectReason> {
    let problem = if is_rounded_id(id) {
        "is a long id that a spreadsheet has rounded and written with an exponent"
    } else if is_formula_error(id) {
        "is the error of a spreadsheet's formula"
    } else {
        return Ok(());
    };
    Err(RejectReason::for_field(field, format!("{id:?} {problem}")))
}

/// Returns true for an id such as `4.00638E+12`, which is what a spreadsheet leaves of a barcode.
pub fn is_rounded_id(id: &str) -> bool {
    let [mantissa @ .., b'E', b'+', b'0'..=b'9', b'0'..=b'9'] = id.as_bytes() else { return false };
    let ([b'1'..=b'9', b'.' | b',', decimals @ ..] | [b'1'..=b'9', decimals @ ..]) = mantissa else { return false };
    decimals.iter().all(u8::is_ascii_digit)
}

/// Validates an event as the cluster will, so that errors can name their line. `now_ms` bounds future timestamps.
pub fn check_event(event: &v1::Event, now_ms: i64) -> Result<(), RejectReason> {
    for (field, id) in [("user_id", &event.user_id), ("item_id", &event.item_id), ("event_id", &event.event_id)] {
        check_id(field, id)?;
    }
    UserId::validate(&event.user_id)?;
    ItemId::validate(&event.item_id)?;
    EventId::validate(&event.event_id)?;
    if !event.r#type.is_empty() {
        event::validate_name("type", &event.r#type)?;
    }
    if event.value.is_some_and(|value| !value.is_finite()) {
        return Err(RejectReason::for_field("value", "must be a finite number"));
    }
    event::validate_position(event.position)?;
    if let Some(timestamp_ms) = event.timestamp_ms {
        event::validate_timestamp(timestamp_ms, now_ms)?;
    }
    if event.session_id.len() > MAX_ID_BYTES && !has_pseudonym_form(&event.session_id, MAX_ID_BYTES) {
        return Err(id_too_long("session_id", &event.session_id));
    }
    if event.recommendation_id.len() > MAX_ID_BYTES {
        return Err(id_too_long("recommendation_id", &event.recommendation_id));
    }
    Ok(event::validate_attributes("context", &event.context)?)
}

fn id_too_long(field: &str, id: &str) -> RejectReason {
    RejectReason::for_field(field, format!("has {} bytes; at most {MAX_ID_BYTES}", id.len()))
}

/// Checks an item as the cluster will.
pub fn check_item(item: &v1::Item) -> Result<(), RejectReason> {
    check_id("item_id", &item.item_id)?;
    item::Item::try_from(item.clone())?;
    Ok(())
}

/// Checks a user as the cluster will.
pub fn check_user(user: &v1::User) -> Result<(), RejectReason> {
    check_id("user_id", &user.user_id)?;
    Ok(user::User::try_from(user.clone())?.validate()?)
}
