//! Tests typed orders from the shard's command to the results: readings, copies, undo, erasure and the migration.

use crate::customer::{Customer, DAY_MS, click_events, order_event};
use crate::support::{ALL_SLOTS, apply_users, hasher, user_id, user_shard};
use docent_feedback::purchases::purchased_items;
use docent_feedback::results::{ResultCounter, add_stored_results};
use docent_shard::lifecycle::digest::compute_digest;
use docent_types::append::{AppendPolicy, FoldStep};
use docent_types::command::{UserCommand, UserOutcome};
use docent_types::event::Event;
use docent_types::legacy::order_events;
use docent_types::line_marks::Standing;
use docent_types::order::{Extent, Line, LineKey, Order, OrderChange, OrderOutcome, OrderStatus, OrderTime, Refund};
use docent_types::order_line::OrderSource;
use docent_types::results::{OriginId, REVENUE_SCALE, ResultsQuery};
use docent_types::schema::orders::OrderSettings;
use docent_types::{EventId, ItemId, Slot};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use std::collections::BTreeSet;

const HOUR_MS: i64 = DAY_MS / 24;
const ITEMS: [&str; 3] = ["shirt/m", "shirt/l", "tea"];

fn id(text: &str) -> EventId {
    EventId::new(text).unwrap()
}

/// Returns a reading of the order `first`, which was placed on day 1.
fn reading(extent: Extent, lines: &[(&str, f32)]) -> Order {
    let line =
        |&(item, paid): &(&str, f32)| Line::new(id(&format!("ol~{item}")), ItemId::new(item).unwrap(), Some(paid));
    let order = Order::new(user_id(0), Some("first".to_owned()), OrderTime::Exact(DAY_MS), extent);
    Order { lines: lines.iter().map(line).collect(), ..order }
}

fn whole(import: u32, lines: &[(&str, f32)]) -> Order {
    Order { import: Some(import), ..reading(Extent::WholeWithImport, lines) }
}

fn keyed(feed: u16, key: &str, item: &str, paid: f32) -> Order {
    let mut order = Order { feed, ..reading(Extent::Partial, &[(item, paid)]) };
    (order.lines[0].event_id, order.lines[0].key) = (id(key), LineKey::LineId);
    order
}

fn changed(hour: i64, order: Order) -> Order {
    Order { changed_ms: Some(DAY_MS + hour * HOUR_MS), ..order }
}

fn refund(name: &str, item: Option<&str>, amount: f32) -> Order {
    let refund = Refund::new(id(name), item.map(|item| ItemId::new(item).unwrap()), Some(amount));
    Order { refunds: vec![Refund { time_ms: Some(5 * DAY_MS), ..refund }], ..reading(Extent::Partial, &[]) }
}

fn report(event_type: &str, item: &str, value: f32) -> Event {
    Event { event_id: id(&format!("{event_type}-{item}")), ..order_event(1, event_type, item, "first", Some(value)) }
}

#[derive(Default)]
struct Shop {
    customer: Customer,
    undone_imports: Vec<u32>,
    command_count: u64,
}

impl Shop {
    fn apply(&mut self, command: UserCommand) -> UserOutcome {
        self.command_count += 1;
        apply_users(&mut self.customer.state, 1_000 + self.command_count, &[command], 1).remove(0).outcome
    }

    fn write(&mut self, order: Order) -> OrderOutcome {
        let preview = user_shard().preview_orders(&self.customer.state, std::slice::from_ref(&order)).unwrap();
        assert_eq!(self.apply(UserCommand::WriteOrders(vec![order])), UserOutcome::Orders(preview.clone()));
        preview[0].clone()
    }

    fn send(&mut self, mut event: Event) {
        event.read_reserved_keys();
        let number = event.context.get("order_id").cloned();
        event.kind.change_order(|line| line.order_session = number);
        self.apply(UserCommand::append(&[event], AppendPolicy::Keep));
    }

    /// Undoes an import as a gateway does, and returns the number of restored events.
    fn undo(&mut self, import: u32) -> u64 {
        let undone_imports = self.undone_imports.clone();
        let restore = |is_dry_run| UserCommand::RestoreReplaced {
            import,
            undone_imports: undone_imports.clone(),
            slots: ALL_SLOTS,
            is_dry_run,
        };
        let announced = self.apply(restore(true));
        assert_eq!(self.apply(restore(false)), announced);
        self.undone_imports.push(import);
        let is_undone = |event: &Event| {
            event.import.is_some() && event.imports().all(|number| self.undone_imports.contains(&number))
        };
        let ids = self.events().into_iter().filter(is_undone).map(|event| event.event_id).collect();
        self.apply(UserCommand::UndoEvents { events: vec![(user_id(0), ids)] });
        let UserOutcome::Restored(restored) = announced else { panic!("{announced:?}") };
        restored.event_count
    }

    /// Erases the customer as a leader does.
    fn erase(&mut self) {
        let erasure = UserCommand::DeleteUser { user_id: user_id(0), erased_ms: 9 * DAY_MS, max_valid_time_ms: None };
        let state = &self.customer.state;
        let command = self.with_counter(|counter| counter.keep_results(state, ALL_SLOTS, erasure)).unwrap();
        self.apply(command);
    }

    fn correct_erased(&mut self, order: Order) {
        let holder = hasher().order_holder(user_id(0).as_str());
        let orders = user_shard().anonymize_orders(&self.customer.state, &[(holder, order)]).unwrap();
        let command = Box::new(UserCommand::CorrectErasedOrders(orders));
        self.apply(UserCommand::KeepResults { slot: Slot(0), contributions: Vec::new(), command });
    }

    /// Folds the events of format 35.
    fn migrate(&mut self) {
        let fold = FoldStep::Fold { user_ids: vec![user_id(0)], after: None, through: None, next_slot: None };
        self.apply(UserCommand::FoldEvents(FoldStep::Begin));
        self.apply(UserCommand::FoldEvents(fold));
    }

    fn events(&self) -> Vec<Event> {
        user_shard().events_after(&self.customer.state, &user_id(0), None, (1_000, usize::MAX)).unwrap().0
    }

    /// Returns the ids, types and values of the events.
    fn contents(&self) -> Vec<(String, String, Option<f32>)> {
        self.events()
            .into_iter()
            .map(|event| (event.event_id.to_string(), event.event_type.to_string(), event.value))
            .collect()
    }

    fn with_counter<T>(&self, read: impl FnOnce(ResultCounter<'_>) -> T) -> T {
        let product_id = |item: ItemId| ItemId::new(item.as_str().split('/').next().unwrap()).unwrap();
        read(ResultCounter { shard: &user_shard(), schema: &self.customer.schema, product_id: &product_id })
    }

    fn revenue_of(&self, origin: OriginId) -> f64 {
        let query = ResultsQuery {
            first_day: 0,
            last_day: 100,
            by_day: false,
            by_origin: false,
            by_item: false,
            origins: None,
            item_id: None,
        };
        let state = &self.customer.state;
        let results = self.with_counter(|counter| counter.count_slots(state, ALL_SLOTS)).unwrap().read(&query);
        let results = add_stored_results(state, ALL_SLOTS, &query, results).unwrap();
        let totals = results.totals.iter().filter(|(key, _)| key.origin == origin);
        (totals.map(|(_, counts)| counts.revenue).sum::<i64>() as f64 / REVENUE_SCALE * 100.0).round() / 100.0
    }

    fn revenue(&self) -> f64 {
        self.revenue_of(OriginId::SHOP)
    }

    fn credited(&self) -> f64 {
        self.revenue_of(OriginId::ALL_LISTS)
    }

    fn click(&mut self, timestamp_ms: i64) -> Event {
        let [_, click] = click_events(0, "shirt/m", 0);
        self.send(Event { timestamp_ms, ..click.clone() });
        click
    }
}

#[test]
fn a_whole_reading_replaces_its_order_and_an_undo_restores_it() {
    let mut shop = Shop::default();
    assert_eq!(shop.write(whole(1, &[("shirt/m", 40.0), ("tea", 5.0)])).change, OrderChange::Added);
    let first = shop.contents();
    let outcome = shop.write(whole(2, &[("shirt/l", 40.0), ("tea", 7.0)]));
    assert_eq!((outcome.change, outcome.removed_count, outcome.revenue_change), (OrderChange::Changed, 1, 2_000));
    assert_eq!(shop.revenue(), 47.0);
    assert_eq!(shop.write(whole(3, &[("shirt/l", 40.0), ("tea", 7.0)])).change, OrderChange::Unchanged);

    assert_eq!(shop.undo(3), 0);
    assert_eq!(shop.revenue(), 47.0);
    assert_eq!(shop.undo(2), 2);
    assert_eq!(shop.contents(), first);
    shop.undo(1);
    assert_eq!(shop.contents(), []);
}

#[test]
fn imports_can_be_undone_in_any_order() {
    for order in [[1, 2, 3], [2, 1, 3], [2, 3, 1], [1, 3, 2]] {
        let mut shop = Shop::default();
        for import in 1..=3 {
            shop.write(whole(import, &[("tea", import as f32)]));
        }
        for (step, import) in order.into_iter().enumerate() {
            shop.undo(import);
            let newest = order[step + 1..].iter().max().map_or(0.0, |import| f64::from(*import));
            assert_eq!(shop.revenue(), newest, "{order:?} {step}");
        }
        assert_eq!(shop.contents(), [], "{order:?}");
    }
}

#[test]
fn an_undo_brings_back_no_line_that_a_later_import_lacks_too() {
    let mut shop = Shop::default();
    for (import, item) in [(1, "shirt/m"), (2, "shirt/l"), (3, "shirt/l")] {
        shop.write(whole(import, &[(item, 40.0 + import.min(2) as f32)]));
    }
    shop.undo(2);
    assert_eq!(shop.revenue(), 42.0);
    shop.undo(3);
    assert_eq!(shop.revenue(), 41.0);
}

#[test]
fn an_order_that_is_refunded_as_a_whole_is_not_bought_again() {
    let mut shop = Shop::default();
    shop.write(whole(1, &[("shirt/m", 40.0), ("tea", 5.0)]));
    let purchased = |shop: &Shop| {
        purchased_items(&shop.customer.activity(), None, shop.customer.interpretation(400)).unwrap().len()
    };
    shop.write(refund("r1", None, 20.0));
    assert_eq!(purchased(&shop), 2);
    shop.write(refund("r2", None, 25.0));
    assert_eq!(purchased(&shop), 0);
}

#[test]
fn a_number_that_a_till_uses_again_the_next_morning_is_another_order() {
    let mut shop = Shop::default();
    for (import, hour, item) in [(1, 10, "tea"), (2, 33, "shirt/m")] {
        let time = OrderTime::Local { wall_ms: hour * HOUR_MS, offset_minutes: 0 };
        shop.write(Order { time, ..whole(import, &[(item, 5.0)]) });
    }
    assert_eq!(shop.revenue(), 10.0);
}

#[test]
fn the_scattered_rows_of_one_file_add_up() {
    let mut shop = Shop::default();
    shop.write(whole(1, &[("shirt/m", 40.0)]));
    shop.write(whole(1, &[("tea", 5.0)]));
    assert_eq!(shop.revenue(), 45.0);
}

#[test]
fn two_tables_with_other_line_ids_count_once_and_two_lines_of_one_table_twice() {
    let mut shop = Shop::default();
    shop.write(keyed(1, "a1", "tea", 5.0));
    assert_eq!(shop.write(keyed(2, "b1", "tea", 5.0)).change, OrderChange::Unchanged);
    assert_eq!(shop.revenue(), 5.0);
    shop.write(keyed(1, "a2", "tea", 6.0));
    assert_eq!(shop.revenue(), 11.0);
}

#[test]
fn a_deleted_line_lets_no_copy_count_and_no_older_reading_bring_it_back() {
    let mut shop = Shop::default();
    shop.send(report("purchase", "tea", 5.0));
    shop.write(changed(1, whole(1, &[("tea", 5.0)])));
    let mut deletion = changed(2, keyed(1, "a1", "tea", 5.0));
    deletion.lines[0].status = OrderStatus::Removed;
    shop.write(deletion);
    assert_eq!(shop.revenue(), 0.0);
    shop.write(changed(1, whole(2, &[("tea", 5.0)])));
    assert_eq!(shop.revenue(), 0.0);
}

#[test]
fn a_line_that_a_connector_deletes_by_its_id_lets_no_copy_count() {
    let mut shop = Shop::default();
    shop.send(report("purchase", "tea", 5.0));
    let mut order = keyed(1, "a1", "tea", 5.0);
    shop.write(order.clone());
    order.lines[0].status = OrderStatus::Removed;
    shop.apply(UserCommand::append(&order.to_events().unwrap(), AppendPolicy::Replace));
    assert_eq!(shop.revenue(), 0.0);
}

#[test]
fn a_reinstatement_outlasts_an_old_cancellation() {
    let mut shop = Shop::default();
    shop.write(whole(1, &[("tea", 5.0)]));
    shop.send(report("cancel", "tea", 5.0));
    shop.write(whole(2, &[("tea", 5.0)]));
    assert_eq!(shop.revenue(), 0.0);
    shop.write(Order { status: OrderStatus::Cancelled, ..reading(Extent::Partial, &[]) });
    shop.write(whole(3, &[("tea", 5.0)]));
    assert_eq!(shop.revenue(), 5.0);
}

#[test]
fn a_reinstatement_outlasts_the_collectors_cancellation_and_keeps_its_refunds_once() {
    let reported = |order: Order| Order { is_report: true, import: None, ..order };
    let mut shop = Shop::default();
    let mut line = reported(keyed(0, "reported", "tea", 9.0));
    shop.write(line.clone());
    shop.write(reported(refund("r1", Some("tea"), 1.0)));
    shop.write(reported(refund("r2", Some("tea"), 1.0)));
    line.status = OrderStatus::Cancelled;
    shop.write(line);
    shop.write(Order { status: OrderStatus::Cancelled, ..whole(1, &[("tea", 9.0)]) });
    shop.write(whole(2, &[("tea", 9.0)]));
    assert_eq!(shop.revenue(), 7.0);
    shop.write(refund("sum", Some("tea"), 2.0));
    assert_eq!(shop.revenue(), 7.0);
}

#[test]
fn equal_refunds_are_two_and_one_that_two_sources_know_is_one() {
    let mut shop = Shop::default();
    shop.write(refund("early", None, 9.0));
    shop.write(whole(1, &[("shirt/m", 40.0), ("tea", 5.0)]));
    assert_eq!(shop.revenue(), 36.0);
    shop.send(Event { timestamp_ms: 5 * DAY_MS, ..report("refund", "shirt/m", 9.0) });
    assert_eq!(shop.revenue(), 36.0);
    for name in ["r1", "r2", "r2"] {
        shop.write(refund(name, Some("tea"), 1.0));
    }
    assert_eq!(shop.revenue(), 34.0);
}

/// The sources of refunds. The last two have a copy of the line too.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Refunder {
    Api,
    Backend,
    Collector,
    Table,
}

impl Shop {
    /// Reports that 10 were paid back for the tea.
    fn refund_by(&mut self, source: Refunder, time_ms: i64, refund_id: Option<&str>) {
        let name = format!("{source:?}-{time_ms}");
        let mut order = refund(&name, Some("tea"), 10.0);
        order.refunds[0].time_ms = Some(time_ms);
        order.refunds[0].context.extend(refund_id.map(|id| ("refund_id".to_owned(), id.to_owned())));
        match source {
            Refunder::Api => drop(self.write(Order { feed: 7, ..order })),
            Refunder::Table => drop(self.write(order)),
            Refunder::Collector => {
                self.write(Order { is_report: true, ..keyed(1, "reported", "tea", 100.0) });
                self.write(Order { is_report: true, changed_ms: Some(time_ms), ..order });
            }
            Refunder::Backend => {
                let mut event = Event { event_id: id(&name), timestamp_ms: time_ms, ..report("refund", "tea", 10.0) };
                event.context.append(&mut order.refunds[0].context);
                self.send(event);
            }
        }
    }
}

#[test]
fn equal_refunds_of_two_sources_are_told_apart_by_their_ids_or_else_their_times() {
    let sources = [Refunder::Api, Refunder::Backend, Refunder::Collector, Refunder::Table];
    let pairs = sources.into_iter().flat_map(|first| sources.map(|second| (first, second)));
    for (first, second) in pairs.filter(|(first, second)| first != second) {
        for (delay_ms, ids, revenue) in [
            (60_000, [None, None], 90.0),
            (2 * HOUR_MS, [None, None], 80.0),
            (2 * DAY_MS, [Some("r1"), None], 80.0),
            (2 * DAY_MS, [Some("r1"), Some("r1")], 90.0),
            (60_000, [Some("r1"), Some("r2")], 80.0),
        ] {
            let mut shop = Shop::default();
            shop.write(whole(1, &[("tea", 100.0)]));
            for _attempt in 0..2 {
                shop.refund_by(first, 3 * DAY_MS, ids[0]);
                shop.refund_by(second, 3 * DAY_MS + delay_ms, ids[1]);
                assert_eq!(shop.revenue(), revenue, "{first:?} {second:?} {delay_ms} {ids:?}");
            }
        }
    }
}

#[test]
fn a_column_of_refunds_includes_those_up_to_its_last_change() {
    for source in [Refunder::Api, Refunder::Backend, Refunder::Collector] {
        for (changed_day, revenue) in [(None, 90.0), (Some(1), 90.0), (Some(3), 80.0), (Some(6), 90.0)] {
            let mut shop = Shop::default();
            let refunds = vec![Refund::new(id("sum"), Some(ItemId::new("tea").unwrap()), Some(10.0))];
            shop.write(Order {
                refunds,
                changed_ms: changed_day.map(|day| day * DAY_MS),
                ..whole(1, &[("tea", 100.0)])
            });
            shop.refund_by(source, 5 * DAY_MS, None);
            assert_eq!(shop.revenue(), revenue, "{source:?} {changed_day:?}");
        }
    }
}

#[test]
fn a_report_keeps_its_credit_and_takes_the_amount_that_was_paid() {
    let mut shop = Shop::default();
    let recommendation_id = shop.click(DAY_MS + 1).recommendation_id;
    shop.send(Event { recommendation_id, timestamp_ms: DAY_MS + 2, ..report("purchase", "shirt/m", 50.0) });
    shop.write(whole(1, &[("shirt/m", 40.0)]));
    assert_eq!((shop.revenue(), shop.credited()), (40.0, 40.0));
    let standings = Vec::from_iter(shop.events().iter().filter_map(|event| event.order()?.marks.standing));
    assert_eq!(standings, [Standing::Copy, Standing::CountsAs(40f32.to_bits())]);

    shop.send(report("checkout", "shirt/m", 50.0));
    assert_eq!(shop.revenue(), 40.0);
    shop.undo(1);
    assert_eq!((shop.revenue(), shop.credited()), (50.0, 50.0));
}

#[test]
fn a_source_that_names_the_product_repeats_the_one_that_names_its_variant() {
    let mut shop = Shop::default();
    shop.write(keyed(1, "a1", "shirt/m", 40.0));
    shop.send(report("purchase", "shirt", 50.0));
    shop.send(report("purchase", "tea", 5.0));
    assert_eq!(shop.revenue(), 45.0);
}

#[test]
fn a_date_covers_its_day_and_a_zone_that_is_named_later_corrects_a_local_time() {
    let clicked_ms = DAY_MS + 15 * HOUR_MS;
    let mut shop = Shop::default();
    shop.click(clicked_ms);
    shop.write(Order { time: OrderTime::Date(DAY_MS), ..whole(1, &[("shirt/m", 40.0)]) });
    assert_eq!(shop.credited(), 40.0);

    let mut shop = Shop::default();
    shop.click(clicked_ms);
    let time = OrderTime::Local { wall_ms: clicked_ms - 4 * HOUR_MS, offset_minutes: 0 };
    shop.write(Order { time, ..whole(1, &[("shirt/m", 40.0)]) });
    assert_eq!(shop.credited(), 0.0);
    shop.customer.schema.orders =
        Some(OrderSettings { time_zone: Some("America/New_York".to_owned()), ..Default::default() });
    assert_eq!(shop.credited(), 40.0);

    let time = OrderTime::Local { wall_ms: clicked_ms - 4 * HOUR_MS, offset_minutes: -300 };
    let mut again = Order { time, import: Some(2), ..reading(Extent::Partial, &[("shirt/m", 40.0)]) };
    again.lines[0].event_id = id("ol~in-zone");
    shop.write(again);
    assert_eq!((shop.revenue(), shop.credited()), (40.0, 40.0));
}

#[test]
fn an_order_without_a_number_counts_once_when_its_ids_change_with_the_zone() {
    let read = |wall_hour: i64, offset_minutes: i16| {
        let time = OrderTime::Local { wall_ms: DAY_MS + wall_hour * HOUR_MS, offset_minutes };
        let name = format!("ol~{}", time.timestamp_ms());
        let refund = Refund::new(id(&format!("{name}-refund")), Some(ItemId::new("tea").unwrap()), Some(2.0));
        Order { number: None, time, refunds: vec![refund], import: Some(1), ..keyed(1, &name, "tea", 9.0) }
    };
    for is_format_35 in [false, true] {
        let mut shop = Shop::default();
        if is_format_35 {
            shop.apply(UserCommand::ReplaceEvents { events: order_events(&read(8, 0)).unwrap() });
        } else {
            shop.write(read(8, 0));
        }
        for offset_minutes in [-300, -300, 120] {
            shop.write(read(8, offset_minutes));
            assert_eq!((shop.revenue(), shop.contents().len()), (7.0, 2), "{is_format_35} {offset_minutes}");
        }
        shop.write(read(6, 120));
        assert_eq!(shop.revenue(), 14.0);
    }
}

#[test]
fn a_cancellation_after_an_erasure_corrects_the_results_and_no_id_stays() {
    let mut shop = Shop::default();
    shop.click(DAY_MS - 1);
    shop.write(whole(1, &[("shirt/m", 30.0), ("tea", 5.0)]));
    let order = whole(2, &[("shirt/m", 40.0), ("tea", 5.0)]);
    shop.write(order.clone());
    shop.erase();
    assert_eq!((shop.revenue(), shop.credited()), (45.0, 40.0));
    assert!(shop.write(order.clone()).refusal.is_some());

    let cancelled = Order { status: OrderStatus::Cancelled, ..order.clone() };
    for (order, revenue) in [(cancelled.clone(), 0.0), (cancelled, 0.0), (order, 45.0)] {
        shop.correct_erased(order);
        assert_eq!((shop.revenue(), shop.credited()), (revenue, f64::min(revenue, 40.0)));
    }
    let scan = docent_shard::StateView::scan(&shop.customer.state, b"", None, &mut |_, value| {
        let text = String::from_utf8_lossy(value);
        assert!(!["first", "shirt", "ol~"].iter().any(|id| text.contains(id)), "{text}");
        Ok(std::ops::ControlFlow::Continue(()))
    });
    scan.unwrap();
}

#[test]
fn every_order_of_an_erased_customer_can_be_corrected_however_old_or_long() {
    let items = Vec::from_iter((0..1_200).map(|number| format!("item-{number}")));
    let mut lines = Vec::from_iter(items.iter().map(|item| (item.as_str(), 1.0)));
    lines.push(("shirt/m", 40.0));
    let mut orders = vec![whole(1, &lines)];
    for number in 0..100 {
        let (name, time) = (format!("order-{number}"), OrderTime::Exact(2 * DAY_MS + number * HOUR_MS));
        orders.push(Order { number: Some(name.clone()), time, ..keyed(0, &name, "tea", 5.0) });
    }
    let mut shop = Shop::default();
    shop.click(DAY_MS - 1);
    shop.apply(UserCommand::WriteOrders(orders.clone()));
    shop.erase();
    assert_eq!((shop.revenue(), shop.credited()), (1_740.0, 40.0));

    shop.correct_erased(whole(2, &lines[200..]));
    assert_eq!(shop.revenue(), 1_540.0);
    for order in orders {
        shop.correct_erased(Order { status: OrderStatus::Cancelled, ..order });
    }
    assert_eq!((shop.revenue(), shop.credited()), (0.0, 0.0));
}

#[test]
fn the_lines_of_format_35_keep_their_revenue_and_their_ids() {
    let file = whole(1, &[("shirt/m", 40.0), ("tea", 5.0)]);
    let mut shop = Shop::default();
    shop.apply(UserCommand::ReplaceEvents { events: order_events(&file).unwrap() });
    shop.apply(UserCommand::Append { events: vec![report("purchase", "shirt/m", 50.0)], received_ms: 0 });
    let stored = shop.contents();
    assert_eq!(shop.revenue(), 45.0);
    assert!(shop.events().iter().all(|event| event.order().is_none_or(|line| line.marks == Default::default())));

    let digest = |shop: &Shop| compute_digest(&shop.customer.state, &|| false).unwrap().unwrap().content;
    let unsettled = digest(&shop);
    shop.migrate();
    assert!(shop.events().iter().all(|event| event.order().is_some_and(|line| line.marks.standing.is_some())));
    assert_eq!(digest(&shop), unsettled);
    assert_eq!(shop.revenue(), 45.0);

    let outcome = shop.write(Order { import: Some(2), ..file });
    assert_eq!((outcome.change, outcome.was_legacy_sale), (OrderChange::Unchanged, true));
    assert_eq!((shop.revenue(), shop.contents()), (45.0, stored));
    shop.undo(2);
    shop.undo(1);
    assert_eq!(shop.revenue(), 50.0);
}

#[test]
fn a_message_that_format_35_has_stored_counts_once_when_it_is_sent_again() {
    let mut event = Event { session_id: Some("first".into()), context: [].into(), ..report("purchase", "tea", 5.0) };
    event.context.extend(OrderSource::Collector.context_entry());
    event.read_reserved_keys();
    let mut shop = Shop::default();
    shop.apply(UserCommand::Append { events: vec![event], received_ms: 0 });
    let outcome = shop.write(Order { is_report: true, ..keyed(1, "part", "tea", 5.0) });
    assert_eq!((outcome.change, shop.revenue()), (OrderChange::Unchanged, 5.0));
}

#[test]
fn a_partial_refund_of_format_35_takes_only_its_amount_before_and_after_the_migration() {
    for reported_price in [None, Some(8.0)] {
        let mut file = whole(1, &[("shirt/m", 40.0)]);
        file.refunds = refund("r1", Some("shirt/m"), 10.0).refunds;
        let purchase = Event { value: reported_price, ..report("purchase", "shirt/m", 0.0) };
        let mut shop = Shop::default();
        shop.apply(UserCommand::ReplaceEvents { events: order_events(&file).unwrap() });
        shop.apply(UserCommand::Append { events: vec![purchase], received_ms: 0 });
        assert_eq!(shop.revenue(), 30.0);
        shop.migrate();
        assert_eq!(shop.revenue(), 30.0);
    }
}

/// A state of the order in the shop's books: the amount of each item that it has, and whether it is cancelled.
type Version = ([Option<u8>; 3], bool);

#[derive(Clone, Copy, Debug)]
enum Arrival {
    File(usize),
    Database(usize),
    /// The backend reports a line of the first version, at its price before discounts.
    Report(usize),
    Refund(usize),
}

fn any_history() -> impl Strategy<Value = (Vec<Version>, Vec<Arrival>)> {
    let amounts = prop::array::uniform3(prop::option::weighted(0.7, 20..60u8));
    let version =
        (amounts.prop_filter("an order has a line", |amounts| amounts != &[None; 3]), prop::bool::weighted(0.25));
    let arrival = prop_oneof![
        (0..4usize).prop_map(Arrival::File),
        (0..4usize).prop_map(Arrival::Database),
        (0..3usize).prop_map(Arrival::Report),
        (0..2usize).prop_map(Arrival::Refund),
    ];
    (prop::collection::vec(version, 4), prop::collection::vec(arrival, 1..12))
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    /// The newest version counts, less each refund once. Reports count only until the books have been read.
    #[test]
    fn the_revenue_is_that_of_the_newest_reading_and_an_undo_takes_its_import_back((versions, arrivals) in any_history()) {
        let mut shop = Shop::default();
        let (mut newest, mut reports, mut refunds) = (None, BTreeSet::new(), BTreeSet::new());
        for (import, arrival) in (1..).zip(arrivals) {
            match arrival {
                Arrival::Report(item) if versions[0].0[item].is_some() => {
                    shop.send(report("purchase", ITEMS[item], 100.0));
                    reports.insert(item);
                }
                Arrival::Report(_) => {}
                Arrival::Refund(number) => {
                    shop.write(refund(&format!("r{number}"), None, 3.0));
                    refunds.insert(number);
                }
                Arrival::File(number) | Arrival::Database(number) => {
                    let (amounts, is_cancelled) = versions[number];
                    let lines = Vec::from_iter(ITEMS.into_iter().zip(amounts).filter_map(|(item, paid)| Some((item, f32::from(paid?)))));
                    let mut order = changed(number as i64, whole(import, &lines));
                    order.status = if is_cancelled { OrderStatus::Cancelled } else { OrderStatus::Sale };
                    if matches!(arrival, Arrival::Database(_)) {
                        (order.feed, order.extent) = (1, Extent::Whole);
                        for line in &mut order.lines {
                            (line.event_id, line.key) = (id(&format!("row-{}", line.item_id)), LineKey::LineId);
                        }
                    }
                    let before = (shop.revenue(), shop.contents());
                    let mut undone = Shop { command_count: shop.command_count, ..Shop::default() };
                    undone.customer.state = shop.customer.state.clone();
                    undone.write(order.clone());
                    undone.undo(import);
                    prop_assert_eq!((undone.revenue(), undone.contents()), before);
                    shop.write(order);
                    newest = newest.max(Some(number));
                }
            }
            let paid = match newest.map(|number| versions[number]) {
                None => 100.0 * reports.len() as f64,
                Some((_, true)) => 0.0,
                Some((amounts, false)) => amounts.into_iter().flatten().map(f64::from).sum(),
            };
            prop_assert_eq!(shop.revenue(), (paid - 3.0 * refunds.len() as f64).max(0.0));
        }
    }
}
