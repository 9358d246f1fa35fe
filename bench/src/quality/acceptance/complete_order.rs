//! Section `complete-order`: predicts a hidden line of a later order from up to three of its other lines.

use crate::dataset_dir;
use crate::quality::QualityArgs;
use crate::quality::acceptance::baselines::top_scored;
use crate::quality::acceptance::protocol::{DAY_MS, EvaluationProtocol, ProtocolCluster, TestCase, item_ids};
use crate::quality::datasets::{self, IdNumbering, ONLINE_RETAIL};
use crate::quality::scoring::{HR_10, QualityReport, QualityRequirement, ScoresByUser};
use anyhow::{Context, Result};
use docent_chaos::corpus::{CorpusEvent, seeded_random};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

const K: usize = 10;
const TEST_START: &str = "2011-11-10";
/// Validation tests on a period of this length that ends at [`TEST_START`].
const VALIDATION_PERIOD_MS: i64 = 30 * DAY_MS;
const MAX_BASKET_ITEMS: usize = 3;
/// The verdict hides so many lines of each order in turn. With one, the choice of that line would be most of the noise.
const MAX_HIDDEN_LINES: usize = 8;
/// The stock code of postage. It is trained on and can be in a basket, but predicting it helps no shop. It is therefore
/// never the hidden line, and takes no place in the baseline's lists.
const POSTAGE_CODE: &str = "POST";

pub(crate) fn online_retail(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    let path = dataset_dir::require_path(ONLINE_RETAIL)?.join("transactions.csv.gz");
    let file = std::fs::File::open(&path).with_context(|| path.display().to_string())?;
    let mut items = IdNumbering::default();
    let orders =
        read_orders(flate2::read::GzDecoder::new(file), &mut items).with_context(|| path.display().to_string())?;
    let (mut protocol, test_orders) = split_orders(&orders, datasets::parse_utc_ms(TEST_START)?, args.validation);
    let postage = items.number_of(POSTAGE_CODE);
    protocol.cases.retain(|case| !case.relevant_items.contains(&postage));
    protocol.sample(args, usize::MAX);
    if let Some(path) = &args.write_split {
        return protocol.write_split(path, &[postage]);
    }
    let order_count = args.users.map_or(usize::MAX, |count| count as usize);
    let lines = HiddenLines::new(test_orders.iter().take(order_count), postage);
    let co_occurrence = OrderCoOccurrence::new(&protocol.events);
    let baseline =
        lines.mean_by_order(lines.protocol.score_baseline(|basket| co_occurrence.recommend(basket, postage)));
    let requirement = QualityRequirement::ClearlyWinWithTarget(0.210);

    let mut run = ProtocolCluster::start(args, &protocol)?;
    run.train(report, &args.train_args)?;
    let basket = lines.score_served(&run, &[])?;
    report.print_title("What completes an order", basket.len());
    report.compare(HR_10, ("plain basket", &basket), ("same orders", &baseline), requirement);
    let bought_together = [("list", json!("bought_together")), ("backfill", json!(true))];
    let together = lines.score_served(&run, &bought_together)?;
    report.compare(HR_10, ("bought together", &together), ("same orders", &baseline), requirement);
    run.ablate("complete-order", &[])?;
    run.ablate("complete-order, bought together", &bought_together)
}

/// Several cases for each test order. They are not independent, so an order counts once, with their mean.
struct HiddenLines {
    protocol: EvaluationProtocol,
    /// For each case, the index of its order.
    order_indexes: Vec<u32>,
}

impl HiddenLines {
    fn new<'a>(orders: impl Iterator<Item = &'a Vec<u32>>, postage: u32) -> HiddenLines {
        let mut cases = Vec::new();
        let mut order_indexes = Vec::new();
        for (order_index, items) in (0..).zip(orders) {
            for position in (0..items.len()).filter(|position| items[*position] != postage).take(MAX_HIDDEN_LINES) {
                cases.push(hide_line(items, position));
                order_indexes.push(order_index);
            }
        }
        HiddenLines { protocol: EvaluationProtocol::new(Vec::new(), 0, cases, K), order_indexes }
    }

    fn score_served(&self, run: &ProtocolCluster<'_>, options: &[(&str, Value)]) -> Result<ScoresByUser> {
        let lists = run.cluster.send_queries(&self.protocol.requests(options))?;
        Ok(self.mean_by_order(self.protocol.score(&lists)))
    }

    fn mean_by_order(&self, scores_by_case: ScoresByUser) -> ScoresByUser {
        let mut sums = ScoresByUser::new();
        for (case_index, metrics) in scores_by_case {
            let sum = sums.entry(self.order_indexes[case_index as usize]).or_default();
            *sum = sum.plus(metrics);
        }
        sums.into_iter().map(|(order_index, sum)| (order_index, sum.means())).collect()
    }
}

/// Hides one of an order's items. The basket has those that follow it, and then the first ones.
fn hide_line(items: &[u32], position: usize) -> TestCase {
    let others = items[position + 1..].iter().chain(&items[..position]);
    let basket: Vec<u32> = others.copied().take(MAX_BASKET_ITEMS).collect();
    let request = json!({ "item_ids": item_ids(&basket) });
    TestCase { request, known_items: basket, relevant_items: [items[position]].into() }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct InvoiceLine {
    invoice_no: String,
    stock_code: String,
    quantity: i64,
    invoice_date: String,
    #[serde(rename = "CustomerID")]
    customer: Option<u32>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct OrderKey {
    time_ms: i64,
    invoice: u32,
    customer: u32,
}

/// The items of each order, oldest order first.
type Orders = BTreeMap<OrderKey, BTreeSet<u32>>;

/// Reads the orders of known customers, without cancellations.
fn read_orders(csv_text: impl std::io::Read, items: &mut IdNumbering) -> Result<Orders> {
    let mut invoices = IdNumbering::default();
    let mut orders = Orders::new();
    for line in csv::Reader::from_reader(csv_text).into_deserialize() {
        let line: InvoiceLine = line?;
        if let Some(customer) = line.customer
            && line.quantity > 0
        {
            let time_ms = datasets::parse_utc_ms(&line.invoice_date)?;
            let key = OrderKey { time_ms, invoice: invoices.number_of(&line.invoice_no), customer };
            orders.entry(key).or_default().insert(items.number_of(&line.stock_code));
        }
    }
    Ok(orders)
}

/// Trains on the orders before `test_start_ms`, and makes one case of each later order with at least two items. Also
/// returns the shuffled items of those orders.
fn split_orders(orders: &Orders, test_start_ms: i64, is_validation: bool) -> (EvaluationProtocol, Vec<Vec<u32>>) {
    let test_period =
        if is_validation { test_start_ms - VALIDATION_PERIOD_MS..test_start_ms } else { test_start_ms..i64::MAX };
    let mut events = Vec::new();
    let mut test_orders = Vec::new();
    for (order, items) in orders {
        if order.time_ms < test_period.start {
            for item in items {
                let like = CorpusEvent::like(order.customer, *item, order.time_ms);
                events.push(CorpusEvent { event_type: "purchase", session: Some(order.invoice), ..like });
            }
        } else if test_period.contains(&order.time_ms) && items.len() > 1 {
            let mut shuffled: Vec<u32> = items.iter().copied().collect();
            shuffled.sort_by_cached_key(|item| seeded_random("basket", (order.invoice, item)));
            test_orders.push(shuffled);
        }
    }
    let cases = test_orders.iter().map(|items| hide_line(items, 0)).collect();
    (EvaluationProtocol::new(events, test_period.start, cases, K), test_orders)
}

/// The baseline: ranks items by the sum of their cosines with the items of the basket. An item's vector marks the
/// orders that contain it.
struct OrderCoOccurrence<'a> {
    /// The orders that contain each item, indexed by item.
    orders_by_item: Vec<Vec<&'a [CorpusEvent]>>,
}

impl<'a> OrderCoOccurrence<'a> {
    /// Indexes events in which the lines of each order are adjacent.
    fn new(events: &'a [CorpusEvent]) -> OrderCoOccurrence<'a> {
        let item_count = events.iter().map(|event| event.item as usize + 1).max().unwrap_or(0);
        let mut orders_by_item = vec![Vec::new(); item_count];
        for order in events.chunk_by(|a, b| a.session == b.session) {
            for line in order {
                orders_by_item[line.item as usize].push(order);
            }
        }
        OrderCoOccurrence { orders_by_item }
    }

    fn recommend(&self, basket: &[u32], postage: u32) -> Vec<u32> {
        let mut sums = vec![0.0; self.orders_by_item.len()];
        for orders in basket.iter().filter_map(|item| self.orders_by_item.get(*item as usize)) {
            let weight = 1.0 / (orders.len() as f64).sqrt();
            for line in orders.iter().copied().flatten() {
                sums[line.item as usize] += weight;
            }
        }
        let mut scores = Vec::new();
        for (item, (sum, orders)) in (0..).zip(sums.iter().zip(&self.orders_by_item)) {
            if *sum > 0.0 && item != postage && !basket.contains(&item) {
                scores.push((item, sum / (orders.len() as f64).sqrt()));
            }
        }
        top_scored(scores, K).into_iter().map(|(item, _)| item).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn orders_on_days(orders: &[(i64, &[u32])]) -> Orders {
        let mut keyed = Orders::new();
        for (invoice, (day, items)) in (0..).zip(orders) {
            keyed.insert(OrderKey { time_ms: day * DAY_MS, invoice, customer: 1 }, items.iter().copied().collect());
        }
        keyed
    }

    #[test]
    fn guests_and_cancellations_are_left_out() {
        let text = "InvoiceNo,StockCode,Description,Quantity,InvoiceDate,CustomerID\n\
                    1,A,\"MUG, RED\",6,1970-01-02 00:00:00,1\n\
                    1,B,CUP,1,1970-01-02 00:00:00,1\n\
                    2,B,CUP,1,1970-01-03 00:00:00,\n\
                    C3,A,MUG,-6,1970-01-04 00:00:00,1\n";
        assert_eq!(read_orders(text.as_bytes(), &mut IdNumbering::default()).unwrap(), orders_on_days(&[(1, &[0, 1])]));
    }

    #[test]
    fn a_case_hides_one_line_of_an_order_from_the_test_period() {
        let orders = orders_on_days(&[(69, &[1, 2]), (70, &[3, 4]), (100, &[5, 6, 7, 8, 9]), (101, &[1])]);
        let (test, _) = split_orders(&orders, 100 * DAY_MS, false);
        let [case] = &test.cases[..] else { panic!("{:?}", test.cases) };
        assert_eq!((test.events.len(), case.known_items.len()), (4, 3));
        assert!(case.relevant_items.iter().all(|item| *item >= 5 && !case.known_items.contains(item)));

        let (validation, _) = split_orders(&orders, 100 * DAY_MS, true);
        let [case] = &validation.cases[..] else { panic!("{:?}", validation.cases) };
        assert_eq!(validation.events.len(), 2);
        assert!(case.relevant_items.is_subset(&[3, 4].into()));
    }

    #[test]
    fn an_order_counts_once_with_the_mean_of_its_hidden_lines_apart_from_postage() {
        let lines = HiddenLines::new([vec![1, 0, 2], Vec::from_iter(10..30)].iter(), 0);
        assert_eq!(lines.protocol.cases.len(), 2 + MAX_HIDDEN_LINES);
        assert_eq!(lines.protocol.cases[1].known_items, [1, 0]);
        let scores = lines.mean_by_order(lines.protocol.score_baseline(|_| vec![1, 10, 11]));
        assert_eq!(Vec::from_iter(scores.values().map(|metrics| metrics.hit_rate)), [0.5, 0.25]);
    }

    #[test]
    fn co_occurrence_prefers_a_specific_companion_to_a_best_seller() {
        let mut orders: Vec<(i64, &[u32])> = vec![(0, &[0, 1, 2]), (0, &[0, 1])];
        orders.extend([(0, &[1, 3][..]); 3]);
        let (protocol, _) = split_orders(&orders_on_days(&orders), DAY_MS, false);
        // The cosines with item 0 are 1 / sqrt(2 * 1) for item 2, and 2 / sqrt(2 * 5) for item 1.
        assert_eq!(OrderCoOccurrence::new(&protocol.events).recommend(&[0, 99], 3), [2, 1]);
    }
}
