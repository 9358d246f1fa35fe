//! Finds the event type of a tracked event, in the schema or else among the events of Segment's e-commerce
//! specification, version 2, which RudderStack shares.

use docent_types::schema::Schema;
use docent_types::schema::collector::{CollectorMapping, normalize_event_name};
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The default mapping: each Docent event type, with the names of the Segment events that are stored as that type.
/// Version 2 of Segment's specification puts the verb last ("Product Viewed"). The names with the verb first ("Viewed
/// Product") are from version 1.
pub const ECOMMERCE_EVENTS: &[(&str, &[&str])] = &[
    ("impression", &["Product List Viewed", "Product List Filtered", "Viewed Product Category"]),
    ("click", &["Product Clicked", "Clicked Product"]),
    ("view", &["Product Viewed", "Viewed Product"]),
    ("add_to_cart", &["Product Added", "Wishlist Product Added to Cart", "Added Product"]),
    ("remove_from_cart", &["Product Removed", "Removed Product"]),
    ("add_to_wishlist", &["Product Added to Wishlist"]),
    ("remove_from_wishlist", &["Product Removed from Wishlist"]),
    ("share", &["Product Shared"]),
    ("review", &["Product Reviewed"]),
    (PURCHASE_TYPE, &["Order Completed", "Completed Order"]),
    ("refund", &["Order Refunded", "Refunded Order"]),
    ("cancel", &["Order Cancelled", "Order Canceled"]),
];

/// The type of the events of a completed order.
const PURCHASE_TYPE: &str = "purchase";

/// Events that name no item, or repeat the items of a cart or an order. The types `checkout` and `order` are purchases,
/// so mapping the steps of a checkout to them would count an abandoned cart as sold, and an order several times.
const IGNORED_ECOMMERCE_EVENTS: &[&str] = &[
    "Products Searched",
    "Promotion Viewed",
    "Promotion Clicked",
    "Cart Viewed",
    "Cart Shared",
    "Checkout Started",
    "Checkout Step Viewed",
    "Checkout Step Completed",
    "Payment Info Entered",
    "Order Updated",
    "Coupon Entered",
    "Coupon Applied",
    "Coupon Denied",
    "Coupon Removed",
];

static ORDER_UPDATED: LazyLock<String> = LazyLock::new(|| normalize_event_name("Order Updated"));

static BUILT_IN_MAPPINGS: LazyLock<BTreeMap<String, CollectorMapping>> = LazyLock::new(|| {
    let mut mappings = BTreeMap::new();
    for (event_type, names) in ECOMMERCE_EVENTS {
        let mapping = CollectorMapping { event_type: Some((*event_type).to_owned()), ..CollectorMapping::default() };
        mappings.extend(names.iter().map(|name| (normalize_event_name(name), mapping.clone())));
    }
    for name in IGNORED_ECOMMERCE_EVENTS {
        mappings.insert(normalize_event_name(name), CollectorMapping::default());
    }
    mappings
});

/// Returns true for the type of a completed order, and for the types that the schema counts as purchases.
pub(crate) fn is_purchase_type(schema: &Schema, event_type: &str) -> bool {
    event_type == PURCHASE_TYPE || schema.is_purchase(event_type)
}

/// The mappings of one schema, by the normal form of their names.
pub(crate) struct EventMappings<'a>(BTreeMap<String, &'a CollectorMapping>);

impl<'a> EventMappings<'a> {
    pub(crate) fn new(schema: &'a Schema) -> EventMappings<'a> {
        EventMappings(schema.collector.iter().map(|(name, mapping)| (normalize_event_name(name), mapping)).collect())
    }

    /// Returns the mapping of a completed order if the event updates one, and has no mapping of its own.
    pub(crate) fn find_order_update(&self, event_name: &str) -> Option<&'a CollectorMapping> {
        let normal_form = normalize_event_name(event_name);
        let is_update = normal_form == *ORDER_UPDATED && !self.0.contains_key(&normal_form);
        if is_update { self.find("Order Completed") } else { None }
    }

    /// Returns the mapping of a tracked event, if it has one.
    pub(crate) fn find(&self, event_name: &str) -> Option<&'a CollectorMapping> {
        let normal_form = normalize_event_name(event_name);
        self.0.get(&normal_form).copied().or_else(|| BUILT_IN_MAPPINGS.get(&normal_form))
    }
}
