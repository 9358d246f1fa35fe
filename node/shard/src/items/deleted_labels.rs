//! What a tombstone keeps of an item, so that the likes of a sold or closed item still show a taste.
//!
//! The labels have the form of an [`Item`] that expired when it was deleted. Only models read them.

use crate::items::import::store_rows::scan_without_store_rows;
use crate::items::state_machine::to_item_state;
use crate::layout::key::{self, ParsedKey, RecordKind};
use crate::layout::record::{DeletedRecord, decode};
use crate::state::view::StateView;
use docent_types::SlotRange;
use docent_types::command::LabelRetention;
use docent_types::error::Result;
use docent_types::item::{Item, ItemState};
use docent_types::schema::attribute::parse_location;
use std::ops::ControlFlow;

/// The number of categories that are kept, and of attributes. All replicas must use the same limits.
const MAX_LABELS: usize = 16;
/// A longer attribute is free text or a vector.
const MAX_LABEL_BYTES: usize = 64;

/// Reduces an item to its labels, or returns `None` if it has none. Locations are rounded to about a kilometer.
pub(crate) fn extract_labels(item: Item, retention: &LabelRetention) -> Option<Item> {
    let mut labels = Item { expires_ms: Some(retention.deleted_ms), ..Item::stub(item.item_id) };
    labels.categories.extend(item.categories.into_iter().take(MAX_LABELS));
    let mut attributes = item.attributes;
    attributes.retain(|name, value| value.len() <= MAX_LABEL_BYTES && !retention.dropped_attributes.contains(name));
    for (name, value) in attributes.into_iter().take(MAX_LABELS) {
        let rounded = parse_location(&value).map(|[latitude, longitude]| format!("{latitude:.2},{longitude:.2}"));
        labels.attributes.insert(name, rounded.unwrap_or(value));
    }
    (!labels.categories.is_empty() || !labels.attributes.is_empty()).then_some(labels)
}

/// Visits the labels of the deleted items of `slots`, ordered by slot and then by id.
pub fn scan_deleted_labels(view: &dyn StateView, slots: SlotRange, visit: &mut dyn FnMut(&Item)) -> Result<()> {
    scan_without_store_rows(view, slots, &mut |key, value| {
        if let Some(ParsedKey { kind: RecordKind::Deleted, .. }) = key::parse(key)
            && let Some(labels) = decode::<DeletedRecord>("deleted item", value)?.labels
        {
            visit(&labels);
        }
        Ok(ControlFlow::Continue(()))
    })
}

/// Does the work of [`crate::items::state_machine::scan_items`] and [`scan_deleted_labels`] in one scan.
pub fn scan_items_and_deleted_labels(
    view: &dyn StateView,
    slots: SlotRange,
    visit_item: &mut dyn FnMut(ItemState) -> Result<()>,
    visit_labels: &mut dyn FnMut(&Item),
) -> Result<()> {
    scan_without_store_rows(view, slots, &mut |key, value| {
        match key::parse(key).map(|parsed| parsed.kind) {
            Some(RecordKind::Item) => visit_item(to_item_state(decode("item", value)?))?,
            Some(RecordKind::Deleted) => {
                if let Some(labels) = decode::<DeletedRecord>("deleted item", value)?.labels {
                    visit_labels(&labels);
                }
            }
            _ => {}
        }
        Ok(ControlFlow::Continue(()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::ItemId;

    #[test]
    fn labels_have_no_text_no_user_and_no_exact_location() {
        let stub = Item::stub(ItemId::new("sofa").unwrap());
        let mut item = Item { title: Some("Ada's sofa".into()), description: Some("Call me".into()), ..stub.clone() };
        let prose = "word ".repeat(20);
        for (name, value) in
            [("colour", "red"), ("note", prose.as_str()), ("seller", "ada"), ("spot", "53.5512,9.9937")]
        {
            item.attributes.insert(name.to_owned(), value.to_owned());
        }
        let retention =
            LabelRetention { deleted_ms: 7, dropped_attributes: vec!["seller".to_owned()], product_attribute: None };
        let labels = extract_labels(item, &retention).unwrap();
        assert_eq!(Vec::from_iter(labels.attributes.values().map(String::as_str)), ["red", "53.55,9.99"]);
        assert!(labels.title.is_none() && labels.description.is_none());
        assert_eq!(extract_labels(stub, &retention), None);
    }
}
