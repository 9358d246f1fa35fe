//! Extends the rules, exclusions and blocks that name a product to its variants.

use super::PreparedQuery;
use crate::backend::PipelineBackend;
use crate::context::QueryContext;
use docent_types::{ItemId, Result};
use std::collections::BTreeSet;

/// Updates `query`. `attribute` is the schema's `product_attribute`.
pub(super) async fn apply(
    context: &QueryContext<'_, impl PipelineBackend>,
    attribute: &str,
    query: &mut PreparedQuery,
) -> Result<()> {
    let mut excluded_ids: BTreeSet<ItemId> = context.request.exclude_ids.iter().cloned().collect();
    excluded_ids.extend(query.user.blocks.iter().flatten().cloned());
    let mut named_ids = query.rules(context).named_item_ids();
    named_ids.extend(excluded_ids.iter().cloned());
    let products = context.backend.find_products(&named_ids, context.deadline).await;
    if products.is_empty() {
        return Ok(());
    }

    // Excluding one variant excludes its whole product.
    let first_variants = excluded_ids.iter().filter_map(|id| products.get(id)?.first());
    query.excluded.add(context.backend, first_variants.cloned())?;

    let rules = query.user_rules.get_or_insert_with(|| Box::new(context.rules.clone()));
    rules.extend_to_variants(attribute, &products);
    query.named_products = products;
    Ok(())
}
