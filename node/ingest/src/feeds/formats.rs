//! The form in which `formats.toml` describes the known feeds. Names of columns are compared in any spelling.

use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The formats in the order in which a header is compared with them.
pub static FEED_FORMATS: LazyLock<Vec<FeedFormat>> = LazyLock::new(|| {
    let file: BTreeMap<String, Vec<FeedFormat>> =
        toml::from_str(include_str!("formats.toml")).expect("the descriptions are part of the program");
    file.into_values().flatten().collect()
});

/// The description of one shop system's files.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FeedFormat {
    /// The value of `--format`.
    pub name: String,
    /// The name in messages.
    pub title: String,
    /// Says which ids events must carry, and which others the user can choose.
    pub(super) id_note: String,
    /// A header is of this format if it has all fields of one of these sets, and one of any `distinctive_columns`.
    pub(super) signatures: Vec<Vec<FeedField>>,
    pub(super) distinctive_columns: Vec<String>,
    /// If this is set, a header is of this format only if it has no columns but those of fields and these. Orders and
    /// catalogs have ids and quantities too.
    pub(super) only_further_columns: Option<Vec<String>>,
    /// The names of each field's column. If a file has several of them, the first that is not empty in a row counts.
    pub(super) columns: BTreeMap<FeedField, Vec<String>>,
    /// The first columns of a complete export, whose order is the same in every language. Unused ones have no name.
    pub(super) column_order: Vec<String>,
    /// Those of them that older versions lack, starting with the most recent addition.
    pub(super) added_columns: Vec<String>,
    /// Attributes that are copied from a column, each with the names of that column.
    pub(super) attribute_columns: BTreeMap<String, Vec<String>>,
    /// The columns of the name and the value of an option such as the size, in which `{}` stands for its number.
    pub(super) option_columns: Vec<[String; 2]>,
    /// Whether all other columns become attributes. Exports have dozens that are of no use or private, such as costs.
    pub(super) keeps_other_columns: bool,
    /// The entries of [`FeedField::Assignments`] that are private or internal.
    pub(super) unused_assignments: Vec<String>,
    /// The status that each word of a column stands for, in which `1` and `0` are any flag. The first column whose
    /// word is not [`ACTIVE`] counts.
    pub(super) status_words: BTreeMap<FeedField, BTreeMap<String, String>>,
    /// Whether the file is about stock alone, so that a row without a quantity does not mean an unlimited supply. Its
    /// quantity may have any usual name.
    pub(crate) is_stock_file: bool,
    pub(super) variants: VariantLayout,
    /// For [`VariantLayout::AdjacentRows`]: if one of these columns is chosen as the id, each variant is an item.
    pub(super) variant_id_columns: Vec<String>,
    /// The types of products whose quantity is always 0, because their parts are counted instead.
    pub(super) composite_types: Vec<String>,
    pub(super) category_syntax: ListSyntax,
    pub(super) are_tags_categories: bool,
    pub(super) has_image_lists: bool,
    /// Whether the columns of options hold lists, and a description has `\n` for a line break.
    pub(super) has_backslash_escapes: bool,
    /// Whether prices have no separators of thousands, so that a comma is always the decimal sign.
    pub(super) has_ungrouped_prices: bool,
    pub(super) sale_time_formats: Vec<String>,
}

impl FeedFormat {
    /// Returns the format that `--format` calls `name`.
    pub fn named(name: &str) -> Option<&'static FeedFormat> {
        FEED_FORMATS.iter().find(|format| format.name == name)
    }
}

/// The names of the formats that have code of their own.
pub(super) const MERCHANT: &str = "merchant";
pub(super) const SHOPIFY_INVENTORY: &str = "shopify-inventory";

/// What a column of a feed holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum FeedField {
    /// The format's own id.
    Id,
    /// The column that the user has chosen as the item's id instead.
    ChosenId,
    Sku,
    Barcode,
    Title,
    /// Text or HTML.
    Description,
    Categories,
    /// One category, whatever characters its name has.
    MainCategory,
    Tags,
    /// Attributes in the form `colour=Red,size=M`.
    Assignments,
    /// Attributes in the form `Colour:Red:1,Size:M:2`.
    Features,
    Image,
    VariantImage,
    Price,
    /// A lower price that replaces [`Price`] during its period.
    SalePrice,
    /// What a sale takes off [`Price`].
    DiscountAmount,
    DiscountPercent,
    SaleStart,
    SaleEnd,
    /// The start and the end of a sale, separated by `/`.
    SalePeriod,
    /// A higher price that [`Price`] was reduced from.
    CompareAtPrice,
    Availability,
    Quantity,
    /// Empty if the shop does not count the stock of a variant.
    InventoryTracker,
    /// Whether a variant can be ordered when its quantity is 0.
    OversellPolicy,
    /// False if the product cannot be ordered, whatever its quantity.
    IsOrderable,
    /// The store, warehouse or region whose stock the row has.
    Store,
    /// A store whose column is named so clearly that a file needs only prices, and no stock, to be about stores.
    Market,
    /// The language or site for which the row overrides some of a product's values.
    StoreView,
    /// The variants of the row's product, with their options.
    Variants,
    Status,
    IsPublished,
    Visibility,
    /// Whether the row is a parent, a variation or neither.
    RowType,
    Parent,
    /// The value that the variants of one product share.
    Group,
    PublishedAt,
    AvailableFrom,
    ExpiresAt,
}

/// How a format arranges the variants of a product.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum VariantLayout {
    /// Each row is a complete variant. The product has no row, and [`FeedField::Group`] ties its variants together.
    #[default]
    GroupColumn,
    /// Adjacent rows have the same [`FeedField::Id`]. The first has the product; each may add a variant or an image.
    AdjacentRows,
    /// The product has a row anywhere in the file, which its variants name in [`FeedField::Parent`].
    ParentRows,
    /// The product has a row anywhere in the file, and names the rows of its variants in [`FeedField::Variants`].
    ListedVariants,
}

impl VariantLayout {
    /// Returns the fields that can identify a row, in order of preference. A file must have one of them.
    pub(super) fn id_fields(self) -> &'static [FeedField] {
        match self {
            VariantLayout::AdjacentRows | VariantLayout::ListedVariants => &[FeedField::Id],
            // A file that was written to be imported into a shop has no ids yet.
            VariantLayout::GroupColumn | VariantLayout::ParentRows => {
                &[FeedField::ChosenId, FeedField::Id, FeedField::Sku]
            }
        }
    }
}

/// How a cell holds several values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ListSyntax {
    /// The cell is one value.
    #[default]
    Single,
    /// Commas separate the values, and `\,` is a comma within one.
    Commas,
    /// `|` separates paths. So does a comma, but only between two paths of several levels, because names have commas.
    Paths,
    /// Commas separate paths, which start at a root and have `/` between their levels.
    RootedPaths,
}

impl FeedField {
    /// Returns true if a row must not end before this column. It is then more likely broken than short, and reading it
    /// could publish a draft or remove a price.
    pub(super) fn is_essential(self) -> bool {
        use FeedField::{
            Availability, ChosenId, Id, IsPublished, Market, Parent, Price, Quantity, Status, Store, Title, Visibility,
        };
        matches!(self, Id | ChosenId | Title | Parent | Store | Market)
            || matches!(self, Price | Availability | Quantity | Status | IsPublished | Visibility)
    }
}

/// The fields that `--map` can take from another column.
pub(super) const MAPPABLE_FIELDS: [(&str, FeedField); 7] = [
    ("item_id", FeedField::ChosenId),
    ("title", FeedField::Title),
    ("description", FeedField::Description),
    ("categories", FeedField::Categories),
    ("published", FeedField::PublishedAt),
    ("available_from", FeedField::AvailableFrom),
    ("expires_at", FeedField::ExpiresAt),
];

/// The status of a product that is on sale. With any other, its item is not shown.
pub(super) const ACTIVE: &str = "active";
