//! Finds a customer id that seems to stand for everybody, such as a till's default customer.
//!
//! Orders are counted in bounded memory by the algorithm of Misra and Gries (*Finding repeated elements*, 1982), which
//! falls short of a customer's share by at most one in [`MAX_CANDIDATES`].

use super::source::is_guest;
use crate::warnings::ImportWarnings;
use std::collections::BTreeMap;

const MAX_CANDIDATES: usize = 100;
/// A customer is reported from this number of orders, and from this share of all that have a customer.
const MIN_ORDERS: u64 = 50;
const MIN_PERCENT: u64 = 10;
/// Among fewer customers, a large share is ordinary.
const MIN_CUSTOMERS: u64 = 20;

/// The customers with the most orders in one file.
#[derive(Default)]
pub(super) struct FrequentCustomers {
    candidates: BTreeMap<String, CustomerOrders>,
    /// The number of customers. It is exact up to [`MAX_CANDIDATES`].
    customer_count: u64,
    order_count: u64,
    last_order_id: String,
}

struct CustomerOrders {
    count: u64,
    /// A warning names this line instead of the customer, because connectors log their warnings.
    line: u64,
}

impl FrequentCustomers {
    pub(super) fn add_line(&mut self, order_id: &str, customer: &str, line: u64) {
        if order_id == self.last_order_id || is_guest(customer) {
            return;
        }
        order_id.clone_into(&mut self.last_order_id);
        self.order_count += 1;
        if let Some(orders) = self.candidates.get_mut(customer) {
            orders.count += 1;
        } else if self.candidates.len() < MAX_CANDIDATES {
            self.customer_count += 1;
            self.candidates.insert(customer.to_owned(), CustomerOrders { count: 1, line });
        } else {
            self.candidates.retain(|_, orders| {
                orders.count -= 1;
                orders.count > 0
            });
        }
    }

    pub(super) fn report(self, warnings: &ImportWarnings) {
        for CustomerOrders { count, line } in self.candidates.into_values() {
            let percent = 100 * count / self.order_count;
            if count >= MIN_ORDERS && percent >= MIN_PERCENT && self.customer_count >= MIN_CUSTOMERS {
                warnings.record(format!(
                    "the customer of line {line} has {percent} % of the orders; if that id stands for many people, \
                     it belongs in the schema's guest_ids"
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count_warnings(customer_of_order: fn(u64) -> u64) -> usize {
        let mut customers = FrequentCustomers::default();
        for order in 1..=5_000_u64 {
            customers.add_line(&order.to_string(), &format!("c{}", customer_of_order(order)), order);
        }
        let warnings = ImportWarnings::default();
        customers.report(&warnings);
        warnings.counts().len()
    }

    #[test]
    fn a_tills_default_customer_is_reported_but_regulars_are_not() {
        assert_eq!(count_warnings(|order| if order.is_multiple_of(5) { 0 } else { order }), 1);
        assert_eq!(count_warnings(|order| order % 50), 0);
        assert_eq!(count_warnings(|order| order % 3), 0);
    }
}
