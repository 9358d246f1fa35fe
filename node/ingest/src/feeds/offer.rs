//! Reads the content of a feed's row, and fits it into the limits of an item.
//!
//! A shop cannot change its export, so a description or a category that is too long is shortened with a warning instead
//! of rejecting the product.

use super::formats::{ACTIVE, FeedField, ListSyntax, PLACEHOLDER_CATEGORIES, PLACEHOLDER_OPTION, UNUSED_ASSIGNMENTS};
use super::header::{self, FeedColumns};
use super::{FeedContext, html, magento};
use crate::item_fields::split_long_path;
use crate::messages::shorten_quote;
use crate::row::{EntityUpdate, RejectReason};
use docent_proto::v1::Item;
use docent_types::limits::{MAX_ATTRIBUTES, MAX_CATEGORIES, MAX_CATEGORY_BYTES, MAX_DESCRIPTION_BYTES, MAX_TEXT_BYTES};
use docent_types::schema::attribute::TAG_SEPARATOR;
use std::collections::BTreeMap;

/// The expiry of a product that is not on sale: the start of 2000. A take-down would hide it too, but no import lifts
/// one. The time is fixed, so that importing the same file again changes nothing.
pub(super) const NOT_ON_SALE_EXPIRY_MS: i64 = 946_684_800_000;

/// The attribute that ties variants together, unless the schema names another.
const DEFAULT_PRODUCT_ATTRIBUTE: &str = "product";
/// The attributes that all formats share. They are the last to be dropped, and options must not overwrite them.
const SHARED_ATTRIBUTES: [&str; 11] = [
    "price",
    "regular_price",
    "price_currency",
    "availability",
    "in_stock",
    "stock",
    "status",
    "image",
    "tags",
    "sku",
    "barcode",
];
/// What separates the levels of a category.
const PATH_SEPARATOR: &str = " > ";
/// A cell is split into at most this many values, which is more than a category list or an attribute can hold.
pub(super) const MAX_LIST_VALUES: usize = 1_024;

/// What a feed says about one item. `None` leaves the stored value as it is, and an empty value removes it.
#[derive(Clone, Debug, Default)]
pub(super) struct Offer {
    title: Option<String>,
    description: Option<String>,
    categories: Option<Vec<String>>,
    status: Option<&'static str>,
    /// The times that the file has columns for, by the name of their field.
    times_ms: BTreeMap<&'static str, Option<i64>>,
    attributes: BTreeMap<String, String>,
}

impl Offer {
    /// Fills what a variation leaves empty with the values of its parent. A parent that is not on sale overrides the
    /// variation's own status.
    pub(super) fn inherit_from(&mut self, parent: &Offer) {
        if self.title.as_ref().is_none_or(String::is_empty) {
            self.title.clone_from(&parent.title);
        }
        if self.description.as_ref().is_none_or(String::is_empty) {
            self.description.clone_from(&parent.description);
        }
        if self.categories.as_ref().is_none_or(Vec::is_empty) {
            self.categories.clone_from(&parent.categories);
        }
        if parent.status != Some(ACTIVE) {
            self.status = parent.status;
        }
        for (name, value) in &parent.attributes {
            if self.attributes.get(name).is_none_or(String::is_empty) {
                self.attributes.insert(name.clone(), value.clone());
            }
        }
    }

    /// Keeps the stored values where this offer has empty ones, which it may have inherited in an earlier import.
    pub(super) fn keep_stored_content(&mut self) {
        self.title.take_if(|title| title.is_empty());
        self.description.take_if(|description| description.is_empty());
        self.categories.take_if(|categories| categories.is_empty());
        self.attributes.retain(|_, value| !value.is_empty());
    }

    /// Keeps this offer from putting a product on sale that an earlier import has hidden.
    pub(super) fn keep_hidden(&mut self) {
        self.status.take_if(|status| *status == ACTIVE);
    }

    /// Returns the approximate memory of the offer.
    pub(super) fn size_bytes(&self) -> usize {
        let texts = self.title.iter().chain(&self.description).chain(self.categories.iter().flatten());
        let texts = texts.chain(self.attributes.keys()).chain(self.attributes.values());
        size_of::<Offer>() + texts.map(|text| 2 * size_of::<String>() + text.len()).sum::<usize>()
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
        let title = self.columns.cell(cells, FeedField::Title).map(html_escape::decode_html_entities);
        let mut offer = Offer {
            title: title.map(|title| self.shorten("title", &title, MAX_TEXT_BYTES)),
            description: self.columns.cell(cells, FeedField::Description).map(|text| self.read_description(text)),
            status: self.read_status(cells)?,
            times_ms: self.read_times(cells)?,
            ..Offer::default()
        };
        if let Some(cell) = self.columns.cell(cells, FeedField::Assignments) {
            let mut assignments = magento::split_assignments(cell);
            assignments.retain(|(name, _)| !UNUSED_ASSIGNMENTS.contains(&name.as_str()));
            self.set_named_values(&mut offer, assignments);
        }
        if let Some(cell) = self.columns.cell(cells, FeedField::Features) {
            self.set_named_values(&mut offer, split_features(cell));
        }
        for (name, index) in &self.columns.attributes {
            self.set_attribute(&mut offer, name, header::cell_text(&cells[*index]));
        }
        if let Some(images) = self.columns.cell(cells, FeedField::Image) {
            self.set_image(&mut offer, images);
        }
        let tags = self.columns.cell(cells, FeedField::Tags).map(|text| split_list(text, ListSyntax::Commas));
        if let Some(tags) = &tags {
            self.set_attribute(&mut offer, "tags", &join_tags(tags));
        }
        let category_cell = self.columns.cell(cells, FeedField::Categories);
        let has_bars = !self.columns.has_own_categories && category_cell.is_some_and(|text| text.contains('|'));
        let syntax = if has_bars { ListSyntax::Paths } else { self.context.format.category_syntax };
        let mut categories = category_cell.map(|text| split_list(text, syntax));
        if categories.is_none() {
            categories = self.columns.cell(cells, FeedField::MainCategory).map(|name| vec![name.to_owned()]);
        }
        if self.context.format.are_tags_categories
            && let Some(tags) = tags
        {
            categories.get_or_insert_default().extend(tags);
        }
        offer.categories = categories.map(|categories| self.fit_categories(categories));
        Ok(offer)
    }

    fn read_description(self, cell: &str) -> String {
        let text = if self.context.format.has_backslash_escapes {
            let parts: Vec<String> = cell.split("\\\\n").map(|part| part.replace("\\n", "\n")).collect();
            html::to_text(&parts.join("\\n"))
        } else {
            html::to_text(cell)
        };
        self.shorten("description", &text, MAX_DESCRIPTION_BYTES)
    }

    fn shorten(self, field: &str, text: &str, max_bytes: usize) -> String {
        if text.len() > max_bytes {
            self.warn(format!("the {field} is cut to {max_bytes} bytes"));
        }
        text[..text.floor_char_boundary(max_bytes)].to_owned()
    }

    /// Returns [`ACTIVE`] or the reason why the product is not on sale, or `None` if the file has no column for either.
    fn read_status(self, cells: &[String]) -> Result<Option<&'static str>, RejectReason> {
        let mut status = None;
        for (field, words) in self.context.format.status_words.iter().copied() {
            let Some(text) = self.columns.cell(cells, field) else { continue };
            let meaning = match words.iter().find(|(word, _)| word.eq_ignore_ascii_case(text)) {
                Some((_, meaning)) => *meaning,
                None if text.is_empty() => ACTIVE,
                None => {
                    let known: Vec<&str> = words.iter().map(|(word, _)| *word).collect();
                    let message = format!("{:?} is none of {}", shorten_quote(text), known.join(", "));
                    return Err(RejectReason::for_field(self.columns.name(field), message));
                }
            };
            if status.is_none_or(|status| status == ACTIVE) {
                status = Some(meaning);
            }
        }
        Ok(status)
    }

    /// Returns false if the row's product is switched off, and not merely kept out of the shop's listings.
    pub(super) fn is_published(self, cells: &[String]) -> bool {
        let Some(text) = self.columns.filled_cell(cells, FeedField::IsPublished) else { return true };
        let columns = self.context.format.status_words.iter().filter(|(field, _)| *field == FeedField::IsPublished);
        columns.flat_map(|(_, words)| *words).any(|(word, status)| *status == ACTIVE && word.eq_ignore_ascii_case(text))
    }

    fn read_times(self, cells: &[String]) -> Result<BTreeMap<&'static str, Option<i64>>, RejectReason> {
        let fields = [
            ("published", FeedField::PublishedAt),
            ("available_from", FeedField::AvailableFrom),
            ("expires_at", FeedField::ExpiresAt),
        ];
        let parser = &self.context.options.entity.timestamp_parser;
        let mut times_ms = BTreeMap::new();
        for (name, field) in fields.into_iter().filter(|(_, field)| self.columns.has(*field)) {
            times_ms.insert(name, parser.parse_cell(self.columns.name(field), self.columns.filled_cell(cells, field))?);
        }
        Ok(times_ms)
    }

    /// Drops placeholders and repetitions, and makes the categories fit an item.
    fn fit_categories(self, paths: Vec<String>) -> Vec<String> {
        let mut categories = Vec::new();
        for path in paths.into_iter().filter(|path| !PLACEHOLDER_CATEGORIES.contains(&path.as_str())) {
            let fitting = if path.len() <= MAX_CATEGORY_BYTES {
                vec![path]
            } else {
                split_long_path(&path, &self.context.warnings)
            };
            for category in fitting {
                if category.is_empty() || categories.contains(&category) {
                    continue;
                }
                if categories.len() == MAX_CATEGORIES {
                    self.warn(format!("only the first {MAX_CATEGORIES} categories are kept"));
                    return categories;
                }
                categories.push(category);
            }
        }
        categories
    }

    /// Sets an attribute, or marks it for removal if `value` is empty.
    pub(super) fn set_attribute(self, offer: &mut Offer, name: &str, value: &str) {
        let mut value = value;
        if value.len() > MAX_TEXT_BYTES {
            // Part of a list is of use, but part of an address or a code is not.
            let start = &value[..value.floor_char_boundary(MAX_TEXT_BYTES)];
            value = start.rsplit_once(TAG_SEPARATOR).map_or("", |(whole_values, _)| whole_values);
            let result = if value.is_empty() { "is not used" } else { "loses its last values" };
            self.warn(format!("{name} has more than {MAX_TEXT_BYTES} bytes, and {result}"));
        }
        if !name.is_empty() {
            offer.attributes.insert(name.to_owned(), value.to_owned());
        }
    }

    /// Sets the attribute that the console shows to the first image in a cell.
    pub(super) fn set_image(self, offer: &mut Offer, cell: &str) {
        let is_list = self.context.format.has_image_lists;
        let first = if is_list { split_list(cell, ListSyntax::Commas).into_iter().next() } else { None };
        let url = first.as_deref().unwrap_or(cell);
        let scheme = if url.starts_with("//") { "https:" } else { "" };
        self.set_attribute(offer, "image", &format!("{scheme}{url}"));
    }

    /// Sets the SKU and the barcode from a variant's row, or removes them from a product with several variants.
    pub(super) fn set_codes(self, offer: &mut Offer, variant: Option<&[String]>) {
        for (name, field) in [("sku", FeedField::Sku), ("barcode", FeedField::Barcode)] {
            if self.columns.has(field) {
                let code = variant.and_then(|cells| self.columns.cell(cells, field));
                self.set_attribute(offer, name, code.unwrap_or_default());
            }
        }
    }

    /// Sets an attribute for each option that the row `named` has, to its values in the rows of `variants`.
    pub(super) fn set_options(self, offer: &mut Offer, named: &[String], variants: &[&[String]]) {
        let syntax = if self.context.format.has_backslash_escapes { ListSyntax::Commas } else { ListSyntax::Single };
        for option in &self.columns.options {
            let label = header::cell_text(&named[option.name]);
            let mut values: Vec<String> = Vec::new();
            for value in variants.iter().flat_map(|cells| split_list(header::cell_text(&cells[option.value]), syntax)) {
                let is_placeholder = (label, value.as_str()) == PLACEHOLDER_OPTION;
                if !is_placeholder && values.len() < MAX_LIST_VALUES && !values.contains(&value) {
                    values.push(value);
                }
            }
            self.set_option(offer, label, &values);
        }
    }

    /// Sets an attribute for each name among the `(name, value)` pairs, to all of its values.
    pub(super) fn set_named_values(self, offer: &mut Offer, pairs: Vec<(String, String)>) {
        let mut values_by_name: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (name, value) in pairs {
            let value = html_escape::decode_html_entities(value.trim()).into_owned();
            let values = values_by_name.entry(name).or_default();
            if !value.is_empty() && values.len() < MAX_LIST_VALUES && !values.contains(&value) {
                values.push(value);
            }
        }
        for (name, values) in values_by_name {
            self.set_option(offer, &name, &values);
        }
    }

    fn set_option(self, offer: &mut Offer, label: &str, values: &[String]) {
        let name = header::attribute_name(label);
        let name = if self.is_shared_attribute(&name) { format!("option_{name}") } else { name };
        self.set_attribute(offer, &name, &join_tags(values));
    }

    /// Ties an offer to the other variants of `product`, or unties it if that is empty.
    pub(super) fn set_product(self, offer: &mut Offer, product: &str) {
        if !product.is_empty() && self.context.options.product_attribute.is_none() {
            self.warn(format!(
                "the item is one of a product's variants, which lists show side by side until the schema has the line \
                 product_attribute = \"{DEFAULT_PRODUCT_ATTRIBUTE}\"; see `docent schema --help`"
            ));
        }
        self.set_attribute(offer, self.product_attribute(), product);
    }

    fn product_attribute(&self) -> &str {
        self.context.options.product_attribute.as_deref().unwrap_or(DEFAULT_PRODUCT_ATTRIBUTE)
    }

    fn is_shared_attribute(self, name: &str) -> bool {
        SHARED_ATTRIBUTES.contains(&name) || name == self.product_attribute()
    }

    /// Turns an offer into the update of the item `item_id`.
    pub(super) fn build_update(self, item_id: &str, mut offer: Offer) -> EntityUpdate<Item> {
        self.apply_status(&mut offer);
        let Offer { title, description, categories, times_ms, attributes, .. } = offer;
        let mut mentioned: Vec<&str> = times_ms.keys().copied().collect();
        mentioned.extend(title.is_some().then_some("title"));
        mentioned.extend(description.is_some().then_some("description"));
        mentioned.extend(categories.is_some().then_some("categories"));
        let mut update = EntityUpdate::new(Item {
            item_id: item_id.to_owned(),
            title: title.unwrap_or_default(),
            description: description.unwrap_or_default(),
            categories: categories.unwrap_or_default(),
            published_ms: times_ms.get("published").copied().flatten(),
            available_from_ms: times_ms.get("available_from").copied().flatten(),
            expires_ms: times_ms.get("expires_at").copied().flatten(),
            ..Item::default()
        });
        update.remove_empty_fields(|field| mentioned.contains(&field));
        // Only the formats of unknown columns have to be guessed.
        update.is_verbatim = !self.context.format.keeps_other_columns;

        let mut attributes: Vec<(String, String)> = attributes.into_iter().collect();
        attributes.sort_by_key(|(name, _)| !self.is_shared_attribute(name));
        for (name, value) in attributes {
            if value.is_empty() {
                update.remove_attribute(name);
            } else if update.record.attributes.len() < MAX_ATTRIBUTES {
                update.record.attributes.insert(name, value);
            } else {
                self.warn(format!("{name} is not used, because an item has at most {MAX_ATTRIBUTES} attributes"));
            }
        }
        update
    }

    /// Lets a product that is not on sale expire, and lifts that expiry from one that is.
    fn apply_status(self, offer: &mut Offer) {
        let Some(status) = offer.status else { return };
        self.set_attribute(offer, "status", status);
        if status == ACTIVE {
            offer.times_ms.entry("expires_at").or_insert(None);
            return;
        }
        self.warn(format!("the product's status is {status}, so it is not shown until a later file has it on sale"));
        offer.times_ms.insert("expires_at", Some(NOT_ON_SALE_EXPIRY_MS));
        // An item cannot expire before it becomes available.
        offer.times_ms.insert("available_from", None);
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
    if text.split(',').all(|part| part.contains(PATH_SEPARATOR)) {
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

fn join_tags(tags: &[String]) -> String {
    let tags: Vec<String> = tags.iter().map(|tag| tag.replace(TAG_SEPARATOR, "/")).collect();
    tags.join(&TAG_SEPARATOR.to_string())
}
