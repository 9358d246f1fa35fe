//! The settings of the schema that decide what is stored about people, and what others may see of it.

use super::Schema;
use super::attribute::AttributeType;

impl Schema {
    /// Returns the field of the first privacy setting that `new` changes, other than the
    /// [retention of events](crate::retention), which has a permission of its own.
    pub fn changed_privacy_setting(&self, new: &Schema) -> Option<String> {
        // This names every field, so that a new one does not compile until someone has classified it.
        let Schema {
            revision: _,
            types: _,
            attributes,
            features: _,
            recommendations,
            anonymity_threshold,
            default_keep_days: _,
            product_attribute: _,
            collector,
            ancillary_items: _,
            goal: _,
            users_are_items: _,
            series: _,
            is_daily_training_off: _,
            has_automatic_expiry: _,
            guest_ids,
            currency: _,
            exchange_rates: _,
            checkout_is_sale: _,
            text_encoder: _,
            orders: _,
        } = new;

        if *anonymity_threshold != self.anonymity_threshold {
            return Some("anonymity_threshold".to_owned());
        }
        // The events of such an id are stored for guests, whatever its user has refused or has had erased.
        if *guest_ids != self.guest_ids {
            return Some("guest_ids".to_owned());
        }
        // The table's presence decides which lists are stored.
        if recommendations.is_some() != self.recommendations.is_some()
            || new.recommendation_keep_days() != self.recommendation_keep_days()
        {
            return Some("recommendations.keep_days".to_owned());
        }
        // Pages can list the events of these types, as the items to buy again.
        if new.purchase_types() != self.purchase_types() {
            return Some("recommendations.purchases".to_owned());
        }
        // Without the type, user ids would be stored readably.
        for (name, old_type) in &self.attributes.items {
            if *old_type == AttributeType::User && attributes.items.get(name) != Some(old_type) {
                return Some(format!("item_attributes.{name}"));
            }
        }
        // The collector stores the declared traits, and the properties that a mapping names.
        if let Some(name) = attributes.users.keys().find(|name| !self.attributes.users.contains_key(*name)) {
            return Some(format!("user_attributes.{name}"));
        }
        for (name, mapping) in collector {
            let old_mapping = self.collector.get(name).cloned().unwrap_or_default();
            let has_new_item_path = mapping.item.is_some() && mapping.item != old_mapping.item;
            let has_new_value_path = mapping.value.is_some() && mapping.value != old_mapping.value;
            if has_new_item_path || has_new_value_path {
                return Some(format!("collector.{name}"));
            }
        }
        None
    }
}
