//! The currencies of an experiment's sales, which decide whether its arms can be compared on revenue.

use crate::currency::{CurrencyCode, Money};
use crate::results::REVENUE_SCALE;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The most currencies that counts keep, because they are stored in the cluster metadata.
const MAX_CURRENCIES: usize = 200;

/// One arm's revenue in one currency, in units of 1 / [`REVENUE_SCALE`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PaidRevenue {
    pub attributed: i64,
    pub total: i64,
}

/// What the arms' users have paid, and in which currencies that was counted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExperimentCurrencies {
    /// By the currency of the payment and then by arm.
    paid: BTreeMap<Option<CurrencyCode>, BTreeMap<usize, PaidRevenue>>,
    /// The currencies that remain after the shop's rates were applied.
    counted: BTreeSet<Option<CurrencyCode>>,
}

fn scale(money: Money) -> i64 {
    (money.amount * REVENUE_SCALE).round() as i64
}

impl ExperimentCurrencies {
    /// Adds a sale to the attributed revenue. `counted` is its currency after the shop's rates were applied.
    pub fn add_attributed(&mut self, arm: usize, paid: Money, counted: Option<CurrencyCode>) {
        self.add_sale(arm, paid.currency, counted, PaidRevenue { attributed: scale(paid), total: 0 });
    }

    /// Like [`Self::add_attributed`], for the total revenue.
    pub fn add_to_total(&mut self, arm: usize, paid: Money, counted: Option<CurrencyCode>) {
        self.add_sale(arm, paid.currency, counted, PaidRevenue { attributed: 0, total: scale(paid) });
    }

    fn add_sale(
        &mut self,
        arm: usize,
        paid: Option<CurrencyCode>,
        counted: Option<CurrencyCode>,
        revenue: PaidRevenue,
    ) {
        if revenue != PaidRevenue::default() {
            self.add_revenue(paid, arm, revenue);
            self.counted.insert(counted);
        }
    }

    pub(super) fn add_shard(&mut self, shard: ExperimentCurrencies) {
        for (currency, arms) in shard.paid {
            for (arm, revenue) in arms {
                self.add_revenue(currency, arm, revenue);
            }
        }
        self.counted.extend(shard.counted);
        self.paid = std::mem::take(&mut self.paid).into_iter().take(MAX_CURRENCIES).collect();
        self.counted = std::mem::take(&mut self.counted).into_iter().take(MAX_CURRENCIES).collect();
    }

    fn add_revenue(&mut self, currency: Option<CurrencyCode>, arm: usize, revenue: PaidRevenue) {
        let sum = self.paid.entry(currency).or_default().entry(arm).or_default();
        sum.attributed = sum.attributed.saturating_add(revenue.attributed);
        sum.total = sum.total.saturating_add(revenue.total);
    }

    /// Returns the currencies in which revenue was counted. Amounts without one are taken to be in the only other.
    pub fn counted(&self) -> Vec<CurrencyCode> {
        self.counted.iter().flatten().copied().collect()
    }

    /// Returns true unless the revenue has several currencies that no rate converts.
    pub fn is_comparable(&self) -> bool {
        self.counted().len() <= 1
    }

    /// Returns an arm's revenue as it was paid. It is empty if all was paid in the currency in which it is counted.
    pub fn paid_in_arm(&self, arm: usize) -> Vec<(Option<CurrencyCode>, PaidRevenue)> {
        if self.is_comparable() && self.paid.keys().flatten().all(|paid| self.counted.contains(&Some(*paid))) {
            return Vec::new();
        }
        self.paid.iter().map(|(currency, arms)| (*currency, arms.get(&arm).copied().unwrap_or_default())).collect()
    }
}
