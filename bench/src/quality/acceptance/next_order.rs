//! Section `next-order`: predicts the items of a customer's last order, whether they are repeats or not.

use crate::quality::QualityArgs;
use crate::quality::acceptance::baselines::{first_distinct, most_frequent};
use crate::quality::acceptance::protocol::{DAY_MS, EvaluationProtocol, ProtocolCluster, TestCase};
use crate::quality::datasets::{self, TA_FENG};
use crate::quality::scoring::{NDCG_10, QualityReport, QualityRequirement, RECALL_10};
use anyhow::{Context, Result};
use docent_chaos::corpus::CorpusEvent;
use serde_json::json;
use std::collections::BTreeMap;

const K: usize = 10;
const SAMPLE_SIZE: usize = 4_000;
/// The file has no times, so each customer orders at this interval.
const ORDER_INTERVAL_MS: i64 = 7 * DAY_MS;

/// Each customer's orders, oldest first.
type OrdersByCustomer = BTreeMap<u32, Vec<Vec<u32>>>;

pub(crate) fn ta_feng(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    let orders = parse_orders(&datasets::read_text(TA_FENG, "baskets.json")?).context("cannot read baskets.json")?;
    let mut protocol = hold_out_last_orders(orders, args.validation);
    protocol.sample(args, SAMPLE_SIZE);
    if let Some(path) = &args.write_split {
        return protocol.write_split(path, &[]);
    }

    let mut run = ProtocolCluster::start(args, &protocol)?;
    let scores = run.train_and_score(report)?;
    let best_sellers = most_frequent(protocol.events.iter().map(|event| event.item));
    let baseline = protocol.score_baseline(|purchases| favourites(purchases, &best_sellers));
    report.print_title("The next order", scores.len());
    for (metric, target) in [(RECALL_10, 0.140), (NDCG_10, 0.120)] {
        let requirement = QualityRequirement::ClearlyWinWithTarget(target);
        report.compare(metric, ("default", &scores), ("favourites", &baseline), requirement);
    }
    run.ablate("next-order", &[])
}

/// Parses the orders. Some published files of this format pad each history with the order `[-1]`, which is dropped.
fn parse_orders(text: &str) -> Result<OrdersByCustomer> {
    let padded: BTreeMap<u32, Vec<Vec<i64>>> = serde_json::from_str(text)?;
    let mut orders = OrdersByCustomer::new();
    for (customer, history) in padded {
        for order in history.into_iter().filter(|order| *order != [-1]) {
            let items = order.into_iter().map(u32::try_from).collect::<Result<_, _>>()?;
            orders.entry(customer).or_default().push(items);
        }
    }
    Ok(orders)
}

/// Tests on each customer's last order. Validation drops that order and tests on the one before it.
fn hold_out_last_orders(orders: OrdersByCustomer, is_validation: bool) -> EvaluationProtocol {
    let mut events = Vec::new();
    let mut cases = Vec::new();
    for (customer, mut history) in orders {
        if is_validation {
            history.pop();
        }
        let Some(last_order) = history.pop() else { continue };
        if history.is_empty() {
            continue;
        }
        for (number, order) in history.iter().enumerate() {
            // The newest training order is two intervals old.
            let time_ms = -ORDER_INTERVAL_MS * (history.len() + 1 - number) as i64;
            let session = Some(events.len() as u32);
            for item in order {
                let like = CorpusEvent::like(customer, *item, time_ms);
                events.push(CorpusEvent { event_type: "purchase", session, ..like });
            }
        }
        cases.push(TestCase {
            request: json!({ "user_id": customer.to_string(), "include_seen": true }),
            // The newest order comes first, so that it decides between equally frequent items.
            known_items: history.iter().rev().flatten().copied().collect(),
            relevant_items: last_order.into_iter().collect(),
        });
    }
    EvaluationProtocol::new(events, 0, cases, K)
}

/// The baseline: the items that the customer bought most often, and then those that everybody did.
fn favourites(purchases: &[u32], best_sellers: &[u32]) -> Vec<u32> {
    let own_items = most_frequent(purchases.iter().copied());
    first_distinct(own_items.iter().chain(best_sellers).copied(), K)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORDERS: &str = r#"{ "1": [[-1], [1, 2], [3, 2], [2, 4], [-1]], "2": [[5], [6]] }"#;

    #[test]
    fn the_last_order_is_the_test_and_each_other_order_is_a_session() {
        let protocol = hold_out_last_orders(parse_orders(ORDERS).unwrap(), false);
        assert_eq!(protocol.cases[0].relevant_items, [2, 4].into());
        let sessions: Vec<u32> = protocol.events.iter().filter_map(|event| event.session).collect();
        assert_eq!(sessions, [0, 0, 2, 2, 4]);
        let days: Vec<i64> = protocol.events.iter().map(|event| event.time_ms / DAY_MS).collect();
        assert_eq!(days, [-21, -21, -14, -14, -14]);
    }

    #[test]
    fn validation_never_sees_the_last_order() {
        let protocol = hold_out_last_orders(parse_orders(ORDERS).unwrap(), true);
        assert_eq!(protocol.cases.len(), 1);
        assert_eq!(protocol.cases[0].known_items, [1, 2]);
        assert_eq!(protocol.cases[0].relevant_items, [2, 3].into());
    }

    #[test]
    fn favourites_are_ranked_by_frequency_and_recency_and_filled_with_best_sellers() {
        let protocol = hold_out_last_orders(parse_orders(ORDERS).unwrap(), false);
        assert_eq!(favourites(&protocol.cases[0].known_items, &[2, 9]), [2, 3, 1, 9]);
    }
}
