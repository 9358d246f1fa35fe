//! Describes the feed formats: their columns, what identifies them, and the words in their cells.
//!
//! Names of columns are compared in lower case and by their letters and digits only.

mod magento;
mod prestashop;
mod stock;

pub(super) use prestashop::{PRESTASHOP, prestashop_names};
pub(super) use stock::{QUANTITY_NAMES, SHOPIFY_INVENTORY, STORE_STOCK};

use FeedField::{
    Availability, Barcode, Categories, CompareAtPrice, Description, ExpiresAt, Group, Id, Image, InventoryTracker,
    IsPublished, OversellPolicy, Parent, Price, Quantity, RowType, SaleEnd, SalePeriod, SalePrice, SaleStart, Sku,
    Status, Tags, Title, VariantImage, Visibility,
};

/// The description of one shop system's files.
#[derive(Debug)]
pub struct FeedFormat {
    /// The value of `--format`.
    pub name: &'static str,
    /// The name in messages.
    pub title: &'static str,
    /// A header is of this format if it has all fields of one of these sets, and one of `distinctive_columns`.
    pub(super) signatures: &'static [&'static [FeedField]],
    /// If this is empty, the signature is enough.
    pub(super) distinctive_columns: &'static [&'static str],
    /// If this is set, a header is of this format only if it has no columns but those of fields and these. Orders and
    /// catalogs have ids and quantities too.
    pub(super) only_further_columns: Option<&'static [&'static str]>,
    /// The names of each field's column. If a file has several of them, the first that is not empty in a row counts.
    pub(super) columns: &'static [(FeedField, &'static [&'static str])],
    /// Attributes that are copied from a column, each with the names of that column.
    pub(super) attribute_columns: &'static [(&'static str, &'static [&'static str])],
    /// The columns of the name and the value of an option such as the size, in which `{}` stands for its number.
    pub(super) option_columns: &'static [(&'static str, &'static str)],
    /// Whether all other columns become attributes. Exports have dozens that are of no use or private, such as costs.
    pub(super) keeps_other_columns: bool,
    /// The columns that decide whether a product is on sale. The first whose word is not [`ACTIVE`] gives the status.
    pub(super) status_words: &'static [(FeedField, StatusWords)],
    /// Whether the file is about stock alone, so that a row without a quantity does not mean an unlimited supply.
    pub(crate) is_stock_file: bool,
    pub(super) variants: VariantLayout,
    /// For [`VariantLayout::AdjacentRows`]: if one of these columns is chosen as the id, each variant is an item.
    pub(super) variant_id_columns: &'static [&'static str],
    pub(super) category_syntax: ListSyntax,
    pub(super) are_tags_categories: bool,
    pub(super) has_image_lists: bool,
    /// Whether the columns of options hold lists, and a description has `\n` for a line break.
    pub(super) has_backslash_escapes: bool,
    /// Whether prices have no separators of thousands, so that a comma is always the decimal sign.
    pub(super) has_ungrouped_prices: bool,
    /// Says which ids events must carry, and which others the user can choose.
    pub(super) id_note: &'static str,
}

impl FeedFormat {
    /// The values of what a format does not mention.
    const BASE: FeedFormat = FeedFormat {
        name: "",
        title: "",
        signatures: &[],
        distinctive_columns: &[],
        only_further_columns: None,
        columns: &[],
        attribute_columns: &[],
        option_columns: &[],
        keeps_other_columns: false,
        status_words: &STATUS_WORDS,
        is_stock_file: false,
        variants: VariantLayout::GroupColumn,
        variant_id_columns: &[],
        category_syntax: ListSyntax::Single,
        are_tags_categories: false,
        has_image_lists: false,
        has_backslash_escapes: false,
        has_ungrouped_prices: false,
        id_note: "",
    };
}

/// The words of a column, each with the status that it stands for.
type StatusWords = &'static [(&'static str, &'static str)];

/// What a column of a feed holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VariantLayout {
    /// Each row is a complete variant. The product has no row, and [`FeedField::Group`] ties its variants together.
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
            VariantLayout::AdjacentRows | VariantLayout::ListedVariants => &[Id],
            // A file that was written to be imported into a shop has no ids yet.
            VariantLayout::GroupColumn | VariantLayout::ParentRows => &[FeedField::ChosenId, Id, Sku],
        }
    }
}

/// How a cell holds several values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ListSyntax {
    /// The cell is one value.
    Single,
    /// Commas separate the values, and `\,` is a comma within one.
    Commas,
    /// `|` separates paths. So does a comma, but only between two paths of several levels, because names have commas.
    Paths,
    /// Commas separate paths, which start at a root and have `/` between their levels.
    RootedPaths,
}

/// The formats in the order in which a header is compared with them.
pub static FEED_FORMATS: [&FeedFormat; 8] = [
    &SHOPIFY_INVENTORY,
    &SHOPIFY,
    &WOOCOMMERCE,
    &magento::MAGENTO,
    &PRESTASHOP,
    &STORE_STOCK,
    &MERCHANT,
    &stock::STOCK,
];

/// The first name of each field is that of the older header, and the second that of the newer one. See
/// <https://help.shopify.com/en/manual/products/import-export/using-csv>.
static SHOPIFY: FeedFormat = FeedFormat {
    name: "shopify",
    title: "Shopify product export",
    signatures: &[&[Id]],
    distinctive_columns: &["Body (HTML)", "Option1 Value", "Variant SKU", "Variant Price", "Image Src", "URL handle"],
    columns: &[
        (Id, &["Handle", "URL handle"]),
        (Title, &["Title"]),
        (Description, &["Body (HTML)", "Description"]),
        (Categories, &["Product Category", "Standardized Product Type", "Standard Product Type"]),
        (Tags, &["Tags"]),
        (IsPublished, &["Published", "Published on online store"]),
        (Status, &["Status"]),
        (Sku, &["Variant SKU", "SKU"]),
        (Barcode, &["Variant Barcode", "Barcode"]),
        (Price, &["Variant Price", "Price"]),
        (CompareAtPrice, &["Variant Compare At Price", "Compare-at price"]),
        (Quantity, &["Variant Inventory Qty", "Inventory quantity"]),
        (InventoryTracker, &["Variant Inventory Tracker", "Inventory tracker"]),
        (OversellPolicy, &["Variant Inventory Policy", "Continue selling when out of stock"]),
        (Image, &["Image Src", "Product image URL"]),
        (VariantImage, &["Variant Image", "Variant image URL"]),
    ],
    attribute_columns: &[("vendor", &["Vendor"]), ("product_type", &["Type", "Custom Product Type"])],
    option_columns: &[("Option{} Name", "Option{} Value")],
    keeps_other_columns: false,
    variants: VariantLayout::AdjacentRows,
    variant_id_columns: &["Variant SKU", "SKU", "Variant Barcode", "Barcode", "Variant ID"],
    category_syntax: ListSyntax::Single,
    are_tags_categories: true,
    has_backslash_escapes: false,
    has_ungrouped_prices: false,
    id_note: "each product is one item, and events must name it by its handle, because the file lacks Shopify's \
              numeric ids; to make each variant an item, map its SKU, as in --map 'item_id=Variant SKU'",
    ..FeedFormat::BASE
};

/// The names are English, German, French and Spanish. A complete export in any other language is read by
/// [`WOOCOMMERCE_ORDER`]. See <https://woocommerce.com/document/product-csv-importer-exporter/>.
pub(super) static WOOCOMMERCE: FeedFormat = FeedFormat {
    name: "woocommerce",
    title: "WooCommerce product export",
    signatures: &[&[Visibility], &[RowType, Price, IsPublished], &[RowType, Price, Parent]],
    distinctive_columns: &[],
    columns: &[
        (Id, &["ID"]),
        (RowType, &["Type", "Typ", "Tipo"]),
        (Sku, &["SKU", "Artikelnummer", "UGS"]),
        (Barcode, &["GTIN, UPC, EAN, or ISBN", "GTIN, UPC, EAN oder ISBN"]),
        (Title, &["Name", "Nom", "Nombre"]),
        (IsPublished, &["Published", "Veröffentlicht", "Publié", "Publicado"]),
        (
            Visibility,
            &[
                "Visibility in catalog",
                "Visibility in catalogue",
                "Sichtbarkeit im Katalog",
                "Katalogsichtbarkeit",
                "Visibilité dans le catalogue",
                "Visibilidad en el catálogo",
            ],
        ),
        (
            Description,
            &[
                "Description",
                "Beschreibung",
                "Descripción",
                "Short description",
                "Kurzbeschreibung",
                "Description courte",
                "Descripción corta",
            ],
        ),
        (Availability, &["In stock?", "Vorrätig?", "Auf Lager?", "En stock ?", "¿En inventario?", "¿Existencias?"]),
        (Quantity, &["Stock", "Bestand", "Lager", "Inventario"]),
        (Price, &["Regular price", "Regulärer Preis", "Tarif régulier", "Precio normal"]),
        (SalePrice, &["Sale price", "Angebotspreis", "Tarif promo", "Precio rebajado"]),
        (
            SaleStart,
            &[
                "Date sale price starts",
                "Datum, an dem Angebotspreis beginnt",
                "Date de début de promo",
                "Día en que empieza el precio rebajado",
            ],
        ),
        (
            SaleEnd,
            &[
                "Date sale price ends",
                "Datum, an dem Angebotspreis endet",
                "Date de fin de promo",
                "Día en que termina el precio rebajado",
            ],
        ),
        (Categories, &["Categories", "Kategorien", "Catégories", "Categorías"]),
        (Tags, &["Tags", "Schlagwörter", "Étiquettes", "Etiquetas"]),
        (Image, &["Images", "Bilder", "Imágenes"]),
        (Parent, &["Parent", "Übergeordnetes Produkt", "Superior"]),
    ],
    attribute_columns: &[("brand", &["Brands", "Marken", "Marques", "Marcas"])],
    option_columns: &[
        ("Attribute {} name", "Attribute {} value(s)"),
        ("Attribut {} Name", "Attribut {} Wert(e)"),
        ("Nom de l'attribut {}", "Valeur(s) de l'attribut {}"),
        ("Nombre del atributo {}", "Valor(es) del atributo {}"),
    ],
    keeps_other_columns: false,
    variants: VariantLayout::ParentRows,
    variant_id_columns: &[],
    category_syntax: ListSyntax::Commas,
    are_tags_categories: false,
    has_image_lists: true,
    has_backslash_escapes: true,
    has_ungrouped_prices: true,
    id_note: "each product and each variation is an item, and events must name it by its ID, or by its SKU where the \
              ID is empty; --map item_id=SKU uses SKUs for all",
    ..FeedFormat::BASE
};

/// The order of the columns in a complete WooCommerce export, which is the same in every language. The empty names are
/// columns that are not used.
pub(super) const WOOCOMMERCE_ORDER: [&str; 34] = [
    "ID",
    "Type",
    "SKU",
    "GTIN, UPC, EAN, or ISBN",
    "Name",
    "Published",
    "",
    "Visibility in catalog",
    "Short description",
    "Description",
    "Date sale price starts",
    "Date sale price ends",
    "",
    "",
    "In stock?",
    "Stock",
    "Low stock amount",
    "",
    "",
    DIMENSION,
    DIMENSION,
    DIMENSION,
    DIMENSION,
    "",
    "",
    "Sale price",
    "Regular price",
    "Categories",
    "Tags",
    "",
    "Images",
    "",
    "",
    "Parent",
];
/// Stands for the weight, the length, the width or the height, whose names end in a unit such as `(cm)`.
pub(super) const DIMENSION: &str = "(unit)";
/// The columns of [`WOOCOMMERCE_ORDER`] that older versions lack, starting with the most recent addition.
pub(super) const WOOCOMMERCE_ADDITIONS: [&str; 2] = ["GTIN, UPC, EAN, or ISBN", "Low stock amount"];

/// The names are those of a table's columns and of an XML item's elements. See
/// <https://support.google.com/merchants/answer/7052112>.
pub(super) static MERCHANT: FeedFormat = FeedFormat {
    name: "merchant",
    title: "Google Merchant feed",
    signatures: &[&[Id, Availability, Price], &[Id, Image], &[Id, Group]],
    distinctive_columns: &[],
    columns: &[
        (Id, &["id"]),
        (Title, &["title"]),
        (Description, &["description", "summary", "content"]),
        (Categories, &["product_type", "category", "google_product_category"]),
        (Image, &["image_link"]),
        (Price, &["price"]),
        (SalePrice, &["sale_price"]),
        (SalePeriod, &["sale_price_effective_date"]),
        (Availability, &["availability"]),
        (Group, &["item_group_id"]),
        (ExpiresAt, &["expiration_date"]),
    ],
    attribute_columns: &[
        ("google_product_category", &["google_product_category"]),
        ("item_group_id", &["item_group_id"]),
    ],
    option_columns: &[],
    keeps_other_columns: true,
    variants: VariantLayout::GroupColumn,
    variant_id_columns: &[],
    category_syntax: ListSyntax::Paths,
    are_tags_categories: false,
    has_backslash_escapes: false,
    has_ungrouped_prices: false,
    id_note: "each offer is an item, and events must name it by its id; --map item_id=NAME chooses another, such as \
              gtin or mpn",
    ..FeedFormat::BASE
};

/// The fields that `--map` can take from another column.
pub(super) const MAPPABLE_FIELDS: [(&str, FeedField); 7] = [
    ("item_id", FeedField::ChosenId),
    ("title", Title),
    ("description", Description),
    ("categories", Categories),
    ("published", FeedField::PublishedAt),
    ("available_from", FeedField::AvailableFrom),
    ("expires_at", ExpiresAt),
];

/// The status of a product that is on sale. With any other, its item is not shown.
pub(super) const ACTIVE: &str = "active";

/// The status words of Shopify and WooCommerce.
const STATUS_WORDS: [(FeedField, StatusWords); 3] = [
    (Status, &[("active", ACTIVE), ("draft", "draft"), ("archived", "archived"), ("unlisted", "unlisted")]),
    (
        IsPublished,
        &[
            ("true", ACTIVE),
            ("yes", ACTIVE),
            ("1", ACTIVE),
            ("false", "unpublished"),
            ("no", "unpublished"),
            ("0", "private"),
            ("-1", "draft"),
            ("2", "pending"),
        ],
    ),
    (Visibility, &[("visible", ACTIVE), ("catalog", ACTIVE), ("search", "unlisted"), ("hidden", "hidden")]),
];

/// A row may end early, but not before the columns of these fields. It is then more likely broken, and reading it could
/// publish a draft or remove a price.
pub(super) const ESSENTIAL_FIELDS: [FeedField; 12] = [
    Id,
    FeedField::ChosenId,
    Title,
    Price,
    Availability,
    Quantity,
    Status,
    IsPublished,
    Visibility,
    Parent,
    FeedField::Store,
    FeedField::Market,
];

/// The entries of [`FeedField::Assignments`] that are private or internal.
pub(super) const UNUSED_ASSIGNMENTS: [&str; 4] =
    ["cost", "has_options", "required_options", "quantity_and_stock_status"];

/// What shops write in place of a category.
pub(super) const PLACEHOLDER_CATEGORIES: [&str; 5] =
    ["Uncategorized", "Uncategorised", "Unkategorisiert", "Non classé", "Sin categorizar"];

/// The name and the value of the option that Shopify gives a product without variants.
pub(super) const PLACEHOLDER_OPTION: (&str, &str) = ("Title", "Default Title");
