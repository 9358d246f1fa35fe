//! Proposes SQL queries for tables that cannot be imported one by one.
//!
//! Three things need a query: lines whose customer is in another table, a catalog whose key only its events reveal,
//! and items that are named by a title and an artist. Running a query is up to the caller.

use super::names;
use super::plan::ReadingPlan;
use super::sample::TableSample;
use crate::columns::{EVENT_FIELDS, ITEM_FIELDS};
use crate::error::Result;
use crate::messages::shorten_quote;
use crate::names::simplify;
use crate::orders::mark_meaning;
use crate::sql_names::{is_key_name, quote_name};
use crate::table::{TableReader, is_missing};
use docent_api::uploads::FileContent;
use docent_types::limits::MAX_ID_BYTES;
use docent_types::schema::orders::StatusMeaning;
use std::collections::{HashMap, HashSet};

/// The number of rows of events that are searched for ids or namesakes. A sorted file has few items in its sample.
const MAX_SEARCHED_ROWS: usize = 200_000;
/// The number of different ids that are looked up in a catalog, and the most pairs of columns that are tried.
const MAX_COMPARED_IDS: usize = 2_000;
const MAX_KEY_PAIRS: usize = 16;

/// A file or a database's table, with its name in queries.
pub struct NamedTable {
    pub name: String,
    pub sample: TableSample,
}

/// A query whose result is imported instead of the tables that it reads.
pub struct ProposedQuery {
    /// The indexes of those tables. The result has a row for each row of the first.
    pub tables: Vec<usize>,
    pub sql: String,
    /// What a join assumes from samples, and the caller should verify.
    pub checks: Vec<JoinCheck>,
}

/// Queries that each return one count about a join.
pub struct JoinCheck {
    /// The joined column, as in `orders.id`.
    pub key: String,
    /// The repeats of that key, each of which would multiply rows.
    pub repeated_keys_sql: String,
    /// The rows that find a value of that key, and those that do not.
    pub matched_rows_sql: String,
    pub unmatched_rows_sql: String,
}

/// A column of one table, and the key of another that it refers to.
#[derive(Clone, Copy, PartialEq, Eq)]
struct ForeignKey {
    column: usize,
    key: usize,
}

impl TableSample {
    pub(super) fn mapped_index(&self, plan: &ReadingPlan, field: &str) -> Option<usize> {
        self.index_of(plan.column_of(field)?)
    }

    fn order_column(&self, field: &str) -> Option<usize> {
        self.mapped_index(&self.choose_order_columns(self.given.clone()), field)
    }

    pub(super) fn item_columns(&self) -> Vec<usize> {
        [self.synonyms_of(&EVENT_FIELDS, "item_id"), self.named(names::ITEM), self.named(names::SKU)].concat()
    }

    /// Returns the column that an import of events or orders would take for the item's id.
    fn event_item_column(&self) -> Option<usize> {
        if self.has_order_lines() {
            return self.order_column("item_id");
        }
        let mut plan = self.given.clone();
        self.choose_id(&mut plan, &EVENT_FIELDS, "item_id", &[names::ITEM, names::SKU], false);
        self.mapped_index(&plan, "item_id").or(self.item_columns().first().copied())
    }

    /// Returns the column that an import of items would take for their id.
    fn catalog_key(&self) -> Option<usize> {
        let default = self.synonyms_of(&ITEM_FIELDS, "item_id").first().copied();
        let mut plan = self.given.clone();
        self.choose_id(&mut plan, &ITEM_FIELDS, "item_id", &[names::ITEM, names::SKU], true);
        self.mapped_index(&plan, "item_id").or(default)
    }

    fn time_column(&self) -> Option<usize> {
        [self.named(names::TIME), self.synonyms_of(&EVENT_FIELDS, "timestamp"), self.date_columns()]
            .concat()
            .first()
            .copied()
    }

    fn has_user_column(&self) -> bool {
        self.order_column("user_id").is_some()
    }

    pub(super) fn has_title_column(&self) -> bool {
        self.has_field(&ITEM_FIELDS, "title") || self.has_named(names::TITLE)
    }

    /// Returns true for a table of items, even one whose id has an unusual name.
    fn may_be_catalog(&self) -> bool {
        let may_hold_items = match self.detect_content() {
            Ok(content) => content == FileContent::Items,
            Err(_) => !self.has_user_column() && !self.has_named(names::ORDER),
        };
        may_hold_items && self.has_title_column() && self.is_feed().is_ok_and(|is_feed| !is_feed)
    }

    /// Returns true for a table of events or order lines, even one whose item has an unusual name.
    fn may_be_events(&self) -> bool {
        let has_repeated_users =
            self.order_column("user_id").is_some_and(|user| self.distinct_count(user) < self.values(user).count());
        matches!(self.detect_content(), Ok(FileContent::Events | FileContent::Orders))
            || (has_repeated_users && !self.has_named(names::ORDER))
    }

    /// Calls `visit` with the cells of up to `max_rows` rows, until it returns false.
    fn visit_rows(&self, max_rows: usize, visit: &mut dyn FnMut(&[String]) -> bool) -> Result<()> {
        let mut reader = TableReader::open(&self.input, &self.dialect, self.format)?;
        reader.change_mapper.clone_from(&self.change_mapper);
        for _ in 0..max_rows {
            let Some(row) = reader.next_row()? else { break };
            if row.record.is_ok_and(|cells| !visit(&cells)) {
                break;
            }
        }
        Ok(())
    }
}

/// Returns a cell that can be an id.
fn id_cell(cells: &[String], column: usize) -> Option<&str> {
    Some(cells.get(column)?.trim()).filter(|cell| !is_missing(cell) && cell.len() <= MAX_ID_BYTES)
}

impl NamedTable {
    /// Returns true if a column such as `order_id` names the rows of this table, such as `shop_orders`.
    fn is_named_by(&self, column: &str) -> bool {
        let column = names::spell_out(column);
        let noun = ["id", "number", "key", "code"].into_iter().find_map(|ending| column.strip_suffix(ending));
        let noun = noun.or(column.strip_prefix("id"));
        noun.is_some_and(|noun| noun.len() > 2 && simplify(&self.name).contains(noun))
    }

    /// Finds the key of `parent` that a column refers to: one of the same name, or else its plain id.
    fn foreign_key(&self, column: usize, parent: &NamedTable) -> Option<ForeignKey> {
        let name = &self.sample.names[column];
        let spelled_name = names::spell_out(name);
        let mut key = parent.sample.names.iter().position(|other| names::spell_out(other) == spelled_name);
        if key.is_none() && parent.is_named_by(name) {
            key = parent.sample.named("id entityid").first().copied();
        }
        Some(ForeignKey { column, key: key? })
    }

    /// Finds a column that is named after `parent`. One that is named after this table too may be its own id.
    fn reference_to(&self, parent: &NamedTable) -> Option<ForeignKey> {
        let columns = (0..self.sample.names.len()).filter(|column| parent.is_named_by(&self.sample.names[*column]));
        columns
            .filter_map(|column| self.foreign_key(column, parent))
            .min_by_key(|reference| self.is_named_by(&self.sample.names[reference.column]))
    }

    /// Finds the reference to a table that has the customer or the time that these lines lack.
    fn header_key(&self, header: &NamedTable) -> Option<ForeignKey> {
        let has_products = !header.sample.item_columns().is_empty() || header.sample.has_named(names::TITLE);
        if has_products || header.name.eq_ignore_ascii_case(&self.name) {
            return None;
        }
        let adds_user = header.sample.has_user_column() && !self.sample.has_user_column();
        if let Some(order) = self.sample.order_column("order_id") {
            let adds_time = header.sample.time_column().is_some() && self.sample.time_column().is_none();
            let is_needed = adds_user || (adds_time && header.is_named_by(&self.sample.names[order]));
            return self.foreign_key(order, header).filter(|_| is_needed);
        }
        // Products and stock refer to sellers and stores, which have names and e-mail addresses too.
        let has_names = self.sample.has_title_column() || header.sample.has_title_column();
        let is_needed = adds_user && !has_names && header.sample.has_field(&EVENT_FIELDS, "user_id");
        self.reference_to(header).filter(|_| is_needed)
    }

    /// Returns the query for all rows, with `item` as the id of their items.
    fn select_with_item(&self, item: usize) -> String {
        if self.sample.names[item] == "item_id" {
            return self.select_all();
        }
        format!("SELECT {} AS item_id, * FROM {}", self.sample.quoted(item), quote_name(&self.name))
    }

    /// Returns the query for the table as it is.
    pub fn select_all(&self) -> String {
        format!("SELECT * FROM {}", quote_name(&self.name))
    }
}

/// Finds the catalog that a table's rows refer to. Of `products` and `product_images`, the shorter name wins.
fn find_catalog<'a>(table: &NamedTable, tables: &'a [NamedTable]) -> Option<(&'a NamedTable, ForeignKey)> {
    let item = table.sample.event_item_column();
    let catalogs = tables.iter().filter(|other| other.name != table.name && other.sample.may_be_catalog());
    let references = catalogs.filter_map(|catalog| {
        let reference = match item {
            Some(item) => table.foreign_key(item, catalog)?,
            None => table.reference_to(catalog)?,
        };
        Some((catalog, reference))
    });
    references.min_by_key(|(catalog, reference)| {
        (!catalog.is_named_by(&table.sample.names[reference.column]), catalog.name.len())
    })
}

/// Proposes a join for each table of lines whose customer or time is in a table of orders, carts or sessions.
pub fn propose_joins(tables: &[NamedTable]) -> Vec<ProposedQuery> {
    (0..tables.len()).filter_map(|index| propose_join(index, tables)).collect()
}

fn propose_join(lines_index: usize, tables: &[NamedTable]) -> Option<ProposedQuery> {
    let lines = &tables[lines_index];
    // A query would see the envelopes of change records, and not the rows that were sampled.
    if lines.sample.change_mapper.is_some() {
        return None;
    }
    let plain_tables = (0..tables.len()).filter(|index| tables[*index].sample.change_mapper.is_none());
    let headers = plain_tables.filter_map(|index| Some((index, lines.header_key(&tables[index])?)));
    let (header_index, reference) = headers.min_by_key(|(index, reference)| {
        let header = &tables[*index];
        let is_named = header.is_named_by(&lines.sample.names[reference.column]);
        (!header.sample.has_user_column(), !is_named, header.name.len())
    })?;
    let header = &tables[header_index];

    let mut selected = Vec::new();
    if !["item_id", "sku", "title"].iter().any(|field| lines.sample.order_column(field).is_some()) {
        let item = match lines.sample.event_item_column() {
            Some(item) => item,
            None => find_catalog(lines, tables)?.1.column,
        };
        selected.push(format!("l.{} AS item_id", lines.sample.quoted(item)));
    }
    let has_order_id = lines.sample.order_column("order_id").is_some();
    let has_orders = has_order_id || lines.sample.has_named(names::QUANTITY);
    if has_orders && !has_order_id {
        selected.push(format!("l.{} AS order_id", lines.sample.quoted(reference.column)));
    }

    let mut from = format!("{} l", quote_name(&lines.name));
    let mut used_tables = vec![lines_index, header_index];
    let order = format!("l.{}", lines.sample.quoted(reference.column));
    let mut checks = vec![add_join(&mut from, &order, header, "h", reference.key)];
    if let Some(user) = header.sample.order_column("user_id").filter(|_| !lines.sample.has_user_column()) {
        let mut customer = format!("h.{}", header.sample.quoted(user));
        // Where each order has a customer id of its own, as in Olist, a third table says who that is.
        if !header.sample.has_named(names::UNIQUE_USER)
            && let Some(index) = tables.iter().position(|table| table.sample.has_named(names::UNIQUE_USER))
            && let Some(reference) = header.foreign_key(user, &tables[index])
        {
            let customers = &tables[index];
            checks.push(add_join(&mut from, &customer, customers, "c", reference.key));
            customer = format!("c.{}", customers.sample.quoted(customers.sample.named(names::UNIQUE_USER)[0]));
            used_tables.push(index);
        }
        selected.push(format!("{customer} AS user_id"));
    }
    for (column, alias) in header_columns(&lines.sample, &header.sample, has_orders) {
        selected.push(format!("h.{} AS {alias}", header.sample.quoted(column)));
    }
    selected.push("l.*".to_owned());
    Some(ProposedQuery { tables: used_tables, sql: format!("SELECT {} FROM {from}", selected.join(", ")), checks })
}

/// Chooses the header's time and status, with the names that detection prefers. Its total is no line's price.
fn header_columns(lines: &TableSample, header: &TableSample, has_orders: bool) -> Vec<(usize, &'static str)> {
    if !has_orders {
        let time = header.time_column().filter(|_| lines.time_column().is_none());
        return Vec::from_iter(time.map(|column| (column, "timestamp")));
    }
    let mut columns = Vec::from_iter(header.time_column().map(|column| (column, "order_date")));
    let mark_status = header.order_column("cancelled").map(|column| mark_meaning(&header.names[column]));
    let mark_aliases = if mark_status == Some(StatusMeaning::Returned) {
        ["returned", "header_returned"]
    } else {
        ["cancelled", "header_cancelled"]
    };
    // Where the lines have such a column too, both a returned line and a cancelled order must be seen.
    for (field, [only_alias, second_alias]) in
        [("status", ["order_status", "header_status"]), ("cancelled", mark_aliases)]
    {
        let alias = if lines.order_column(field).is_none() { only_alias } else { second_alias };
        columns.extend(header.order_column(field).map(|column| (column, alias)));
    }
    if let Some(column) = header.order_column("returned") {
        let status = mark_meaning(&header.names[column]);
        if Some(status) != mark_status {
            columns
                .push((column, if status == StatusMeaning::Returned { "header_returned" } else { "header_cancelled" }));
        }
    }
    // Cancelling an order often leaves the rows of its lines untouched.
    columns.extend(header.named(names::UPDATED).first().map(|column| (*column, "header_updated_at")));
    columns
}

/// Extends a FROM clause by the row of `parent` whose `key` equals `value`.
fn add_join(from: &mut String, value: &str, parent: &NamedTable, alias: &str, key: usize) -> JoinCheck {
    let table = quote_name(&parent.name);
    let key = parent.sample.quoted(key);
    // Without the cast, SQLite could not look up numbers in an index of texts, and would scan the table for each row.
    from.push_str(&format!(" LEFT JOIN {table} {alias} ON {alias}.{key} = CAST({value} AS TEXT)"));
    JoinCheck {
        key: format!("{table}.{key}"),
        repeated_keys_sql: format!("SELECT count({key}) - count(DISTINCT {key}) FROM {table}"),
        matched_rows_sql: format!("SELECT count({alias}.{key}) FROM {from}"),
        unmatched_rows_sql: format!("SELECT count(*) - count({alias}.{key}) FROM {from}"),
    }
}

/// Proposes the queries for a whole database: its catalog, and then the events and orders that refer to it.
pub fn propose_database_queries(tables: &[NamedTable]) -> Vec<String> {
    let joins = propose_joins(tables);
    let mut item_queries = Vec::new();
    let mut event_queries = Vec::new();
    for (index, table) in tables.iter().enumerate() {
        let content = table.sample.detect_content().ok();
        if let Some(join) = joins.iter().find(|join| join.tables[0] == index) {
            event_queries.push(join.sql.clone());
        } else if matches!(content, Some(FileContent::Events | FileContent::Orders)) {
            event_queries.push(table.select_all());
        } else {
            continue;
        }
        if let Some((catalog, reference)) = find_catalog(table, tables) {
            item_queries.push(catalog.select_with_item(reference.key));
        }
    }
    item_queries.sort();
    item_queries.dedup();
    [item_queries, event_queries].concat()
}

/// Proposes queries that give the only catalog and its events the same ids, if each alone would choose others.
///
/// # Errors
/// One of those files cannot be read.
pub fn propose_shared_key(tables: &[NamedTable]) -> Result<Vec<ProposedQuery>> {
    let catalogs: Vec<usize> = (0..tables.len()).filter(|index| tables[*index].sample.may_be_catalog()).collect();
    let event_tables = tables.iter().map(|table| &table.sample).filter(|sample| sample.may_be_events());
    let events = event_tables.min_by_key(|sample| sample.event_item_column().is_none());
    let (&[catalog_index], Some(events)) = (&catalogs[..], events) else { return Ok(Vec::new()) };
    let catalog = &tables[catalog_index].sample;
    let Some(shared) = find_shared_key(events, catalog)? else { return Ok(Vec::new()) };

    let mut queries = Vec::new();
    for (index, table) in tables.iter().enumerate() {
        let item = if index == catalog_index {
            Some(shared.key).filter(|key| Some(*key) != catalog.catalog_key())
        } else if table.sample.may_be_events() && !table.sample.has_order_lines() {
            let column = table.sample.index_of(&events.names[shared.column]);
            column.filter(|_| column != table.sample.event_item_column())
        } else {
            None
        };
        if let Some(item) = item.filter(|_| !table.sample.has_named("itemid")) {
            queries.push(ProposedQuery { tables: vec![index], sql: table.select_with_item(item), checks: Vec::new() });
        }
    }
    Ok(queries)
}

/// Returns the most plausible pair of columns under which the events find their items.
fn find_shared_key(events: &TableSample, catalog: &TableSample) -> Result<Option<ForeignKey>> {
    let pairs = key_candidates(events, catalog);
    let default = events.event_item_column().zip(catalog.catalog_key()).map(|(column, key)| ForeignKey { column, key });
    if pairs.iter().all(|pair| Some(*pair) == default) {
        return Ok(None);
    }
    let mut missing_ids: Vec<HashSet<String>> = vec![HashSet::new(); pairs.len()];
    events.visit_rows(MAX_SEARCHED_ROWS, &mut |cells| {
        for (pair, ids) in pairs.iter().zip(&mut missing_ids) {
            ids.extend(id_cell(cells, pair.column).map(str::to_owned));
        }
        missing_ids.iter().all(|ids| ids.len() < MAX_COMPARED_IDS)
    })?;
    let id_counts: Vec<usize> = missing_ids.iter().map(HashSet::len).collect();
    catalog.visit_rows(usize::MAX, &mut |cells| {
        for (pair, ids) in pairs.iter().zip(&mut missing_ids) {
            ids.remove(id_cell(cells, pair.key).unwrap_or_default());
        }
        // Once the first pair has found most ids, no other can win.
        2 * missing_ids[0].len() >= id_counts[0]
    })?;

    let found_percents: Vec<usize> =
        id_counts.iter().zip(&missing_ids).map(|(&count, ids)| 100 * (count - ids.len()) / count.max(1)).collect();
    let best_percent = found_percents.iter().copied().max().unwrap_or(0);
    for (pair, percent) in pairs.into_iter().zip(found_percents) {
        // Small numbers occur in any column of ids, so without a hint from the names most ids must be found.
        let is_expected = Some(pair) == default || has_same_name(pair, events, catalog);
        if percent > 0 && 2 * percent >= best_percent && (is_expected || percent > 50) {
            return Ok(Some(pair));
        }
    }
    Ok(None)
}

fn has_same_name(pair: ForeignKey, events: &TableSample, catalog: &TableSample) -> bool {
    let name = &events.simple_names[pair.column];
    name != "id" && *name == catalog.simple_names[pair.key]
}

/// Lists the pairs of columns that may connect events with a catalog, the most plausible first.
fn key_candidates(events: &TableSample, catalog: &TableSample) -> Vec<ForeignKey> {
    let default_item = events.event_item_column();
    let default_key = catalog.catalog_key();
    let has_orders = events.has_order_lines();
    let item_columns = match default_item {
        _ if has_orders => Vec::from_iter(default_item),
        Some(_) => events.item_columns(),
        None => (0..events.names.len()).collect(),
    };
    let mut pairs = Vec::new();
    for key in 0..catalog.names.len() {
        let is_distinct = 10 * catalog.distinct_count(key) >= 9 * catalog.rows.len();
        let is_default_key = Some(key) == default_key;
        let may_be_key = is_default_key || (is_distinct && is_key_name(&catalog.names[key]));
        if !may_be_key {
            continue;
        }
        // Order lines find their items by SKU or barcode, whatever the catalog's ids are.
        let may_differ_in_name = !has_orders || is_default_key || default_key.is_none();
        for &column in &item_columns {
            let pair = ForeignKey { column, key };
            let is_candidate =
                has_same_name(pair, events, catalog) || (Some(column) == default_item && may_differ_in_name);
            if is_candidate && !pairs.contains(&pair) {
                pairs.push(pair);
            }
        }
    }
    pairs.sort_by_key(|pair| {
        (Some(pair.column) != default_item, !has_same_name(*pair, events, catalog), Some(pair.key) != default_key)
    });
    pairs.truncate(MAX_KEY_PAIRS);
    pairs
}

/// The queries for events whose items are told apart only by their title and their creator together.
pub struct CompositeIdProposal {
    /// Why the table cannot be imported as it is, or `None` if its titles would do as ids.
    pub reason: Option<String>,
    pub events_sql: String,
    pub items_sql: String,
}

/// Proposes ids of two columns for events that have no ids, or whose ids are titles.
///
/// # Errors
/// The file cannot be read.
pub fn propose_composite_id(table: &NamedTable) -> Result<Option<CompositeIdProposal>> {
    let sample = &table.sample;
    let Some(&creator) = sample.named(names::CREATOR).first() else { return Ok(None) };
    let is_mapped = sample.given.column_of("item_id").is_some();
    if !sample.has_user_column() || sample.has_order_lines() || (!is_mapped && sample.may_be_catalog()) {
        return Ok(None);
    }
    let item = sample.event_item_column();
    // A map may name a nested key, which is no column.
    if is_mapped && item.is_none() {
        return Ok(None);
    }
    let mut titles = sample.named(names::WORK_TITLE);
    titles.retain(|title| item.is_none_or(|item| item == *title));
    let Some(&title) = titles.first() else { return Ok(None) };
    let reason = match find_namesake(sample, title, creator)? {
        Some(name) => Some(format!("the {} {name:?} has more than one {}", sample.names[title], sample.names[creator])),
        None if item.is_none() && sample.may_be_events() => Some("no column has the id of an item".to_owned()),
        None => None,
    };

    let from = quote_name(&table.name);
    let title_name = sample.quoted(title);
    let creator_name = sample.quoted(creator);
    let id = format!("coalesce({creator_name} || ' - ', '') || {title_name}");
    // The id takes the title's place, so that a map by name or by number stays valid.
    let alias = if item.is_some() { title_name.as_str() } else { "item_id" };
    let mut selected = Vec::new();
    for column in 0..sample.names.len() - sample.given.constants.len() {
        if column == title {
            selected.push(format!("{id} AS {alias}"));
        } else if sample.names[column].is_empty() {
            selected.push(format!("column{}", column + 1));
        } else {
            selected.push(sample.quoted(column));
        }
    }
    Ok(Some(CompositeIdProposal {
        reason,
        events_sql: format!("SELECT {} FROM {from}", selected.join(", ")),
        items_sql: format!(
            "SELECT DISTINCT {id} AS item_id, {title_name} AS title, {creator_name} FROM {from} \
             WHERE {title_name} IS NOT NULL"
        ),
    }))
}

/// Returns a title that occurs with two creators.
fn find_namesake(sample: &TableSample, title: usize, creator: usize) -> Result<Option<String>> {
    let mut creators_by_title: HashMap<String, String> = HashMap::new();
    let mut namesake = None;
    sample.visit_rows(MAX_SEARCHED_ROWS, &mut |cells| {
        if let (Some(title), Some(creator)) = (id_cell(cells, title), id_cell(cells, creator)) {
            let creator = simplify(creator);
            if *creators_by_title.entry(title.to_owned()).or_insert_with(|| creator.clone()) != creator {
                namesake = Some(shorten_quote(title));
            }
        }
        namesake.is_none()
    })?;
    Ok(namesake)
}
