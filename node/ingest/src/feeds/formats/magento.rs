//! Describes the product export of Magento 2 and Adobe Commerce.

use super::FeedField::{
    Assignments, Availability, Categories, Description, Id, Image, IsPublished, Price, Quantity, RowType, SaleEnd,
    SalePrice, SaleStart, Sku, StoreView, Title, Variants, Visibility,
};
use super::{ACTIVE, FeedFormat, ListSyntax, VariantLayout};

/// The header is the same in every language, but the words for the visibility may be translated.
pub(super) static MAGENTO: FeedFormat = FeedFormat {
    name: "magento",
    title: "Magento product export",
    signatures: &[&[Id]],
    distinctive_columns: &["store_view_code", "attribute_set_code", "product_websites", "product_online"],
    columns: &[
        (Id, &["sku"]),
        (Sku, &["sku"]),
        (StoreView, &["store_view_code"]),
        (RowType, &["product_type"]),
        (Title, &["name"]),
        (Description, &["description", "short_description"]),
        (Categories, &["categories"]),
        (IsPublished, &["product_online"]),
        (Visibility, &["visibility"]),
        (Price, &["price"]),
        (SalePrice, &["special_price"]),
        (SaleStart, &["special_price_from_date"]),
        (SaleEnd, &["special_price_to_date"]),
        (Image, &["base_image", "small_image", "thumbnail_image"]),
        (Quantity, &["qty"]),
        (Availability, &["is_in_stock"]),
        (Assignments, &["additional_attributes"]),
        (Variants, &["configurable_variations"]),
    ],
    attribute_columns: &[("product_type", &["attribute_set_code"]), ("url_key", &["url_key"])],
    status_words: &[
        (
            IsPublished,
            &[("1", ACTIVE), ("2", "disabled"), ("0", "disabled"), ("Enabled", ACTIVE), ("Disabled", "disabled")],
        ),
        (
            Visibility,
            &[
                ("Catalog, Search", ACTIVE),
                ("Catalog", ACTIVE),
                ("Search", "unlisted"),
                ("Not Visible Individually", "hidden"),
                ("Katalog, Suche", ACTIVE),
                ("Katalog", ACTIVE),
                ("Suche", "unlisted"),
                ("Nicht einzeln sichtbar", "hidden"),
                ("Einzeln nicht sichtbar", "hidden"),
                ("4", ACTIVE),
                ("2", ACTIVE),
                ("3", "unlisted"),
                ("1", "hidden"),
            ],
        ),
    ],
    variants: VariantLayout::ListedVariants,
    category_syntax: ListSyntax::RootedPaths,
    id_note: "each product and each variant is an item, and events must name it by its sku; events on a variant that \
              is not visible individually count for its product once the schema has a product_attribute",
    ..FeedFormat::BASE
};
