//! Recognizes the format of a feed by its header, and finds the column of each field.

use super::FeedContext;
use super::formats::{FEED_FORMATS, FeedField, FeedFormat, MAPPABLE_FIELDS, SHOPIFY_INVENTORY};
use crate::catalog::attribute_name;
use crate::columns::{self, ColumnMapping};
use crate::entities::make_names_distinct;
use crate::error::{IngestError, Result};
use crate::messages::shorten_quote;
use crate::names::{self, normalize_name};
use crate::numbers::NumberFormat;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;

/// The highest number of an option that is looked for.
const MAX_OPTIONS: usize = 20;
/// The most unused columns that a note names.
const MAX_LISTED_COLUMNS: usize = 100;

/// The index of each column, by its normalized name.
struct ColumnIndexes(HashMap<String, usize>);

impl ColumnIndexes {
    fn new(header: &[String], format: &FeedFormat) -> ColumnIndexes {
        let mut indexes = HashMap::new();
        let names = header.iter().enumerate().chain(names_by_position(header, format).into_iter().enumerate());
        for (index, name) in names {
            indexes.entry(normalize_name(name)).or_insert(index);
        }
        indexes.remove("");
        ColumnIndexes(indexes)
    }

    fn get(&self, name: &str) -> Option<usize> {
        self.0.get(&normalize_name(name)).copied()
    }

    /// Returns the columns of each field that the header has, in the format's order of preference.
    fn find_fields(&self, format: &FeedFormat) -> BTreeMap<FeedField, Vec<usize>> {
        let mut fields = BTreeMap::new();
        for (field, names) in &format.columns {
            fields.insert(*field, Vec::from_iter(names.iter().filter_map(|name| self.get(name))));
        }
        if format.is_stock_file {
            let usual = names::STOCK_COUNT.split(' ').filter_map(|name| self.get(name));
            fields.entry(FeedField::Quantity).or_insert_with(|| usual.collect());
        }
        fields.retain(|_, indexes| !indexes.is_empty());
        fields
    }

    /// Returns the columns of the name and the value of each option.
    fn find_options(&self, format: &FeedFormat) -> Vec<OptionColumns> {
        let mut options = Vec::new();
        for number in 1..=MAX_OPTIONS {
            for patterns in &format.option_columns {
                let [name, value] = patterns.each_ref().map(|name| self.get(&name.replace("{}", &number.to_string())));
                if let (Some(name), Some(value)) = (name, value) {
                    options.push(OptionColumns { name, value });
                }
            }
        }
        options
    }
}

/// Returns the English names of a translated header's first columns, if the format has a fixed order.
fn names_by_position<'a>(header: &[String], format: &'a FeedFormat) -> Vec<&'a String> {
    for missing_count in 0..=format.added_columns.len() {
        let missing = &format.added_columns[..missing_count];
        let names: Vec<&String> = format.column_order.iter().filter(|name| !missing.contains(name)).collect();
        // The names of WooCommerce's four dimensions end in a unit, at a position that gives its version.
        let has_units_in_place = header.len() >= names.len()
            && names.iter().zip(header).all(|(name, column)| (*name == "(unit)") == column.ends_with([')', '）']));
        let is_in_order = if format.name == "prestashop" { is_prestashop_list(header) } else { has_units_in_place };
        if is_in_order {
            return names;
        }
    }
    Vec::new()
}

/// The first name of PrestaShop's product list is never translated, and those of its prices begin with the same word.
fn is_prestashop_list(header: &[String]) -> bool {
    let [id, image, _, _, _, net_price, gross_price, _, rest @ ..] = header else { return false };
    id == "Product ID"
        && ["Im", "Bild", "Obr", "Afb"].iter().any(|start| image.starts_with(start))
        && net_price.split(' ').next() == gross_price.split(' ').next()
        && rest.len() <= 2
}

/// Returns the format that a header belongs to, if any.
pub(super) fn recognize(header: &[String]) -> Option<&'static FeedFormat> {
    FEED_FORMATS.iter().find(|format| {
        let indexes = ColumnIndexes::new(header, format);
        let fields = indexes.find_fields(format);
        let has_signature = format.signatures.iter().any(|set| set.iter().all(|field| fields.contains_key(field)));
        let is_distinct = format.distinctive_columns.is_empty()
            || format.distinctive_columns.iter().any(|name| indexes.get(name).is_some());
        let has_foreign_column = format.only_further_columns.as_ref().is_some_and(|further| {
            let further_count = further.iter().filter_map(|name| indexes.get(name)).count();
            fields.values().flatten().count() + further_count < indexes.0.len()
        });
        has_signature
            && is_distinct
            && !has_foreign_column
            && !(format.keeps_other_columns && is_better_read_plain(header, &fields))
    })
}

/// Returns true if an ordinary import would find a field for which the feed's format has no column. Names such as `id`
/// and `price` are also those of files that are no feeds, whose `name` or `genres` must not become attributes.
fn is_better_read_plain(header: &[String], feed_fields: &BTreeMap<FeedField, Vec<usize>>) -> bool {
    let Ok(plain) = ColumnMapping::from_header("", header, &columns::ITEM_FIELDS, &[], &[]) else { return false };
    let has_docent_id = plain.column_name("item_id").is_some_and(|name| normalize_name(name) == "itemid");
    let mut content_fields = MAPPABLE_FIELDS.iter().filter(|(_, field)| *field != FeedField::ChosenId);
    let has_further_field =
        content_fields.any(|(name, field)| plain.has_field(name) && !feed_fields.contains_key(field));
    // Google's inventory of stores has no images or groups, but someone may have added titles to it.
    let may_have_stores = header.iter().any(|name| normalize_name(name) == "storecode")
        && !feed_fields.contains_key(&FeedField::Image)
        && !feed_fields.contains_key(&FeedField::Group);
    has_docent_id || has_further_field || may_have_stores || plain.has_field("is_taken_down")
}

/// Checks that `--map` names only fields that a feed can take from another column.
pub(super) fn check_map(map: &[(String, String)]) -> Result<()> {
    map.iter().try_for_each(|(field, column)| mappable_field(field, column).map(drop))
}

fn mappable_field(name: &str, column: &str) -> Result<FeedField> {
    let field = MAPPABLE_FIELDS.into_iter().find(|(mappable, _)| *mappable == name);
    field.map(|(_, field)| field).ok_or_else(|| {
        let names = MAPPABLE_FIELDS.map(|(name, _)| name).join(", ");
        IngestError::invalid_options(format!("--map {name}={column}: a shop's feed has no field {name:?}"))
            .with_hint(format!("its fields are {names}; --format plain reads it as an ordinary table"))
    })
}

/// The columns of one option, such as the size.
#[derive(Clone, Copy, Debug)]
pub(super) struct OptionColumns {
    pub(super) name: usize,
    pub(super) value: usize,
}

/// What each column of a feed holds.
#[derive(Debug, Default)]
pub(super) struct FeedColumns {
    header: Vec<String>,
    fields: BTreeMap<FeedField, Vec<usize>>,
    /// The columns that are copied, each with the name of its attribute.
    pub(super) attributes: Vec<(String, usize)>,
    pub(super) options: Vec<OptionColumns>,
    /// Whether the chosen id is that of a variant, in a format whose items are otherwise whole products.
    pub(super) has_variant_ids: bool,
    /// The columns that are named after a store, and hold its quantity.
    pub(super) store_quantities: Range<usize>,
    /// Whether the column of the categories is the format's own, and thus has its syntax.
    pub(super) has_own_categories: bool,
    /// Partition columns are appended to each row, and would be in the wrong place in a short one.
    pub(super) has_partition: bool,
    /// The separators of the columns of amounts, by index.
    pub(super) number_formats: BTreeMap<usize, NumberFormat>,
    pub(super) notes: Vec<String>,
}

impl FeedColumns {
    /// Finds the format's columns in a header, and applies the user's choices.
    ///
    /// # Errors
    /// No column holds the id, or the options name a field or a column that does not exist.
    pub(super) fn resolve(context: &FeedContext, header: Vec<String>) -> Result<FeedColumns> {
        let format = context.format;
        let indexes = ColumnIndexes::new(&header, format);
        let mut fields = indexes.find_fields(format);
        let has_own_categories = fields.contains_key(&FeedField::Categories);
        let mut has_variant_ids = false;
        for (name, column) in &context.options.entity.dialect.map {
            let field = mappable_field(name, column)?;
            let index = find_named_column(context, &header, &indexes, column)?;
            if field == FeedField::ChosenId {
                if fields.get(&FeedField::Id).is_some_and(|own| *own == [index]) {
                    continue;
                }
                has_variant_ids = format.variant_id_columns.iter().any(|name| indexes.get(name) == Some(index));
            }
            fields.insert(field, vec![index]);
        }

        let options = indexes.find_options(format);
        let has_store_columns = format.name == SHOPIFY_INVENTORY && !fields.contains_key(&FeedField::Quantity);
        let store_quantities = match indexes.get("COO") {
            Some(index) if has_store_columns => index + 1..header.len(),
            _ => 0..0,
        };
        let mut columns = FeedColumns { header, fields, options, store_quantities, ..FeedColumns::default() };
        (columns.has_variant_ids, columns.has_own_categories) = (has_variant_ids, has_own_categories);
        columns.check_has_id(context)?;
        if format.name == "store-stock" && !columns.has(FeedField::Store) && !columns.has(FeedField::Market) {
            return Err(IngestError::invalid_options(format!("no column of {} names a store", context.name))
                .with_hint("choose no format, and map the column to attributes.store_code"));
        }
        for (attribute, names) in &format.attribute_columns {
            let index = names.iter().find_map(|name| indexes.get(name));
            columns.attributes.extend(index.map(|index| (attribute.clone(), index)));
        }
        if !format.is_stock_file {
            columns.find_missing_content(&indexes);
        }
        let mut copied = if format.keeps_other_columns { columns.unused_indexes() } else { Vec::new() };
        for column in &crate::columns::rejoin_names(&context.options.kept_columns, &columns.header) {
            copied.push(find_named_column(context, &columns.header, &indexes, column)?);
        }
        for index in copied {
            if columns.attributes.iter().all(|known| *known != (attribute_name(&columns.header[index]), index)) {
                columns.attributes.push((attribute_name(&columns.header[index]), index));
            }
        }
        columns.attributes.retain(|(name, _)| !name.is_empty());
        // The format's own image keeps its name.
        let own_image = columns.indexes(FeedField::Image).first().map(|index| ("image".to_owned(), *index));
        let mut named = Vec::from_iter(own_image.iter().cloned().chain(columns.attributes));
        columns.notes = make_names_distinct(&mut named);
        columns.attributes = named.split_off(own_image.iter().count());
        Ok(columns)
    }

    /// Takes the content for which the format has no column from unused columns with common names.
    fn find_missing_content(&mut self, indexes: &ColumnIndexes) {
        for (field, lists) in [
            (FeedField::Title, [names::TITLE, names::ITEM_TITLE]),
            (FeedField::Categories, [names::CATEGORY, ""]),
            (FeedField::Description, [names::ITEM_DESCRIPTION, names::DESCRIPTION]),
        ] {
            if self.has(field) {
                continue;
            }
            let unused = self.unused_indexes();
            let mut candidates = lists.iter().flat_map(|list| list.split(' ')).filter_map(|name| indexes.get(name));
            if let Some(index) = candidates.find(|index| unused.contains(index)) {
                self.fields.insert(field, vec![index]);
            }
        }
    }

    fn check_has_id(&self, context: &FeedContext) -> Result<()> {
        if context.format.variants.id_fields().iter().any(|field| self.has(*field)) {
            return Ok(());
        }
        let first_line = shorten_quote(&self.header.join(","));
        let FeedContext { name, format, .. } = context;
        Err(IngestError::invalid_options(format!(
            "{name} lacks the id of a {}: its first line is: {first_line}",
            format.title
        ))
        .with_hint("export the file with all columns, or read it as an ordinary table with --format plain"))
    }

    pub(super) fn header(&self) -> &[String] {
        &self.header
    }

    pub(super) fn has(&self, field: FeedField) -> bool {
        self.fields.contains_key(&field)
    }

    pub(super) fn has_stock(&self) -> bool {
        self.has(FeedField::Availability) || self.has_quantity()
    }

    pub(super) fn has_quantity(&self) -> bool {
        self.has(FeedField::Quantity) || !self.store_quantities.is_empty()
    }

    /// Returns the number of cells that a row must have at least.
    pub(super) fn min_cell_count(&self) -> usize {
        let essential = self.fields.iter().filter(|(field, _)| field.is_essential()).flat_map(|(_, indexes)| indexes);
        essential.map(|index| index + 1).fold(self.store_quantities.end, usize::max)
    }

    /// Returns the name of a field's first column, for messages.
    pub(super) fn name(&self, field: FeedField) -> &str {
        self.fields.get(&field).map_or("id", |indexes| &self.header[indexes[0]])
    }

    /// Returns the indexes of a field's columns, the best first.
    pub(super) fn indexes(&self, field: FeedField) -> &[usize] {
        self.fields.get(&field).map_or(&[], Vec::as_slice)
    }

    /// Returns a field's text in a row, which may be empty, or `None` if the file has no column for it.
    pub(super) fn cell<'a>(&self, cells: &'a [String], field: FeedField) -> Option<&'a str> {
        let mut texts = self.fields.get(&field)?.iter().map(|index| cell_text(&cells[*index]));
        Some(texts.find(|text| !text.is_empty()).unwrap_or_default())
    }

    /// Returns a field's text in a row, unless it is empty or the file has no column for it.
    pub(super) fn filled_cell<'a>(&self, cells: &'a [String], field: FeedField) -> Option<&'a str> {
        self.cell(cells, field).filter(|text| !text.is_empty())
    }

    pub(super) fn unused_indexes(&self) -> Vec<usize> {
        let mut used: BTreeSet<usize> = self.fields.values().flatten().copied().collect();
        used.extend(self.attributes.iter().map(|(_, index)| *index));
        used.extend(self.store_quantities.clone());
        used.extend(self.options.iter().flat_map(|option| [option.name, option.value]));
        (0..self.header.len()).filter(|index| !used.contains(index) && !self.header[*index].is_empty()).collect()
    }

    /// Lists the columns that are not used, if there are any.
    pub(super) fn describe_unused(&self) -> Option<String> {
        let unused = self.unused_indexes();
        let mut names: Vec<String> =
            unused.iter().take(MAX_LISTED_COLUMNS).map(|index| shorten_quote(&self.header[*index])).collect();
        if unused.len() > MAX_LISTED_COLUMNS {
            names.push(format!("{} more", unused.len() - MAX_LISTED_COLUMNS));
        }
        (!names.is_empty()).then(|| names.join(", "))
    }
}

/// Finds a column that the user has given by its name, or by its number counted from 1.
fn find_named_column(context: &FeedContext, header: &[String], indexes: &ColumnIndexes, column: &str) -> Result<usize> {
    let by_name = header.iter().position(|name| name == column).or_else(|| indexes.get(column));
    by_name.or_else(|| columns::find_by_name_or_number(header, column)).ok_or_else(|| {
        IngestError::invalid_options(format!("{} has no column {column:?}", context.name))
            .with_hint(format!("its columns are {}", header.join(", ")))
    })
}

/// Trims a cell, and removes the apostrophe that keeps a spreadsheet from reading it as a number or a formula.
pub(super) fn cell_text(cell: &str) -> &str {
    let text = cell.trim();
    match text.strip_prefix('\'') {
        Some(rest) if rest.starts_with(['=', '+', '-', '@']) || rest.bytes().all(|byte| byte.is_ascii_digit()) => rest,
        _ => text,
    }
}
