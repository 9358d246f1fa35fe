//! Describes files of stock levels: Shopify's inventory, Magento's stock sources, Google's local and regional
//! inventories, and the tables of a warehouse system.

use super::FeedField::{Availability, Id, Market, Price, Quantity, SalePeriod, SalePrice, Store};
use super::{FeedFormat, VariantLayout};

pub(in crate::feeds) const QUANTITY_NAMES: &[&str] =
    &["quantity", "qty", "stock", "stock_quantity", "stock_level", "inventory", "inventory_quantity", "on_hand"];

/// A table with Docent's own `item_id` is an ordinary one, whose columns keep their names.
pub(super) static STOCK: FeedFormat = FeedFormat {
    name: "stock",
    title: "stock file",
    signatures: &[&[Id, Quantity]],
    only_further_columns: Some(&[]),
    columns: &[
        (Id, &["id", "product_id", "sku", "reference"]),
        (Quantity, QUANTITY_NAMES),
        (Availability, &["availability", "is_in_stock", "in_stock", "stock_status"]),
        (Price, &["price"]),
    ],
    is_stock_file: true,
    id_note: "its ids must be those of the catalog, or it creates new items; --map item_id=NAME chooses the column",
    ..FeedFormat::BASE
};

pub(in crate::feeds) static STORE_STOCK: FeedFormat = FeedFormat {
    name: "store-stock",
    title: "stock file of several stores",
    signatures: &[
        &[Id, Store, Quantity],
        &[Id, Store, Availability],
        &[Id, Market, Quantity],
        &[Id, Market, Availability],
        &[Id, Market, Price],
    ],
    only_further_columns: Some(&["pickup_method", "pickup_sla", "instore_product_location", "updated_at"]),
    columns: &[
        (Id, &["item_id", "id", "product_id", "sku", "reference"]),
        (Market, &["store_code", "region_id", "market"]),
        (
            Store,
            &["source_code", "store_id", "store", "branch", "warehouse", "warehouse_id", "location", "location_id"],
        ),
        (Quantity, QUANTITY_NAMES),
        (Availability, &["availability", "is_in_stock", "in_stock", "stock_status", "status"]),
        (Price, &["price"]),
        (SalePrice, &["sale_price"]),
        (SalePeriod, &["sale_price_effective_date"]),
    ],
    is_stock_file: true,
    id_note: "a row sets the stock and price of one store, which only requests with --store CODE see; its ids must be \
              those of the catalog",
    ..FeedFormat::BASE
};

/// The export has either a row for each location, or a column for each after the column `COO`.
pub(in crate::feeds) static SHOPIFY_INVENTORY: FeedFormat = FeedFormat {
    name: "shopify-inventory",
    title: "Shopify inventory export",
    signatures: &[&[Id]],
    distinctive_columns: &["COO", "On hand", "On hand (current)"],
    columns: &[
        (Id, &["Handle"]),
        (Store, &["Location"]),
        (Quantity, &["Available", "Available (not editable)", "On hand", "On hand (current)"]),
    ],
    variants: VariantLayout::AdjacentRows,
    is_stock_file: true,
    id_note: "each product gets the total stock of its variants and locations, and requests with --store LOCATION \
              see that of one location; if each variant is an item, add --map item_id=SKU",
    ..FeedFormat::BASE
};
