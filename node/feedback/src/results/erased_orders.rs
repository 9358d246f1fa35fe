//! Divides what an erased user has contributed to the results among their orders, so that each stays correctable.

use crate::attribution::AttributionWindow;
use crate::results::{DependentEvents, MAX_PURCHASE_VALUE, ResultCounter, ResultTable, click_keys, total_key};
use crate::sales::UserSales;
use crate::unchosen::OrderIdentity;
use docent_shard::StateView;
use docent_shard::layout::record::check_stored_id;
use docent_shard::users::orders::line_number;
use docent_types::codec::encoded_len;
use docent_types::results::{OriginId, REVENUE_SCALE, ResultCounts, ResultKey, UserContribution};
use docent_types::{EventId, Result, UserId};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The most bytes of an erasure's contributions, which must fit into its log entry. That is over 10,000 orders.
const MAX_CONTRIBUTION_BYTES: usize = 3 << 20;

/// What the sales of one order add to the totals.
struct OrderTotals {
    event_id: EventId,
    timestamp_ms: i64,
    counts: BTreeMap<ResultKey, ResultCounts>,
}

impl ResultCounter<'_> {
    /// Moves the totals of each of an erased user's orders out of their one contribution, and into a further one.
    pub(super) fn divide_among_orders(
        &self,
        view: &dyn StateView,
        contributions: &mut Vec<UserContribution>,
    ) -> Result<()> {
        let Some(user_id) = contributions.first().map(|whole| whole.user_id.clone()) else { return Ok(()) };
        let mut rest = BTreeMap::from_iter(contributions[0].counts.iter().cloned());
        let mut size_bytes = encoded_len(&contributions[0]);

        let mut orders = self.count_orders(view, &user_id)?;
        orders.sort_by_key(|order| Reverse(order.timestamp_ms));
        for OrderTotals { event_id, counts, .. } in orders {
            let counts = counts.into_iter().filter(|(key, _)| rest.contains_key(key)).collect();
            let order = UserContribution { user_id: user_id.clone(), event_id, counts };
            size_bytes += encoded_len(&order);
            if size_bytes > MAX_CONTRIBUTION_BYTES {
                break;
            }
            for (key, counts) in &order.counts {
                rest.entry(key.clone()).or_default().accumulate(counts.negated());
            }
            contributions.push(order);
        }
        contributions[0].counts = rest.into_iter().filter(|(_, counts)| !counts.is_zero()).collect();
        Ok(())
    }

    /// Returns the totals of each of a user's orders that has a number and a sale. It reads the events once.
    fn count_orders(&self, view: &dyn StateView, user_id: &UserId) -> Result<Vec<OrderTotals>> {
        let mut user = DependentEvents::new(user_id.as_str());
        // For each of the user's events, its id and the number of its order.
        let mut lines: Vec<Option<(String, String)>> = Vec::new();
        self.shard.events(user_id).for_each(view, |record| {
            self.read_event(view, record, false, &mut user, &mut ResultTable::default())?;
            let line = line_number(record).map(|number| (record.event_id.to_owned(), number.to_owned()));
            lines.resize(user.events.len(), line);
            Ok(())
        })?;
        let mut events = Vec::from_iter(user.events.into_iter().zip(lines));
        events.sort_by_key(|(dependent, _)| dependent.sequence);
        let sales_events = Vec::from_iter(events.iter().map(|(dependent, _)| dependent.event));

        let mut orders: BTreeMap<&str, OrderTotals> = BTreeMap::new();
        let mut counted_orders = BTreeSet::new();
        for sale in UserSales::new(&sales_events, AttributionWindow::DEFAULT).sales {
            let Some((event_id, number)) = &events[sale.index].1 else { continue };
            let event_id = check_stored_id(EventId::new(event_id.as_str()))?;
            let timestamp_ms = sale.purchase.timestamp_ms;
            let order = orders.entry(number).or_insert(OrderTotals { event_id, timestamp_ms, counts: BTreeMap::new() });
            let mut keys = vec![total_key(timestamp_ms, OriginId::SHOP)];
            if sale.purchase.value.is_none() && sale.revenue == 0.0 {
                keys.push(total_key(timestamp_ms, OriginId::UNPRICED));
            }
            if let Some(click) = sale.click {
                keys.extend(click_keys(&events[click].0, timestamp_ms).filter(|key| key.item_id.is_none()));
            }
            let revenue = (sale.revenue.min(MAX_PURCHASE_VALUE) * REVENUE_SCALE).round() as i64;
            for key in keys {
                let is_new_order = counted_orders.insert((key.clone(), OrderIdentity::of(&sale.purchase)));
                let counts =
                    ResultCounts { orders: i64::from(is_new_order), purchases: 1, revenue, ..ResultCounts::default() };
                order
                    .counts
                    .entry(ResultKey { currency: sale.purchase.currency, ..key })
                    .or_default()
                    .accumulate(counts);
            }
        }
        Ok(orders.into_values().collect())
    }
}
