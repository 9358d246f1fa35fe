//! Finds the catalog's item for each product of a file of orders, by id, SKU or title.
//!
//! The matcher holds the products of the lines and sees the catalog once, so its memory does not grow with the catalog.
//! It sees only the products' own items if their ids find them all.
//! Nothing that an import of orders stores changes a match. The chunks of an upload, which see what earlier chunks have
//! stored, therefore get the same items as the command.

use super::source::OrderRow;
use crate::entities::parse_categories;
use crate::error::{IngestError, Result};
use crate::messages::{format_count, pluralize, shorten_quote};
use crate::row::{EntityUpdate, ImportSource, SourceRow, check_item};
use crate::warnings::ImportWarnings;
use docent_proto::v1;
use docent_types::item::Item;
use docent_types::limits::MAX_BATCH_SIZE;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::OnceLock;

/// The attribute of an item whose title came from an order, and its value.
const TITLE_SOURCE: &str = "title_source";
const FROM_ORDERS: &str = "orders";
/// The attributes by which a line's SKU finds an item, in any case.
const CODE_ATTRIBUTES: [&str; 6] = ["sku", "barcode", "gtin", "ean", "upc", "reference"];
/// The most endings such as ` - M` that are removed from a variant's title to find its product.
const MAX_VARIANT_SUFFIXES: usize = 3;
/// The number of products that the warnings name as missing from the catalog.
const MAX_NAMED_PRODUCTS: usize = 10;
/// The limit on the memory of a matcher, which is enough for about a million products.
const MAX_MATCHER_BYTES: usize = 1 << 30;
/// The approximate memory of an entry of a hash table, without its texts.
const ENTRY_BYTES: usize = 128;

/// How a line names its product. What it lacks is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct ProductReference {
    pub(super) id: String,
    pub(super) sku: String,
    pub(super) title: String,
}

impl ProductReference {
    /// Returns the id of the product's item if the catalog does not have it.
    pub(super) fn own_id(&self) -> &str {
        [&self.id, &self.sku].into_iter().find(|code| !code.is_empty()).unwrap_or(&self.title)
    }

    pub(super) fn text_bytes(&self) -> usize {
        self.id.len() + self.sku.len() + self.title.len()
    }
}

/// A text by which an item can be found.
#[derive(Debug, PartialEq, Eq, Hash)]
enum ProductLookupKey {
    Id(String),
    Sku(String),
    Title(String),
    /// A numeric id without its leading zeros, which spreadsheets and tills drop.
    Number(String),
}

impl ProductLookupKey {
    fn for_title(title: &str) -> ProductLookupKey {
        ProductLookupKey::Title(title.split_whitespace().collect::<Vec<_>>().join(" ").to_lowercase())
    }

    /// The key is empty for an id that is not a number.
    fn for_number(id: &str) -> ProductLookupKey {
        let is_number = id.bytes().all(|byte| byte.is_ascii_digit());
        ProductLookupKey::Number(if is_number { id.trim_start_matches('0').to_owned() } else { String::new() })
    }

    fn text(&self) -> &str {
        let (ProductLookupKey::Id(text)
        | ProductLookupKey::Sku(text)
        | ProductLookupKey::Title(text)
        | ProductLookupKey::Number(text)) = self;
        text
    }
}

/// Returns the keys by which a product is looked up, the most reliable first.
fn lookup_keys(product: &ProductReference) -> Vec<ProductLookupKey> {
    let mut keys = vec![
        ProductLookupKey::Id(product.id.clone()),
        ProductLookupKey::Sku(product.sku.clone()),
        ProductLookupKey::Id(product.sku.clone()),
        // A column with a name such as `product` may hold ids, SKUs or titles.
        ProductLookupKey::Id(product.own_id().to_owned()),
        ProductLookupKey::Sku(product.own_id().to_owned()),
        ProductLookupKey::for_title(&product.title),
    ];
    for (end, _) in product.title.rmatch_indices(" - ").take(MAX_VARIANT_SUFFIXES) {
        keys.push(ProductLookupKey::for_title(&product.title[..end]));
    }
    keys.push(ProductLookupKey::for_number(product.own_id()));
    keys.retain(|key| !key.text().is_empty());
    keys
}

/// The catalog's items that have one key.
#[derive(Debug)]
enum KeyOwners {
    None,
    One(String),
    Several,
}

/// The result of looking a product up.
enum ProductMatch<'a> {
    Found { item_id: &'a str, key: &'a ProductLookupKey },
    Ambiguous,
    Missing,
}

/// The first line that names a product.
#[derive(Debug)]
struct FirstLine {
    line: u64,
    categories: String,
    /// Set once a line that is stored has asked for it.
    resolution: OnceLock<Resolution>,
}

/// The catalog's item of a product, and what the summary says about each of its lines.
#[derive(Debug)]
struct Resolution {
    item_id: Option<String>,
    warning: Option<&'static str>,
}

/// Matches order lines with the catalog. Add all rows first, then all items, and assemble the orders, and then
/// ask for titles.
#[derive(Debug, Default)]
pub struct CatalogMatcher {
    products: HashMap<ProductReference, FirstLine>,
    owners_by_key: HashMap<ProductLookupKey, KeyOwners>,
    /// The items that lines may refer to and that must not be given a title.
    protected_ids: HashSet<String>,
    /// The items whose SKU is not their id, so that a line with that text may mean another item.
    ids_with_other_code: HashSet<String>,
    /// Whether any item was described by something other than orders. If not, finding nothing is no news.
    has_catalog: bool,
    bytes: usize,
}

impl CatalogMatcher {
    /// Notes the product of a row.
    ///
    /// # Errors
    /// The rows have too many different products.
    pub fn add_row(&mut self, row: &OrderRow) -> Result<()> {
        let OrderRow { product, categories, line, .. } = row;
        if product.own_id().is_empty() || self.products.contains_key(product) {
            return Ok(());
        }
        for key in lookup_keys(product) {
            self.bytes += ENTRY_BYTES + key.text().len();
            self.owners_by_key.insert(key, KeyOwners::None);
        }
        self.bytes += 2 * ENTRY_BYTES + product.text_bytes() + categories.len();
        self.products.insert(
            product.clone(),
            FirstLine { line: *line, categories: categories.clone(), resolution: OnceLock::new() },
        );
        if self.bytes > MAX_MATCHER_BYTES {
            let count = format_count(self.products.len() as u64);
            return Err(IngestError::unreadable(format!("the orders have more than {count} different products"))
                .with_hint("check the columns of item_id, sku and title, or split the file"));
        }
        Ok(())
    }

    /// Returns the approximate memory that the products take.
    pub fn size_bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the ids of the items to add first, or none if reading the whole catalog is cheaper.
    pub fn own_ids(&self) -> Vec<String> {
        let ids: BTreeSet<&str> = self.products.keys().map(ProductReference::own_id).collect();
        if ids.len() > MAX_BATCH_SIZE { Vec::new() } else { ids.into_iter().map(str::to_owned).collect() }
    }

    /// Returns false if the items so far have settled all products.
    pub fn needs_whole_catalog(&self) -> bool {
        self.products.keys().any(|product| {
            let owners = self.owners_by_key.get(&ProductLookupKey::Id(product.own_id().to_owned()));
            let may_be_other_item = product.id.is_empty() && self.ids_with_other_code.contains(product.own_id());
            may_be_other_item || !matches!(owners, Some(KeyOwners::One(_)))
        })
    }

    /// Compares one item of the catalog with the products.
    pub fn add_item(&mut self, item: &Item) {
        let item_id = item.item_id.as_str();
        let is_described = is_described_by_catalog(item);
        self.has_catalog |= is_described;

        let mut keys = vec![ProductLookupKey::Id(item_id.to_owned()), ProductLookupKey::for_number(item_id)];
        for (name, value) in &item.attributes {
            if CODE_ATTRIBUTES.iter().any(|code| name.eq_ignore_ascii_case(code)) {
                keys.push(ProductLookupKey::Sku(value.clone()));
            }
            if name.eq_ignore_ascii_case("sku") && value != item_id && self.owners_by_key.contains_key(&keys[0]) {
                self.ids_with_other_code.insert(item_id.to_owned());
            }
        }
        if !is_titled_by_orders(item) {
            keys.extend(item.title.as_deref().map(ProductLookupKey::for_title));
        }
        // A title would bring back an item that has left the catalog.
        let is_protected = item.title.is_some() || item.expires_ms.is_some();
        for key in keys {
            let Some(owners) = self.owners_by_key.get_mut(&key) else { continue };
            match owners {
                KeyOwners::None if is_described => *owners = KeyOwners::One(item_id.to_owned()),
                KeyOwners::One(owner) if owner != item_id => *owners = KeyOwners::Several,
                _ => {}
            }
            if is_protected && !matches!(owners, KeyOwners::Several) {
                self.protected_ids.insert(item_id.to_owned());
            }
        }
    }

    fn find(&self, product: &ProductReference) -> ProductMatch<'_> {
        let mut result = ProductMatch::Missing;
        if !self.has_catalog {
            return result;
        }
        for key in lookup_keys(product) {
            match self.owners_by_key.get_key_value(&key) {
                Some((key, KeyOwners::One(item_id))) => return ProductMatch::Found { item_id, key },
                // A shorter title would be that of another product.
                Some((ProductLookupKey::Title(_), KeyOwners::Several)) => return ProductMatch::Ambiguous,
                Some((_, KeyOwners::Several)) => result = ProductMatch::Ambiguous,
                _ => {}
            }
        }
        result
    }

    /// Says how many of the products are in the catalog, and whether most will lack a title or a category.
    pub fn plan_notes(&self) -> Vec<String> {
        let mut all_ids = HashSet::new();
        let mut found_ids = HashSet::new();
        let mut titled_ids = HashSet::new();
        let mut categorized_ids = HashSet::new();
        for (product, first) in &self.products {
            let id = product.own_id();
            let is_found = matches!(self.find(product), ProductMatch::Found { .. });
            all_ids.insert(id);
            if is_found {
                found_ids.insert(id);
            }
            if is_found || is_title(&product.title) || self.protected_ids.contains(id) {
                titled_ids.insert(id);
            }
            if is_found || !first.categories.is_empty() {
                categorized_ids.insert(id);
            }
        }
        let products = pluralize(all_ids.len() as u64, "product");
        let mut notes = vec![format!("the catalog has {} of {products}", format_count(found_ids.len() as u64))];
        let advice = if self.has_catalog {
            "check the columns of item_id, sku and title"
        } else {
            "if you have a catalog, import it first"
        };
        for (field, ids) in [("title", titled_ids), ("category", categorized_ids)] {
            if 2 * ids.len() < all_ids.len() {
                notes.push(format!("most products will have no {field}; {advice}"));
            }
        }
        notes
    }

    /// Returns an update for each item without a title, from the first line that has one.
    pub fn title_updates(&self, warnings: &ImportWarnings) -> Vec<SourceRow<EntityUpdate<v1::Item>>> {
        let mut products: Vec<_> = self.products.iter().filter(|(product, _)| is_title(&product.title)).collect();
        products.retain(|(_, first)| first.resolution.get().is_some());
        products.sort_unstable_by_key(|(_, first)| first.line);
        let mut titled_ids = HashSet::new();
        let mut updates = Vec::new();
        for (product, first) in products {
            let (item_id, categories) = match self.find(product) {
                ProductMatch::Found { item_id, .. } => (item_id, ""),
                ProductMatch::Ambiguous | ProductMatch::Missing => (product.own_id(), first.categories.as_str()),
            };
            if self.protected_ids.contains(item_id) || !titled_ids.insert(item_id) {
                continue;
            }
            let mut item = v1::Item {
                item_id: item_id.to_owned(),
                title: product.title.clone(),
                categories: parse_categories(categories).unwrap_or_default(),
                attributes: [(TITLE_SOURCE.to_owned(), FROM_ORDERS.to_owned())].into(),
                ..v1::Item::default()
            };
            if check_item(&item).is_err() {
                warnings.record("the categories are too long or too many, so the item gets only its title");
                item.categories.clear();
            }
            updates.push(SourceRow { line: first.line, record: Ok(EntityUpdate::new(item)) });
        }
        updates
    }

    /// Returns the catalog's item for the product of a line, and counts the line in a warning unless its id found it.
    pub(super) fn resolve(&self, product: &ProductReference, warnings: &ImportWarnings) -> Option<&str> {
        let resolution = self.products.get(product)?.resolution.get_or_init(|| self.look_up(product));
        match resolution {
            Resolution { warning: None, .. } => {}
            Resolution { warning: Some(warning), item_id: Some(_) } => warnings.record(warning),
            Resolution { warning: Some(problem), item_id: None } => {
                warnings.record_for_product(problem, &shorten_quote(product.own_id()), MAX_NAMED_PRODUCTS);
            }
        }
        resolution.item_id.as_deref()
    }

    fn look_up(&self, product: &ProductReference) -> Resolution {
        let found = self.find(product);
        let warning = match found {
            ProductMatch::Found { key, .. } => match key {
                ProductLookupKey::Id(_) => None,
                ProductLookupKey::Sku(_) => Some("the catalog's item was found by its SKU"),
                ProductLookupKey::Number(_) => Some("the catalog's item has that id with other leading zeros"),
                ProductLookupKey::Title(_) => Some("the catalog's item was found by its title"),
            },
            ProductMatch::Missing if !self.has_catalog => None,
            ProductMatch::Missing => Some("matches nothing in the catalog, and becomes an item of its own"),
            ProductMatch::Ambiguous => Some("matches several items of the catalog, and becomes an item of its own"),
        };
        let item_id = if let ProductMatch::Found { item_id, .. } = found { Some(item_id.to_owned()) } else { None };
        Resolution { item_id, warning }
    }
}

/// Returns false for a text such as `?` or a number.
fn is_title(text: &str) -> bool {
    text.contains(char::is_alphabetic)
}

/// The [`CatalogMatcher::title_updates`] of a file, as a source.
pub struct TitleSource {
    name: String,
    total: usize,
    rows: std::vec::IntoIter<SourceRow<EntityUpdate<v1::Item>>>,
    warnings: ImportWarnings,
}

impl TitleSource {
    /// Creates the source for the file called `name`.
    pub fn new(name: &str, matcher: &CatalogMatcher) -> TitleSource {
        let warnings = ImportWarnings::default();
        let rows = matcher.title_updates(&warnings);
        TitleSource { name: name.to_owned(), total: rows.len(), rows: rows.into_iter(), warnings }
    }
}

impl ImportSource for TitleSource {
    type Record = EntityUpdate<v1::Item>;

    fn name(&self) -> &str {
        &self.name
    }

    fn total_size(&self) -> u64 {
        self.total as u64
    }

    fn position(&self) -> u64 {
        (self.total - self.rows.len()) as u64
    }

    fn plan_notes(&self) -> Vec<String> {
        vec![format!("{}: the lines give a title to {} without one", self.name, pluralize(self.total_size(), "item"))]
    }

    fn warnings(&self) -> ImportWarnings {
        self.warnings.clone()
    }

    fn next_row(&mut self) -> Result<Option<SourceRow<Self::Record>>> {
        Ok(self.rows.next())
    }
}

/// Empties the long texts of an item, such as its vectors. No line of an order can name an item by one of them.
pub fn reduce_for_matching(item: &mut Item) {
    let long_values = item.attributes.values_mut().filter(|value| value.len() > docent_types::limits::MAX_TEXT_BYTES);
    long_values.chain(&mut item.description).for_each(|text| *text = String::new());
}

fn is_titled_by_orders(item: &Item) -> bool {
    item.attributes.get(TITLE_SOURCE).is_some_and(|source| source == FROM_ORDERS)
}

/// Returns true if an item has more content than the title and the categories that an order's line gives it.
pub fn is_described_by_catalog(item: &Item) -> bool {
    if is_titled_by_orders(item) {
        return item.attributes.len() > 1 || item.description.is_some();
    }
    item.has_content()
}
