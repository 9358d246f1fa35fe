//! Converts import records, and the updates that imports make to items and users.

use crate::v1;
use docent_types::arrivals::ConnectorUpdate;
use docent_types::import::{
    ImportEntry, ItemUpdate, MAX_REMOVED_FIELDS, SchemaDeclaration, UndoProgress, UpdateOutcome, UserUpdate,
};
use docent_types::item::{ItemChange, ItemState};
use docent_types::{Error, SLOTS, event};

impl From<ImportEntry> for v1::Import {
    fn from(import: ImportEntry) -> v1::Import {
        let ImportEntry {
            number,
            source,
            started_ms,
            finished_ms,
            accepted,
            duplicate,
            rejected,
            undone_ms,
            declarations,
            event_types,
        } = import;
        let declarations = declarations
            .into_iter()
            .map(|SchemaDeclaration { path, before, after }| v1::SchemaDeclaration { path, before, after })
            .collect();
        v1::Import {
            number,
            source,
            started_ms,
            finished_ms,
            accepted,
            duplicate,
            rejected,
            undone_ms,
            declarations,
            event_types,
        }
    }
}

impl From<v1::Import> for ImportEntry {
    fn from(import: v1::Import) -> ImportEntry {
        let v1::Import {
            number,
            source,
            started_ms,
            finished_ms,
            accepted,
            duplicate,
            rejected,
            undone_ms,
            declarations,
            event_types,
        } = import;
        let declarations = declarations
            .into_iter()
            .map(|v1::SchemaDeclaration { path, before, after }| SchemaDeclaration { path, before, after })
            .collect();
        ImportEntry {
            number,
            source,
            started_ms,
            finished_ms,
            accepted,
            duplicate,
            rejected,
            undone_ms,
            declarations,
            event_types,
        }
    }
}

impl From<v1::UpdateConnectorRequest> for ConnectorUpdate {
    fn from(request: v1::UpdateConnectorRequest) -> ConnectorUpdate {
        let v1::UpdateConnectorRequest { name, interval_s, is_failing, is_retired, reason } = request;
        ConnectorUpdate { name, interval_s, is_failing, is_retired, reason }
    }
}

impl TryFrom<v1::ItemUpdate> for ItemUpdate {
    type Error = Error;

    /// Checks every field. A field that is both set and removed is set.
    fn try_from(update: v1::ItemUpdate) -> Result<ItemUpdate, Error> {
        let (item, store_code) = match (update.item, update.store_row) {
            (Some(_), Some(_)) => {
                return Err(Error::invalid("store_row", "set either item or store_row, but not both"));
            }
            (None, Some(v1::StoreRow { item_id, store_code, attributes })) => {
                (v1::Item { item_id, attributes, ..v1::Item::default() }, Some(store_code))
            }
            (item, None) => (item.unwrap_or_default(), None),
        };
        let ItemState { item, is_taken_down, .. } = item.try_into()?;
        check_removed_attributes(&update.removed_attributes)?;

        let mut change = ItemChange { store_code, ..ItemChange::default() };
        for field in &update.removed_fields {
            match field.as_str() {
                "title" => change.title = Some(None),
                "categories" => change.categories = Some(Vec::new()),
                "description" => change.description = Some(None),
                "published" => change.published_ms = Some(None),
                "available_from" => change.available_from_ms = Some(None),
                "expires_at" => change.expires_ms = Some(None),
                _ => {
                    let message = "must be title, categories, description, published, available_from or expires_at";
                    return Err(Error::invalid("removed_fields", message));
                }
            }
        }
        change.attributes.extend(update.removed_attributes.into_iter().map(|name| (name, None)));

        // In a change, `None` leaves a field as it is, `Some(None)` removes it, and `Some(Some(_))` sets it.
        change.title = item.title.map(Some).or(change.title);
        change.description = item.description.map(Some).or(change.description);
        change.published_ms = item.published_ms.map(Some).or(change.published_ms);
        change.available_from_ms = item.available_from_ms.map(Some).or(change.available_from_ms);
        change.expires_ms = item.expires_ms.map(Some).or(change.expires_ms);
        if !item.categories.is_empty() {
            change.categories = Some(item.categories);
        }
        change.attributes.extend(item.attributes.into_iter().map(|(name, value)| (name, Some(value))));
        change.validate_store()?;
        Ok(ItemUpdate { item_id: item.item_id, change, take_down: is_taken_down })
    }
}

impl TryFrom<v1::UserUpdate> for UserUpdate {
    type Error = Error;

    fn try_from(update: v1::UserUpdate) -> Result<UserUpdate, Error> {
        check_removed_attributes(&update.removed_attributes)?;
        let user = update.user.unwrap_or_default().try_into()?;
        Ok(UserUpdate {
            user,
            removed_attributes: update.removed_attributes,
            attribute_times_ms: Default::default(),
            max_valid_time_ms: None,
        })
    }
}

fn check_removed_attributes(names: &[String]) -> Result<(), Error> {
    if names.len() > MAX_REMOVED_FIELDS {
        let message =
            format!("the update removes {} attributes; at most {MAX_REMOVED_FIELDS} are allowed", names.len());
        return Err(Error::invalid("removed_attributes", message));
    }
    names.iter().try_for_each(|name| event::validate_name("removed_attributes", name))
}

impl From<UpdateOutcome> for v1::ImportUpdatesResponse {
    fn from(outcome: UpdateOutcome) -> v1::ImportUpdatesResponse {
        let rejected = outcome
            .rejected
            .into_iter()
            .map(|update| v1::RejectedUpdate { index: update.index, error: Some(update.error.into()) })
            .collect();
        v1::ImportUpdatesResponse { left_out: outcome.skipped, rejected, removals: outcome.removals }
    }
}

impl From<UndoProgress> for v1::UndoItemImportResponse {
    fn from(progress: UndoProgress) -> v1::UndoItemImportResponse {
        let UndoProgress { reverted, deleted, changed_since, expired, next_slot } = progress;
        let next_slot = (next_slot < SLOTS).then_some(u32::from(next_slot));
        v1::UndoItemImportResponse { reverted, deleted, changed_since, expired, next_slot }
    }
}
