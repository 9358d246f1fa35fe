//! Describes PrestaShop's export of the product list, and the layout of its import, which export modules write too.

use super::FeedField::{
    Barcode, Categories, Description, DiscountAmount, DiscountPercent, Features, Id, Image, IsOrderable, IsPublished,
    MainCategory, OversellPolicy, Price, Quantity, SaleEnd, SaleStart, Sku, Tags, Title, Visibility,
};
use super::{ACTIVE, FeedFormat, ListSyntax, VariantLayout};

/// The product list's column `Status` is not used, because version 1.7 fills it from its badge for sold-out products.
pub(in crate::feeds) static PRESTASHOP: FeedFormat = FeedFormat {
    name: "prestashop",
    title: "PrestaShop product export",
    signatures: &[&[Title, IsPublished], &[Id, Title, Categories], &[Id, Title, Sku, MainCategory]],
    distinctive_columns: &["Active (0/1)", "Categories (x,y,z...)", "Price (tax excl.)", "Final price"],
    columns: &[
        (Id, &["Product ID", "ID"]),
        (Sku, &["Reference"]),
        (Barcode, &["EAN13", "UPC"]),
        (Title, &["Name"]),
        (Description, &["Description", "Summary", "Short description"]),
        (Categories, &["Categories (x,y,z...)"]),
        (MainCategory, &["Category"]),
        (Tags, &["Tags (x,y,z...)"]),
        (Image, &["Image URLs (x,y,z...)", "Image"]),
        (IsPublished, &["Active (0/1)"]),
        (Visibility, &["Visibility"]),
        (
            Price,
            &[
                "Price (tax incl.)",
                "Price tax included",
                "Final price",
                "Price (tax excl.)",
                "Price tax excluded",
                "Price tax excluded or Price tax included",
                "Price",
            ],
        ),
        (DiscountAmount, &["Discount amount"]),
        (DiscountPercent, &["Discount percent"]),
        (SaleStart, &["Discount from (yyyy-mm-dd)"]),
        (SaleEnd, &["Discount to (yyyy-mm-dd)"]),
        (Quantity, &["Quantity"]),
        (OversellPolicy, &["Out of stock action", "Action when out of stock"]),
        (IsOrderable, &["Available for order (0 = No, 1 = Yes)"]),
        (Features, &["Feature (Name:Value:Position)", "Feature (Name:Value:Position:Customized)"]),
    ],
    attribute_columns: &[("brand", &["Brand", "Manufacturer"]), ("condition", &["Condition"])],
    status_words: &[
        (IsPublished, &[("1", ACTIVE), ("0", "disabled")]),
        (Visibility, &[("both", ACTIVE), ("catalog", ACTIVE), ("search", "unlisted"), ("none", "hidden")]),
    ],
    variants: VariantLayout::GroupColumn,
    category_syntax: ListSyntax::Commas,
    has_image_lists: true,
    id_note: "each product is an item, and events must name it by its ID, or by its reference where the ID is empty; \
              only a column Active (0/1) tells which products are disabled",
    ..FeedFormat::BASE
};

/// The first columns of the product list, whose order is the same in every language.
const LIST_ORDER: [&str; 8] =
    ["Product ID", "Image", "Name", "Reference", "Category", "Price (tax excl.)", "Price (tax incl.)", "Quantity"];
/// How the word for an image begins in the languages of most shops.
const IMAGE_WORD_STARTS: [&str; 4] = ["Im", "Bild", "Obr", "Afb"];

/// Returns the English names of the first columns of a translated product list, or none for another header. Its first
/// name is never translated, and those of its two prices begin with the same word.
pub(in crate::feeds) fn prestashop_names(header: &[String]) -> Vec<&'static str> {
    let [id, image, _, _, _, net_price, gross_price, _, rest @ ..] = header else { return Vec::new() };
    let is_product_list = id == LIST_ORDER[0]
        && IMAGE_WORD_STARTS.iter().any(|start| image.starts_with(start))
        && net_price.split(' ').next() == gross_price.split(' ').next()
        && rest.len() <= 2;
    if is_product_list { LIST_ORDER.to_vec() } else { Vec::new() }
}
