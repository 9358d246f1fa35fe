//! Groups the rows of a table by their orders, wherever they stand, and makes a typed order of each group.

use super::amount_columns::{AmountColumns, InferredAmounts};
use super::amounts::{OrderAmounts, round};
use super::matcher::CatalogMatcher;
use super::source::{ChangeKind, OrderHeader, OrderRow, OrderRowSource};
use super::statuses::StatusReader;
use crate::events::hash_field;
use crate::names;
use crate::row::SourceRow;
use crate::warnings::ImportWarnings;
use docent_api::uploads::{OrderQuestion, OrderSum};
use docent_proto::v1;
use docent_types::api_key::VISITOR_ID_PREFIX;
use docent_types::id::SESSION_USER_PREFIX;
use docent_types::order::{Extent, Line, LineKey, Order, OrderStatus, OrderTime, Refund};
use docent_types::order_line::{LINE_ID_PREFIX, UNKNOWN_PRODUCT_ID};
use docent_types::schema::orders::StatusMeaning;
use docent_types::{DAY_MS, EventId, ItemId, UserId};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use std::collections::{HashMap, HashSet};

/// Rows with one number whose times differ by this much are two orders, because tills start their numbers anew.
const MAX_ORDER_SPAN_MS: i64 = DAY_MS / 2;
/// A longer order is sent in parts.
pub(super) const MAX_READING_LINES: usize = 1_000;

/// An order, and what an import reports about it.
#[derive(Clone, Debug, PartialEq)]
pub struct ReadOrder {
    pub order: Order,
    /// The visitor of a customer's order, or an empty text.
    pub visitor: String,
    /// Its part of the sums. A status that has no meaning is read as a sale.
    pub sums: Vec<OrderSum>,
    /// The question about an amount that contradicts the reading.
    pub question: Option<OrderQuestion>,
}

impl From<ReadOrder> for v1::Order {
    fn from(read: ReadOrder) -> v1::Order {
        v1::Order { visitor_id: read.visitor, ..read.order.into() }
    }
}

/// What a row's statuses and marks amount to.
#[derive(Clone)]
struct RowStatus {
    text: String,
    meaning: Option<StatusMeaning>,
    reversed_ms: Option<i64>,
}

/// Makes orders of the rows of one source.
pub struct OrderAssembler {
    amounts: AmountColumns,
    statuses: StatusReader,
    warnings: ImportWarnings,
    damaged_numbers: Option<HashSet<String>>,
    has_time_of_change: bool,
    has_item_column: bool,
    has_time_column: bool,
    default_time_ms: i64,
    event_type: Option<String>,
    feed: u16,
    zone: Option<TimeZone>,
    has_converted_times: bool,
    /// Converts local times, for a zone that the collection has not remembered.
    pub applies_zone: bool,
    /// How much of their orders the rows have. By default, a file has all.
    pub extent: Extent,
    /// Tells the lines of this part of a scattered file from equal ones in other parts.
    pub part: u64,
    /// Whether the rows of some order were not adjacent, and whether an order's amount was spread over its lines.
    pub has_scattered_orders: bool,
    pub has_spread_amounts: bool,
    /// Whether such an amount was spread although no total shows that all lines were there.
    pub(super) has_unconfirmed_spread: bool,
}

impl OrderAssembler {
    pub(super) fn new(source: OrderRowSource) -> OrderAssembler {
        let key_column = source.mapping.column_name("event_id").or(source.mapping.column_name("line_id"));
        let hash = blake3::hash(key_column.unwrap_or_default().as_bytes());
        let defaults = &source.file.defaults;
        OrderAssembler {
            statuses: StatusReader::new(&source.settings),
            has_time_of_change: source.has_time_of_change(),
            has_item_column: source.mapping.has_field("item_id"),
            has_time_column: source.mapping.has_field("timestamp"),
            default_time_ms: defaults.timestamp_ms.unwrap_or(source.file.input.modified_ms()),
            event_type: Some(defaults.event_type.clone()).filter(|name| !name.is_empty()),
            feed: u16::from_le_bytes([hash.as_bytes()[0], hash.as_bytes()[1]]),
            zone: source.zone,
            has_converted_times: source.has_converted_times,
            applies_zone: false,
            warnings: source.file.warnings,
            amounts: source.amounts,
            damaged_numbers: source.damaged_numbers,
            extent: Extent::WholeWithImport,
            part: 0,
            has_scattered_orders: false,
            has_spread_amounts: false,
            has_unconfirmed_spread: false,
        }
    }

    /// Returns what the values have shown about the columns of amounts.
    pub fn inferred_amounts(&self) -> InferredAmounts {
        self.amounts.inferred()
    }

    /// Continues with what an earlier part or read of the same source has shown.
    pub fn assume(&mut self, inferred: &InferredAmounts) {
        self.amounts.assume(inferred);
    }

    /// Says which columns besides the price go into the amounts.
    pub fn describe_amounts(&self) -> Option<String> {
        let columns =
            self.amounts.0.iter().filter_map(|column| Some(format!("{} is {}", column.name, column.meaning?)));
        let columns: Vec<String> = columns.collect();
        let is_plain = columns.len() < 2 && self.amounts.inferred().is_empty();
        (!is_plain).then(|| format!("amounts: {}", columns.join(", ")))
    }

    /// Returns the orders in the sequence of their first lines. `rows` must be in the sequence of their lines, and have
    /// all rows with the same [`OrderRow::group_key`].
    pub fn assemble(&mut self, mut rows: Vec<OrderRow>, matcher: &CatalogMatcher) -> Vec<SourceRow<ReadOrder>> {
        self.unify_addresses(&mut rows);
        let mut groups = self.group(rows);
        self.drop_copies(&mut groups);
        let is_credit =
            |row: &OrderRow| row.quantity < 0.0 || self.amounts.list_amount(row).is_some_and(|amount| amount < 0.0);
        let credits: Vec<Vec<OrderRow>> = groups
            .iter_mut()
            .map(|rows| rows.extract_if(.., |row| is_credit(row) || names_credit(row)).collect())
            .collect();
        self.amounts.infer(&groups);
        self.amounts.find_suspects(&groups);

        let mut orders = Vec::with_capacity(groups.len());
        for (sales, credits) in groups.into_iter().zip(credits) {
            let line = sales.iter().chain(&credits).map(|row| row.line).min().unwrap_or(0);
            match self.build(&sales, &credits, matcher) {
                Ok(mut read) => {
                    let parts = split_long_order(&mut read.order);
                    let template = |order| ReadOrder {
                        order,
                        visitor: String::new(),
                        sums: Vec::new(),
                        question: read.question.clone(),
                    };
                    orders.extend(parts.into_iter().map(|part| SourceRow { line, record: Ok(template(part)) }));
                    orders.push(SourceRow { line, record: Ok(read) });
                }
                Err(error) => orders.push(SourceRow { line, record: Err(error.into()) }),
            }
        }
        orders
    }

    /// Gives a customer whose address has several spellings one of them. A single spelling stays, because the site's
    /// events, opt-outs and erasures name it.
    fn unify_addresses(&self, rows: &mut [OrderRow]) {
        let has_capitals = |customer: &str| customer.contains('@') && customer.contains(char::is_uppercase);
        let mut spellings: HashMap<String, String> = HashMap::new();
        for customer in rows.iter().map(|row| &row.header.customer).filter(|customer| has_capitals(customer)) {
            spellings.entry(customer.to_lowercase()).or_insert_with(|| customer.clone());
        }
        if spellings.is_empty() {
            return;
        }
        for row in rows.iter() {
            if let Some(spelling) = spellings.get_mut(&row.header.customer) {
                spelling.clone_from(&row.header.customer);
            }
        }
        for customer in rows.iter_mut().map(|row| &mut row.header.customer).filter(|customer| has_capitals(customer)) {
            if let Some(spelling) = spellings.get(&customer.to_lowercase()).filter(|spelling| *spelling != customer) {
                self.warnings
                    .record("the customer's address differs only in letter case from another, and is taken for it");
                customer.clone_from(spelling);
            } else {
                self.warnings.record("the customer's address has capital letters, and ids differ by letter case");
            }
        }
    }

    fn group(&self, rows: Vec<OrderRow>) -> Vec<Vec<OrderRow>> {
        // The first row of each group, and by key the groups that may be continued, the latest last.
        let mut first_rows: Vec<&OrderRow> = Vec::new();
        let mut groups_by_key: HashMap<_, Vec<usize>> = HashMap::new();
        let mut group_of_row = Vec::with_capacity(rows.len());
        for row in &rows {
            let candidates = groups_by_key.entry((row.group_key(), &row.header.store)).or_default();
            let mut recent = candidates.iter().rev().take(MAX_READING_LINES).copied();
            let group = recent.find(|group| self.continues(first_rows[*group], row)).unwrap_or_else(|| {
                candidates.push(first_rows.len());
                first_rows.push(row);
                first_rows.len() - 1
            });
            group_of_row.push(group);
        }
        let mut sizes = vec![0; first_rows.len()];
        group_of_row.iter().for_each(|group| sizes[*group] += 1);
        let mut groups: Vec<Vec<OrderRow>> = sizes.into_iter().map(Vec::with_capacity).collect();
        for (row, group) in rows.into_iter().zip(group_of_row) {
            groups[group].push(row);
        }
        groups
    }

    /// Returns true if two rows with the same key belong to one order.
    fn continues(&self, first_row: &OrderRow, row: &OrderRow) -> bool {
        let (first, header) = (&first_row.header, &row.header);
        let distance_ms = match first.time.zip(header.time) {
            Some((first, time)) => first.timestamp_ms().saturating_sub(time.timestamp_ms()).saturating_abs(),
            None => 0,
        };
        if row.change.is_some() || first_row.change.is_some() {
            false
        } else if first.customer != header.customer {
            // A row with a time but no customer is a guest's, who may have the same number in another store.
            let lacks_header = |header: &OrderHeader| header.customer.is_empty() && header.time.is_none();
            lacks_header(first) || lacks_header(header)
        } else if first.customer.is_empty() && first.visitor != header.visitor && distance_ms > 0 {
            false
        } else {
            let is_later_credit = !first.customer.is_empty() && (row.quantity < 0.0 || names_credit(row));
            distance_ms < MAX_ORDER_SPAN_MS || self.has_time_of_change || is_later_credit
        }
    }

    /// Keeps the last of several states of a line, or of an order, as overlapping exports in one file have them.
    fn drop_copies(&mut self, groups: &mut [Vec<OrderRow>]) {
        let is_adjacent = |first: &OrderRow, second: &OrderRow| first.header.first_line == second.header.first_line;
        let mut repeated = Vec::new();
        let mut scattered_count = 0;
        for (index, rows) in groups.iter_mut().enumerate().filter(|(_, rows)| rows.len() > 1) {
            if rows[0].key != LineKey::Product {
                let keys = rows.iter().map(|row| (row.key_text.as_str(), row.quantity < 0.0, names_credit(row)));
                let mut seen = HashSet::new();
                let mut is_last: Vec<bool> =
                    keys.rev().map(|key| key.0.is_empty() || key.1 || seen.insert(key)).collect();
                rows.retain(|_| is_last.pop().unwrap_or(true));
            }
            let mut runs = rows.chunk_by(is_adjacent);
            let (Some(last), Some(_)) = (runs.next_back(), runs.clone().next()) else { continue };
            let has_same_products = |run: &[OrderRow]| {
                let identity =
                    |row: &OrderRow| (row.product.clone(), row.key_text.clone(), row.quantity < 0.0, names_credit(row));
                run.iter().map(identity).eq(last.iter().map(identity))
            };
            if runs.all(has_same_products) {
                repeated.push((index, rows.len() - last.len()));
            } else if rows.iter().all(|row| row.quantity >= 0.0 && !names_credit(row)) {
                scattered_count += 1;
            }
        }
        // Where the rows of orders are scattered anyway, a product that comes twice was bought twice.
        if repeated.len() <= scattered_count {
            self.has_scattered_orders |= scattered_count > 0;
            return;
        }
        for (index, count) in repeated {
            self.warnings.record_many("left out, because a later part of the file has the order again", count as u64);
            groups[index].drain(..count);
        }
    }

    /// Returns the user under whom an order is stored.
    fn owner(&self, header: &OrderHeader, line_count: usize) -> docent_types::Result<UserId> {
        if !header.customer.is_empty() {
            return UserId::new(header.customer.as_str());
        }
        if !header.visitor.is_empty() {
            return UserId::new(format!("{VISITOR_ID_PREFIX}{}", header.visitor));
        }
        let warning = "the line has no user, so it is stored for the guest session:ID of its order or session";
        self.warnings.record_many(warning, line_count as u64);
        UserId::new(format!("{SESSION_USER_PREFIX}{}", header.number))
    }

    fn read_statuses(&mut self, rows: &[OrderRow]) -> Vec<RowStatus> {
        // A status that only one row has is the order's, unless the rows are those of a table of lines.
        let mut with_status = rows.iter().filter(|row| !row.statuses[0].is_empty());
        let only_row = with_status.next().filter(|row| row.key == LineKey::Product && with_status.next().is_none());
        let mut statuses = Vec::with_capacity(rows.len());
        for row in rows {
            let shared = only_row.unwrap_or(row);
            let marked = if row.mark.is_some() { row } else { shared };
            let texts =
                [&shared.statuses[0], if row.statuses[1].is_empty() { &shared.statuses[1] } else { &row.statuses[1] }];
            let candidates = texts.map(|text| (text, self.statuses.meaning(text)));
            let candidates = candidates.into_iter().chain(marked.mark.map(|mark| (texts[0], Some(mark))));
            // An order that was paid and then cancelled is marked as refunded too.
            let (text, meaning) = candidates
                .min_by_key(|(text, meaning)| match meaning {
                    Some(StatusMeaning::Unpaid) => 0,
                    Some(StatusMeaning::Cancelled) => 1,
                    Some(StatusMeaning::Returned) => 2,
                    None => 3,
                    Some(StatusMeaning::Sale) => 4 + u8::from(text.is_empty()),
                })
                .unwrap_or((texts[0], None));
            statuses.push(RowStatus { text: text.clone(), meaning, reversed_ms: marked.reversed_ms });
        }
        statuses
    }

    fn build(
        &mut self,
        sales: &[OrderRow],
        credits: &[OrderRow],
        matcher: &CatalogMatcher,
    ) -> docent_types::Result<ReadOrder> {
        let all_rows = || sales.iter().chain(credits);
        let first = all_rows().min_by_key(|row| row.header.customer.is_empty());
        let first = first.ok_or_else(|| docent_types::Error::invalid("order_id", "the order has no lines"))?;
        let header = &first.header;
        let time = all_rows().find_map(|row| row.header.time);
        if time.is_none() && self.has_time_column {
            self.warnings.record("the order has no timestamp, so it gets the file's default time");
        }
        let is_intact = self.damaged_numbers.as_ref().is_some_and(|numbers| !numbers.contains(&header.number));
        let is_whole = is_intact && !header.number.is_empty() && !sales.is_empty() && first.change.is_none();
        let mut order = Order::new(
            self.owner(header, sales.len() + credits.len())?,
            Some(header.number.clone()).filter(|number| !number.is_empty()),
            time.unwrap_or(OrderTime::Unknown(self.default_time_ms)),
            if is_whole { self.extent } else { Extent::Partial },
        );
        order.store = Some(header.store.clone()).filter(|store| !store.is_empty());
        order.currency = all_rows().find_map(|row| row.currency).map(|currency| currency.as_str().to_owned());
        order.changed_ms = all_rows().filter_map(|row| row.changed_ms).max();
        order.feed = self.feed;
        order.event_type.clone_from(&self.event_type);

        // A negative amount for something that was not bought is a voucher.
        let is_voucher = |row: &&OrderRow| {
            let is_bought = sales.iter().any(|sale| sale.product.own_id() == row.product.own_id());
            row.quantity > 0.0 && !names_credit(row) && !sales.is_empty() && !is_bought && row.header.time == time
        };
        let vouchers: f64 = credits.iter().filter(is_voucher).filter_map(|row| self.amounts.list_amount(row)).sum();
        let amounts =
            if sales.is_empty() { OrderAmounts::default() } else { self.amounts.read_order(sales, -vouchers) };
        self.has_spread_amounts |= amounts.is_spread;
        self.has_unconfirmed_spread |= amounts.is_spread && !amounts.is_confirmed;
        let statuses = self.read_statuses(sales);
        // The totals of an order that was changed afterwards need not be those of its lines.
        let is_plain = is_intact
            && credits.iter().all(|row| is_voucher(&row))
            && sales.iter().all(|row| row.quantity > 0.0 && row.returned_quantity == 0.0)
            && statuses.iter().all(|status| status.meaning.is_none_or(|meaning| meaning == StatusMeaning::Sale));
        let question = amounts.question.clone().filter(|_| is_plain && first.change != Some(ChangeKind::Deleted));

        let visitor = if header.customer.is_empty() { String::new() } else { header.visitor.clone() };
        let mut builder = OrderBuilder {
            read: ReadOrder { order, visitor, sums: Vec::new(), question },
            hashes: HashMap::new(),
            matcher,
        };
        for (index, (row, status)) in sales.iter().zip(&statuses).enumerate() {
            builder.add_sale(self, row, status, &amounts, index)?;
        }
        if let Some(status) = statuses.iter().find(|status| to_order_status(status.meaning) == OrderStatus::Sale)
            && amounts.order_refund > 0.0
        {
            builder.add_partial_refund(None, amounts.order_refund, status)?;
        }
        for row in credits.iter().filter(|row| !is_voucher(row)) {
            builder.add_credit(self, row)?;
        }
        let mut read = builder.read;
        // The ids of these lines have changed with the zone, so only their wall clock finds the stored ones.
        if self.has_converted_times && read.order.number.is_none() {
            read.order.time = self.to_wall_clock(read.order.time).unwrap_or(read.order.time);
        }
        Ok(read)
    }

    fn to_wall_clock(&self, time: OrderTime) -> Option<OrderTime> {
        let OrderTime::Exact(time_ms) = time else { return None };
        let offset_minutes = self.zone.as_ref()?.to_offset(Timestamp::from_millisecond(time_ms).ok()?).seconds() / 60;
        let wall_ms = time_ms + i64::from(offset_minutes) * 60_000;
        Some(OrderTime::Local { wall_ms, offset_minutes: offset_minutes as i16 })
    }

    /// Returns an order as it is sent.
    pub fn to_message(&self, mut read: ReadOrder) -> v1::Order {
        if self.applies_zone && matches!(read.order.time, OrderTime::Local { .. }) {
            read.order.time = OrderTime::Exact(self.instant_ms(read.order.time));
        }
        read.into()
    }

    /// Is called before rows are assembled for the second time.
    pub fn stop_counting_warnings(&mut self) {
        self.warnings = ImportWarnings::default();
    }

    fn instant_ms(&self, time: OrderTime) -> i64 {
        self.zone.as_ref().map_or(time, |zone| time.in_zone(zone)).timestamp_ms()
    }
}

/// Returns true for a status that says what a row of a ledger is, and not what has become of a line.
fn names_credit(row: &OrderRow) -> bool {
    !row.statuses[0].is_empty() && names::has(names::CREDIT_STATUSES, &row.statuses[0])
}

fn to_order_status(meaning: Option<StatusMeaning>) -> OrderStatus {
    match meaning {
        None | Some(StatusMeaning::Sale) => OrderStatus::Sale,
        Some(StatusMeaning::Unpaid) => OrderStatus::Removed,
        Some(StatusMeaning::Cancelled) => OrderStatus::Cancelled,
        Some(StatusMeaning::Returned) => OrderStatus::Returned,
    }
}

/// Takes the lines that do not fit into one reading out of an order, and returns them as further readings.
fn split_long_order(order: &mut Order) -> Vec<Order> {
    if order.event_count() <= MAX_READING_LINES {
        return Vec::new();
    }
    order.extent = Extent::Partial;
    let lines = std::mem::take(&mut order.lines);
    let refunds = std::mem::take(&mut order.refunds);
    let with_lines = lines.chunks(MAX_READING_LINES).map(|lines| Order { lines: lines.to_vec(), ..order.clone() });
    let with_refunds =
        refunds.chunks(MAX_READING_LINES).map(|refunds| Order { refunds: refunds.to_vec(), ..order.clone() });
    let mut parts: Vec<Order> = with_lines.chain(with_refunds).collect();
    if let Some(last) = parts.pop() {
        *order = last;
    }
    parts
}

/// Adds the rows of a group to their order.
struct OrderBuilder<'a> {
    read: ReadOrder,
    /// How often each line without an id has occurred. Each of them was paid for.
    hashes: HashMap<blake3::Hash, u64>,
    matcher: &'a CatalogMatcher,
}

impl OrderBuilder<'_> {
    fn add_sale(
        &mut self,
        assembler: &OrderAssembler,
        row: &OrderRow,
        status: &RowStatus,
        amounts: &OrderAmounts,
        index: usize,
    ) -> docent_types::Result<()> {
        let paid = amounts.paid[index];
        let mut refund = amounts.line_refunds.get(index).copied().unwrap_or(0.0);
        let mut line_status = to_order_status(status.meaning);
        if row.change == Some(ChangeKind::Deleted) {
            assembler.warnings.record("removed, because its row was deleted or replaced");
            line_status = OrderStatus::Removed;
        } else if line_status == OrderStatus::Sale && row.returned_quantity > 0.0 {
            refund = paid.unwrap_or(0.0) * row.returned_quantity / row.quantity.max(row.returned_quantity);
            if row.returned_quantity >= row.quantity {
                line_status = OrderStatus::Returned;
            }
        } else if line_status == OrderStatus::Sale && row.quantity == 0.0 {
            assembler.warnings.record("left out or removed, because the quantity is 0");
            line_status = OrderStatus::Removed;
        }
        let is_free_extra = paid == Some(0.0) && amounts.paid.iter().flatten().any(|other| *other > 0.0);
        let line = Line {
            paid: paid.map(|paid| round(paid) as f32),
            is_unchosen: is_free_extra || !row.parent.is_empty(),
            status: line_status,
            reversed_ms: status.reversed_ms,
            ..self.start_line(assembler, row, false, line_status)?
        };
        let is_sale = line_status == OrderStatus::Sale;
        self.add_to_sum(status, paid.filter(|_| is_sale).unwrap_or(0.0));
        if is_sale && refund > 0.0 {
            self.add_partial_refund(Some(&line), refund, status)?;
        }
        self.read.order.lines.push(line);
        Ok(())
    }

    /// Adds what a column says was paid back, for a line or for the whole order.
    fn add_partial_refund(&mut self, line: Option<&Line>, amount: f64, status: &RowStatus) -> docent_types::Result<()> {
        let order = &self.read.order;
        let mut hasher = blake3::Hasher::new();
        match line {
            Some(line) => hash_field(&mut hasher, line.event_id.as_str().as_bytes()),
            None => {
                let name = order.number.as_deref().unwrap_or(order.owner.as_str());
                hash_field(&mut hasher, format!("{name} {:?} {}", order.store, order.time.timestamp_ms()).as_bytes());
            }
        }
        let mut refund =
            Refund::new(line_id(&hasher)?, line.map(|line| line.item_id.clone()), Some(round(amount) as f32));
        refund.product = line.and_then(|line| line.product.clone());
        self.read.order.refunds.push(refund);
        self.add_to_sum(status, -amount);
        Ok(())
    }

    fn add_credit(&mut self, assembler: &mut OrderAssembler, row: &OrderRow) -> docent_types::Result<()> {
        let Some(status) = assembler.read_statuses(std::slice::from_ref(row)).pop() else { return Ok(()) };
        let list_amount = assembler.amounts.list_amount(row);
        let is_negative = row.quantity < 0.0 || list_amount.is_some_and(|amount| amount < 0.0);
        let mut positive = OrderRow { quantity: row.quantity.abs(), ..row.clone() };
        positive.amounts.iter_mut().flatten().for_each(|amount| *amount = amount.abs());
        let amount = assembler.amounts.read_order(&[positive], 0.0).paid[0];
        let refund_status = match to_order_status(status.meaning) {
            _ if row.change == Some(ChangeKind::Deleted) => OrderStatus::Removed,
            OrderStatus::Sale => OrderStatus::Returned,
            other => other,
        };
        let line = self.start_line(assembler, row, is_negative, refund_status)?;
        let own_time =
            row.header.time.filter(|time| *time != self.read.order.time).map(|time| assembler.instant_ms(time));
        let has_lines = !self.read.order.lines.is_empty();
        let after_order_ms = assembler.instant_ms(self.read.order.time).saturating_add(1);
        self.read.order.refunds.push(Refund {
            key: line.key,
            product: line.product,
            quantity: Some(row.quantity.abs() as f32).filter(|quantity| *quantity > 0.0 && has_lines),
            time_ms: status.reversed_ms.or(own_time).or((!is_negative).then_some(after_order_ms)),
            status: refund_status,
            context: line.context,
            ..Refund::new(line.event_id, Some(line.item_id), amount.map(|amount| round(amount) as f32))
        });
        let meaning =
            status.meaning.filter(|meaning| *meaning != StatusMeaning::Sale).or(Some(StatusMeaning::Returned));
        let revenue = amount.filter(|_| refund_status != OrderStatus::Removed).unwrap_or(0.0);
        self.add_to_sum(&RowStatus { meaning, ..status }, -revenue);
        Ok(())
    }

    /// Returns a line with its ids and its context.
    fn start_line(
        &mut self,
        assembler: &OrderAssembler,
        row: &OrderRow,
        is_negative: bool,
        status: OrderStatus,
    ) -> docent_types::Result<Line> {
        let own_id = row.product.own_id();
        let item_id = if own_id.is_empty() {
            assembler
                .warnings
                .record("the line has no product, so it keeps the item that it had, or counts only as revenue");
            UNKNOWN_PRODUCT_ID
        } else if status == OrderStatus::Removed {
            own_id
        } else {
            self.matcher.resolve(&row.product, &assembler.warnings).unwrap_or(own_id)
        };
        let lacks_id = row.product.id.is_empty() && (assembler.has_item_column || own_id.is_empty());
        Ok(Line {
            key: row.key,
            product: (item_id != own_id && !own_id.is_empty()).then(|| own_id.to_owned()),
            lacks_product_id: lacks_id && row.key != LineKey::Product,
            quantity: row.quantity.abs() as f32,
            context: row.context.clone(),
            ..Line::new(self.identify_line(assembler, row, is_negative)?, ItemId::new(item_id)?, None)
        })
    }

    /// Returns the id that all states of a line share. It depends neither on the catalog nor on the time zone.
    /// Changing what is hashed would store the lines of orders without a number again.
    fn identify_line(
        &mut self,
        assembler: &OrderAssembler,
        row: &OrderRow,
        is_negative: bool,
    ) -> docent_types::Result<EventId> {
        if row.key == LineKey::EventId {
            return EventId::new(row.key_text.as_str());
        }
        let header = &row.header;
        let mut hasher = blake3::Hasher::new();
        hash_field(&mut hasher, header.number.as_bytes());
        hash_field(&mut hasher, row.key_text.as_bytes());
        // A partial refund may repeat the id of the line that it refunds.
        hasher.update(&[u8::from(is_negative)]);
        let lacks_number = header.number.is_empty();
        if lacks_number {
            hash_field(&mut hasher, header.customer.as_bytes());
        } else if !header.store.is_empty() {
            hash_field(&mut hasher, header.store.as_bytes());
        }
        // Tills start their numbers anew, and exports those of their rows.
        let lacks_key = row.key == LineKey::Product;
        if if assembler.has_time_of_change { lacks_number && lacks_key } else { lacks_number || lacks_key } {
            hasher.update(&header.time.map_or(-1, OrderTime::timestamp_ms).to_le_bytes());
        }
        if lacks_key {
            hash_field(&mut hasher, row.product.own_id().as_bytes());
        }
        if lacks_key || is_negative || names_credit(row) {
            let count = self.hashes.entry(hasher.finalize()).or_default();
            if lacks_key || *count > 0 || !is_negative {
                hasher.update(&(*count + (assembler.part << 20)).to_le_bytes());
            }
            *count += 1;
        }
        line_id(&hasher)
    }

    fn add_to_sum(&mut self, status: &RowStatus, revenue: f64) {
        let ReadOrder { order, sums, .. } = &mut self.read;
        match sums.iter_mut().find(|sum| sum.status == status.text && sum.meaning == status.meaning) {
            Some(sum) => sum.revenue += revenue,
            None => {
                let currency = order.currency.clone();
                sums.push(OrderSum {
                    status: status.text.clone(),
                    meaning: status.meaning,
                    currency,
                    orders: 1,
                    revenue,
                });
            }
        }
    }
}

fn line_id(hasher: &blake3::Hasher) -> docent_types::Result<EventId> {
    EventId::new([LINE_ID_PREFIX, &hasher.finalize().to_hex()[..16]].concat())
}
