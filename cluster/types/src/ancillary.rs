//! Ancillary items, such as postage, bags and fees, accompany orders regardless of their contents. They are neither
//! recommended nor given as reasons.
//!
//! A training job reports those that it finds among its version's metrics, so they are activated, rolled back and
//! restored with that version. The schema's `ancillary_items` overrides the job in either direction.

use crate::ItemId;
use crate::collection::CollectionState;
use crate::metadata::RegisteredModel;
use crate::product::{PRODUCT_ID_PREFIX, product_id_for_value};
use std::ops::Bound;

/// The metric that counts the orders that a job has examined. A version may lack it.
pub const SAMPLED_ORDERS_METRIC: &str = "orders.sampled";
/// The start of the metrics that hold the share of the orders with an ancillary item or product.
const SHARE_METRIC_PREFIX: &str = "ancillary.";

/// Returns the name of the metric that reports the item or product with this id.
pub fn share_metric(id: &str) -> String {
    match id.strip_prefix(PRODUCT_ID_PREFIX) {
        Some(value) => format!("{SHARE_METRIC_PREFIX}product.{value}"),
        None => format!("{SHARE_METRIC_PREFIX}item.{id}"),
    }
}

/// An item or a product that a job has found to be ancillary.
struct DetectedItem<'a> {
    id: ItemId,
    /// The item's id, or the product's value of the product attribute.
    name: &'a str,
    order_share: f64,
}

impl CollectionState {
    /// Returns the ids of the items and products that are ancillary while model `version` serves, which may be 0.
    pub fn ancillary_ids(&self, version: u64) -> Vec<ItemId> {
        let declared = self.schema.ancillary_items.iter().filter(|(_, is_ancillary)| **is_ancillary);
        let mut ids: Vec<ItemId> = declared.filter_map(|(id, _)| ItemId::new(id.as_str()).ok()).collect();
        // An experiment's arm without a model still leaves out what the live version has found.
        if let Some(model) = self.models.get(&version).or_else(|| self.live_model()) {
            ids.extend(self.detected_ancillary_items(model).into_iter().map(|item| item.id));
        }
        ids
    }

    /// Names the items that lists leave out because of a version's job, or returns `None` if there are none.
    pub fn describe_ancillary_items(&self, model: &RegisteredModel) -> Option<String> {
        let mut descriptions = Vec::new();
        for item in self.detected_ancillary_items(model) {
            descriptions.push(format!("{:?} (in {:.0} % of them)", item.name, 100.0 * item.order_share));
        }
        if descriptions.is_empty() {
            return None;
        }
        Some(format!(
            "lists leave out these ancillary items, which accompany orders or visits like postage or a home page: {}",
            descriptions.join(", ")
        ))
    }

    /// Returns what a version's job has found, except for what the schema calls an ordinary item.
    fn detected_ancillary_items<'a>(&self, model: &'a RegisteredModel) -> Vec<DetectedItem<'a>> {
        let mut detected = Vec::new();
        for (metric, share) in model.metrics.range::<str, _>((Bound::Included(SHARE_METRIC_PREFIX), Bound::Unbounded)) {
            let Some(kind_and_name) = metric.strip_prefix(SHARE_METRIC_PREFIX) else { break };
            let (id, name) = match kind_and_name.split_once('.') {
                Some(("item", name)) => (ItemId::new(name).ok(), name),
                Some(("product", name)) => (product_id_for_value(name), name),
                _ => continue,
            };
            if self.schema.ancillary_items.get(name) != Some(&false) {
                detected.extend(id.map(|id| DetectedItem { id, name, order_share: *share }));
            }
        }
        detected
    }
}
