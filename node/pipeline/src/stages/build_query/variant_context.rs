//! Collects what the variants in a list should fit: the page, the cart and the user's purchases.

use crate::backend::PipelineBackend;
use crate::context::QueryContext;
use crate::list_choice::page_and_cart;
use crate::report::QueryReport;
use docent_placement::hash::fingerprint;
use docent_types::ItemId;
use docent_types::variant_fit::{MAX_CONTEXT_ITEMS, VariantContext, WeightedPurchase};
use std::collections::BTreeSet;

/// Returns `None` if nothing can speak for a variant.
pub(super) async fn collect(
    context: &QueryContext<'_, impl PipelineBackend>,
    version: u64,
    purchases: Vec<WeightedPurchase>,
    report: &mut QueryReport,
) -> Option<Box<VariantContext>> {
    let collection = context.backend.collection();
    let has_associations =
        collection.models.get(&version).is_some_and(|model| model.choices().variant_associations > 0);
    let mut variants = VariantContext { purchases, ..VariantContext::default() };
    if has_associations && collection.similarity_evidence(version).includes_pairs() {
        variants.version = Some(version);
        for item_id in usable_page_items(context, report).await {
            if context.sent_request.product_stand_ins.contains(&item_id) {
                variants.product_stand_ins.push(fingerprint(item_id.as_str()));
            } else {
                variants.page_items.push(fingerprint(item_id.as_str()));
            }
        }
    }
    if variants.purchases.is_empty() && variants.page_items.is_empty() && variants.product_stand_ins.is_empty() {
        return None;
    }
    Some(Box::new(variants))
}

/// Returns the page's item and the newest of the cart. A browser must not learn of a hidden item by what fits it.
async fn usable_page_items(
    context: &QueryContext<'_, impl PipelineBackend>,
    report: &mut QueryReport,
) -> BTreeSet<ItemId> {
    let sent_ids = page_and_cart(context.sent_request, context.schema());
    let mut item_ids: BTreeSet<ItemId> = sent_ids.into_iter().rev().take(MAX_CONTEXT_ITEMS).collect();
    if item_ids.is_empty() || !context.backend.is_browser() {
        return item_ids;
    }
    let states = match context.backend.fetch_items(&item_ids, None, context.partial_deadline(20)).await {
        Ok(fetched) => fetched.states,
        Err(error) => {
            report.warn(format!("the variants may not fit the page: {}", error.message));
            return BTreeSet::new();
        }
    };
    item_ids.retain(|item_id| {
        let state = states.get(item_id).and_then(Option::as_ref);
        state.is_some_and(|state| !state.is_hidden_from_browsers(context.now_ms))
    });
    item_ids
}
