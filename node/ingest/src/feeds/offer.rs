//! Reads the content of a feed's row.

use super::formats::{ACTIVE, FeedField, ListSyntax, MAPPABLE_FIELDS};
use super::header::{self, FeedColumns};
use super::{FeedContext, magento};
use crate::catalog::attribute_name;
use crate::cells::parse_flag;
use crate::entities::{EntityValues, Origin};
use crate::messages::shorten_quote;
use crate::names::SHARED_ATTRIBUTES;
use crate::row::RejectReason;
use docent_types::schema::attribute::TAG_SEPARATOR;
use itertools::Itertools;
use serde_json::Value;

/// The attribute that ties variants together, unless the schema names another.
const DEFAULT_PRODUCT_ATTRIBUTE: &str = "product";
const STATUS: &str = "status";
/// A cell is split into at most this many values.
pub(super) const MAX_LIST_VALUES: usize = 2_048;

/// What a feed says about one item.
pub(super) type Offer = EntityValues;

fn is_empty(field: &Value) -> bool {
    field == "" || field.as_array().is_some_and(Vec::is_empty)
}

impl Offer {
    /// Fills what a variation leaves empty with the values of its parent. A parent that is not on sale overrides the
    /// variation's own status.
    pub(super) fn inherit_from(&mut self, parent: &Offer) {
        for (field, value) in &parent.fields {
            if self.fields.get(field).is_none_or(is_empty) {
                self.fields.insert(field.clone(), value.clone());
            }
        }
        for (name, value) in &parent.attributes {
            if self.attributes.get(name).is_none_or(Option::is_none) || (name == STATUS && !parent.is_active()) {
                self.attributes.insert(name.clone(), value.clone());
            }
        }
    }

    fn is_active(&self) -> bool {
        self.attributes.get(STATUS).is_some_and(|status| status.as_deref() == Some(ACTIVE))
    }

    /// Keeps the stored values where this offer has empty ones, which it may have inherited in an earlier import.
    pub(super) fn keep_stored_content(&mut self) {
        self.fields.retain(|_, value| !is_empty(value));
        self.attributes.retain(|_, value| value.is_some());
    }

    /// Keeps this offer from putting a product on sale that an earlier import has hidden.
    pub(super) fn keep_hidden(&mut self) {
        if self.is_active() {
            self.attributes.remove(STATUS);
        }
    }

    /// Sets an attribute, or marks it for removal if `value` is empty.
    pub(super) fn set(&mut self, name: &str, value: &str) {
        self.attributes.insert(name.to_owned(), (!value.is_empty()).then(|| value.to_owned()));
    }

    /// Returns the approximate memory of the offer.
    pub(super) fn size_bytes(&self) -> usize {
        let texts = self.attributes.keys().chain(self.attributes.values().flatten()).map(String::len);
        let lengths = texts.chain(self.fields.values().map(|value| value.to_string().len()));
        size_of::<Offer>() + lengths.map(|length| 2 * size_of::<String>() + length).sum::<usize>()
    }
}

/// Reads the rows of one file. The methods for prices and stock are in [`super::terms`].
#[derive(Clone, Copy)]
pub(super) struct RowReader<'a> {
    pub(super) context: &'a FeedContext,
    pub(super) columns: &'a FeedColumns,
}

impl RowReader<'_> {
    pub(super) fn warn(self, warning: impl AsRef<str>) {
        self.context.warnings.record(warning);
    }

    /// Reads what describes the product as a whole: everything except its codes, options, price and stock.
    pub(super) fn read_content(self, cells: &[String]) -> Result<Offer, RejectReason> {
        let format = self.context.format;
        let origin = if format.keeps_other_columns { Origin::Feed } else { Origin::ShopExport };
        let mut offer = Offer { origin, ..Offer::default() };
        for (name, field) in MAPPABLE_FIELDS {
            let Some(text) = self.columns.cell(cells, field) else { continue };
            let text = if field == FeedField::Description && format.has_backslash_escapes {
                text.split("\\\\n").map(|part| part.replace("\\n", "\n")).collect::<Vec<_>>().join("\\n")
            } else {
                text.to_owned()
            };
            offer.fields.insert(name.to_owned(), text.into());
        }
        if let Some(cell) = self.columns.cell(cells, FeedField::Assignments) {
            let mut assignments = magento::split_assignments(cell);
            assignments.retain(|(name, _)| !format.unused_assignments.contains(name));
            self.set_named_values(&mut offer, assignments);
        }
        if let Some(cell) = self.columns.cell(cells, FeedField::Features) {
            self.set_named_values(&mut offer, split_features(cell));
        }
        for (name, index) in &self.columns.attributes {
            offer.set(name, header::cell_text(&cells[*index]));
        }
        if let Some(images) = self.columns.cell(cells, FeedField::Image) {
            self.set_image(&mut offer, images);
        }
        let tags = self.columns.cell(cells, FeedField::Tags).map(|text| split_list(text, ListSyntax::Commas));
        if let Some(tags) = &tags {
            offer.set("tags", &join_tags(tags));
        }
        let category_cell = self.columns.cell(cells, FeedField::Categories);
        let has_bars = !self.columns.has_own_categories && category_cell.is_some_and(|text| text.contains('|'));
        let syntax = if has_bars { ListSyntax::Paths } else { format.category_syntax };
        let mut categories = category_cell.map(|text| split_list(text, syntax));
        if categories.is_none() {
            categories = self.columns.cell(cells, FeedField::MainCategory).map(|name| vec![name.to_owned()]);
        }
        if format.are_tags_categories
            && let Some(tags) = tags
        {
            categories.get_or_insert_default().extend(tags);
        }
        offer.fields.extend(categories.map(|categories| ("categories".to_owned(), categories.into())));
        for field in format.status_words.keys() {
            let Some(status) = self.read_status(cells, *field)? else { continue };
            offer.set(STATUS, status);
            if status != ACTIVE {
                break;
            }
        }
        Ok(offer)
    }

    /// Returns [`ACTIVE`] or the reason why the product is not on sale, or `None` if the file lacks the field.
    pub(super) fn read_status(self, cells: &[String], field: FeedField) -> Result<Option<&'static str>, RejectReason> {
        let words = self.context.format.status_words.get(&field);
        let Some((text, words)) = self.columns.cell(cells, field).zip(words) else { return Ok(None) };
        let digit = parse_flag(text).map(|flag| if flag { "1" } else { "0" });
        match words.iter().find(|(word, _)| word.eq_ignore_ascii_case(digit.unwrap_or(text))) {
            Some((_, status)) => Ok(Some(status)),
            None if text.is_empty() => Ok(Some(ACTIVE)),
            None => {
                let known: Vec<&str> = words.keys().map(String::as_str).collect();
                let message = format!("{:?} is none of {}", shorten_quote(text), known.join(", "));
                Err(RejectReason::for_field(self.columns.name(field), message))
            }
        }
    }

    /// Sets the attribute that the console shows to the first image in a cell.
    pub(super) fn set_image(self, offer: &mut Offer, cell: &str) {
        let is_list = self.context.format.has_image_lists;
        let first = if is_list { split_list(cell, ListSyntax::Commas).into_iter().next() } else { None };
        let url = first.as_deref().unwrap_or(cell);
        let scheme = if url.starts_with("//") { "https:" } else { "" };
        offer.set("image", &format!("{scheme}{url}"));
    }

    /// Sets the SKU and the barcode from a variant's row, or removes them from a product with several variants.
    pub(super) fn set_codes(self, offer: &mut Offer, variant: Option<&[String]>) {
        for (name, field) in [("sku", FeedField::Sku), ("barcode", FeedField::Barcode)] {
            if self.columns.has(field) {
                let code = variant.and_then(|cells| self.columns.cell(cells, field));
                offer.set(name, code.unwrap_or_default());
            }
        }
    }

    /// Sets an attribute for each option that the row `named` has, to its values in the rows of `variants`.
    pub(super) fn set_options(self, offer: &mut Offer, named: &[String], variants: &[&[String]]) {
        let syntax = if self.context.format.has_backslash_escapes { ListSyntax::Commas } else { ListSyntax::Single };
        for option in &self.columns.options {
            let label = header::cell_text(&named[option.name]);
            let values = variants.iter().flat_map(|cells| split_list(header::cell_text(&cells[option.value]), syntax));
            // Shopify gives this option to a product without variants.
            self.set_option(offer, label, values.filter(|value| label != "Title" || value != "Default Title"));
        }
    }

    /// Sets an attribute for each name among the `(name, value)` pairs, to all of its values.
    pub(super) fn set_named_values(self, offer: &mut Offer, pairs: Vec<(String, String)>) {
        for (name, values) in pairs.into_iter().into_group_map().into_iter().sorted() {
            self.set_option(offer, &name, values.iter().map(|value| docent_markup::to_text(value.trim()).into_owned()));
        }
    }

    fn set_option(self, offer: &mut Offer, label: &str, values: impl Iterator<Item = String>) {
        let name = attribute_name(label);
        let tags = join_tags(values.filter(|value| !value.is_empty()).unique().take(MAX_LIST_VALUES));
        if name == self.product_attribute() || SHARED_ATTRIBUTES.split(' ').any(|shared| shared == name) {
            offer.set(&format!("option_{name}"), &tags);
        } else if !name.is_empty() {
            offer.set(&name, &tags);
        }
    }

    /// Ties an offer to the other variants of `product`, or unties it if that is empty.
    pub(super) fn set_product(self, offer: &mut Offer, product: &str) {
        if !product.is_empty() && self.context.options.product_attribute.is_none() {
            self.warn(format!(
                "the item is one of a product's variants, which lists show side by side until the schema has the line \
                 product_attribute = \"{DEFAULT_PRODUCT_ATTRIBUTE}\"; see `docent schema --help`"
            ));
        }
        offer.set(self.product_attribute(), product);
    }

    fn product_attribute(&self) -> &str {
        self.context.options.product_attribute.as_deref().unwrap_or(DEFAULT_PRODUCT_ATTRIBUTE)
    }
}

/// Splits a cell into its values, without empty ones. WordPress stores `&` in names as `&amp;`.
fn split_list(cell: &str, syntax: ListSyntax) -> Vec<String> {
    let values = match syntax {
        ListSyntax::Single => vec![cell.to_owned()],
        ListSyntax::Commas => split_at_unescaped_commas(cell),
        ListSyntax::RootedPaths => magento::split_category_paths(cell),
        ListSyntax::Paths => cell.split(TAG_SEPARATOR).flat_map(split_paths).take(MAX_LIST_VALUES).collect(),
    };
    let values = values.iter().map(|value| value.trim()).filter(|value| !value.is_empty());
    values.map(|value| html_escape::decode_html_entities(value).into_owned()).collect()
}

fn split_at_unescaped_commas(cell: &str) -> Vec<String> {
    let mut values = Vec::new();
    let mut value = String::new();
    for part in cell.split(',').take(MAX_LIST_VALUES) {
        match part.strip_suffix('\\') {
            Some(before_comma) => value.extend([before_comma, ","]),
            None => values.push(std::mem::take(&mut value) + part),
        }
    }
    values.push(value);
    values
}

/// Splits `A > B, C > D` into two paths, but not `Food, Beverages > Tea` or `Kitchen > Pots, pans`.
fn split_paths(text: &str) -> Vec<String> {
    if text.split(',').all(|part| part.contains(" > ")) {
        text.split(',').take(MAX_LIST_VALUES).map(str::to_owned).collect()
    } else {
        vec![text.to_owned()]
    }
}

/// Splits `Colour:Red:1,Ratio:16:9:2:0` into names and values. Up to two numbers after a value are its position and a
/// flag.
fn split_features(cell: &str) -> Vec<(String, String)> {
    let mut features = Vec::new();
    for feature in split_list(cell, ListSyntax::Commas) {
        let Some((name, mut value)) = feature.split_once(':') else { continue };
        for _ in 0..2 {
            if let Some((start, number)) = value.rsplit_once(':')
                && number.bytes().all(|byte| byte.is_ascii_digit())
            {
                value = start;
            }
        }
        features.push((name.to_owned(), value.to_owned()));
    }
    features
}

fn join_tags(tags: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    tags.into_iter().map(|tag| tag.as_ref().replace(TAG_SEPARATOR, "/")).join(&TAG_SEPARATOR.to_string())
}
