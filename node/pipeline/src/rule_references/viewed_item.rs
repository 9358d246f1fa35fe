//! Reads the item whose fields the rules name as `item.NAME`.

use crate::backend::PipelineBackend;
use crate::basket;
use crate::context::QueryContext;
use crate::report::QueryReport;
use docent_rules::field::{FieldOperand, ItemField};
use docent_rules::references::RuleReference;
use docent_types::item::Item;
use docent_types::query::QuerySubject;
use docent_types::{Error, ErrorKind, ItemId, Result};

/// Returns the viewed item, and warns about those of `field_names` that have no value.
///
/// # Errors
/// `Unavailable` if the filter needs the item and it could not be read.
pub(super) async fn read(
    context: &QueryContext<'_, impl PipelineBackend>,
    field_names: &[String],
    report: &mut QueryReport,
) -> Result<Option<Item>> {
    if field_names.is_empty() {
        return Ok(None);
    }
    let store_code = context.rules.selected_store();
    let (item, cause) = match viewed_item_id(context) {
        None => (None, "this request does not have a viewed item; name the page's product (item_id)"),
        // For a browser, an item that is taken down or unreleased is not found, so a list cannot reveal its values.
        Some(item_id) => match context.backend.find_item(&item_id, store_code, context.partial_deadline(40)).await {
            Ok(state) => (Some(state.item), "the viewed item has no such value; if that is expected, test it with has"),
            Err(error) if error.kind == ErrorKind::NotFound => (None, "the viewed item is not in the catalog"),
            Err(error) => {
                tracing::debug!(%error, "could not read the viewed item");
                if field_names.iter().any(|name| context.rules.filter_reads(RuleReference::ViewedItem(name))) {
                    let message = "the filter names the viewed item, and the item's shard did not answer; try again";
                    return Err(Error::new(ErrorKind::Unavailable, message));
                }
                report.warn("the viewed item has no values for boosts and reserves: its shard did not answer");
                return Ok(None);
            }
        },
    };

    for name in field_names {
        let operand = FieldOperand::from_name(name, &context.schema().attributes.items);
        let is_missing = item.as_ref().is_none_or(|item| operand.values(item).is_empty());
        if is_missing && !context.rules.tests_presence_of(RuleReference::ViewedItem(name)) {
            report.warn(format!("item.{name} equals nothing: {cause}"));
        }
    }
    Ok(item)
}

/// Returns the page's item, or else the item that the list is about. Of several, it is the one that was added last.
fn viewed_item_id(context: &QueryContext<'_, impl PipelineBackend>) -> Option<ItemId> {
    if let Some(item_id) = &context.request.page_item_id {
        return Some(item_id.clone());
    }
    match &context.request.subject {
        QuerySubject::Similar(item_id) => Some(item_id.clone()),
        QuerySubject::BoughtTogether(cart) => cart.last().cloned(),
        QuerySubject::Basket(events, _) => basket::newest_likes(events, context.schema(), 1).pop(),
        QuerySubject::User(_)
        | QuerySubject::BuyAgain(..)
        | QuerySubject::History(_)
        | QuerySubject::Text(_)
        | QuerySubject::Latest { .. }
        | QuerySubject::Popular(_)
        | QuerySubject::Onboarding(_) => None,
    }
}

/// Returns the size of an item's values for these fields.
pub(super) fn value_bytes(item: &Item, field_names: &[String]) -> usize {
    field_names.iter().flat_map(|name| ItemField::from_name(name).text_values(item)).map(|text| text.len()).sum()
}
