//! Ancillary items, such as postage, bags and fees, accompany orders regardless of their contents. They are neither
//! recommended nor given as reasons.
//!
//! A training job reports those that it finds among its [choices](crate::job_choices). The schema's `ancillary_items`
//! overrides the job in either direction.

use crate::ItemId;
use crate::collection::CollectionState;
use crate::job_choices::AncillaryItem;
use crate::metadata::RegisteredModel;

impl CollectionState {
    /// Returns the ids of the items and products that are ancillary while model `version` serves, which may be 0.
    pub fn ancillary_ids(&self, version: u64) -> Vec<ItemId> {
        let declared = self.schema.ancillary_items.iter().filter(|(_, is_ancillary)| **is_ancillary);
        let mut ids: Vec<ItemId> = declared.filter_map(|(id, _)| ItemId::new(id.as_str()).ok()).collect();
        // An experiment's arm without a model still leaves out what the live version has found.
        if let Some(model) = self.models.get(&version).or_else(|| self.live_model()) {
            ids.extend(self.detected_ancillary_items(model).map(|item| item.id.clone()));
        }
        ids
    }

    /// Names the items that lists leave out because of a version's job, or returns `None` if there are none.
    pub fn describe_ancillary_items(&self, model: &RegisteredModel) -> Option<String> {
        let mut descriptions = Vec::new();
        for item in self.detected_ancillary_items(model) {
            descriptions.push(format!("{:?} (in {:.0} % of them)", item.name(), 100.0 * item.share));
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
    fn detected_ancillary_items<'a>(&self, model: &'a RegisteredModel) -> impl Iterator<Item = &'a AncillaryItem> {
        let found = model.choices().orders.ancillary_items.iter();
        found.filter(|item| self.schema.ancillary_items.get(item.name()) != Some(&false))
    }
}
