//! Tests the collector's built-in mappings.

use docent_handlers::event_mappings::ECOMMERCE_EVENTS;
use docent_types::schema::Schema;

#[test]
fn every_built_in_type_is_declared_by_default_and_only_a_completed_order_is_a_purchase() {
    let schema = Schema::default();
    for (event_type, names) in ECOMMERCE_EVENTS {
        assert!(schema.types.contains_key(*event_type), "{event_type}");
        assert_eq!(schema.is_purchase(event_type), names.contains(&"Order Completed"), "{event_type}");
    }
}
