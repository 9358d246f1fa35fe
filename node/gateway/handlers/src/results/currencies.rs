//! Expresses the revenue of a report in one currency, as far as the shop's rates allow, and in each as it was paid.

use docent_api::results::CurrencyRevenue;
use docent_types::currency::{CurrencyCode, Money};
use docent_types::results::{REVENUE_SCALE, ResultCounts};
use docent_types::schema::Schema;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The counts of one row, by the currency of their sales.
#[derive(Clone, Default)]
pub struct CountsByCurrency(BTreeMap<Option<CurrencyCode>, ResultCounts>);

impl CountsByCurrency {
    pub fn add(&mut self, currency: Option<CurrencyCode>, counts: ResultCounts) {
        self.0.entry(currency).or_default().accumulate(counts);
    }

    pub fn is_zero(&self) -> bool {
        self.0.values().all(|counts| counts.is_zero())
    }
}

/// The currencies of one report.
pub struct ReportCurrencies<'a> {
    schema: &'a Schema,
    /// The currency in which the report sums up.
    pub main: Option<CurrencyCode>,
    /// The other currencies with revenue in the period. `None` is among them if it could stand for any of several.
    others: Vec<Option<CurrencyCode>>,
}

impl<'a> ReportCurrencies<'a> {
    /// Chooses by the sales of the whole shop, so that all rows and scenarios of a period have the same currency.
    pub fn new(schema: &'a Schema, shop: &CountsByCurrency) -> ReportCurrencies<'a> {
        let stated = shop.0.iter().filter(|(currency, counts)| currency.is_some() && counts.purchases != 0);
        let most_used = stated.min_by_key(|(_, counts)| (counts.revenue == 0, Reverse(counts.orders)));
        let main = schema.declared_currency().or(most_used.and_then(|(currency, _)| *currency));
        let paid = shop.0.iter().filter(|(currency, counts)| **currency != main && counts.revenue != 0);
        let mut others = Vec::from_iter(paid.map(|(currency, _)| *currency));
        if schema.currency.is_some() || others == [None] {
            others.retain(Option::is_some);
        }
        ReportCurrencies { schema, main, others }
    }

    /// Returns the codes of the other currencies that a rate converts, or of those that none does.
    pub fn other_codes(&self, has_rate: bool) -> Vec<String> {
        let codes = self.others.iter().flatten().map(ToString::to_string);
        codes.filter(|code| self.schema.exchange_rates.contains_key(code) == has_rate).collect()
    }

    /// Sums a row's counts. The revenue is in the main currency, and lacks what no rate converts.
    pub fn sum(&self, row: &CountsByCurrency) -> ResultCounts {
        let mut sum = ResultCounts::default();
        for (&currency, &counts) in &row.0 {
            let mut revenue = counts.revenue;
            if self.others.contains(&currency) {
                let converted = self.schema.convert(Money { amount: revenue as f64, currency });
                revenue = if converted.currency == self.main { converted.amount.round() as i64 } else { 0 };
            }
            sum.accumulate(ResultCounts { revenue, ..counts });
        }
        sum
    }

    /// Returns the amounts of a row and of the shop as they were paid, or nothing if there is only one currency.
    pub fn paid(&self, row: &CountsByCurrency, shop: &CountsByCurrency) -> Vec<CurrencyRevenue> {
        if self.others.is_empty() {
            return Vec::new();
        }
        let currencies = std::iter::once(&self.main).chain(&self.others);
        Vec::from_iter(currencies.map(|&currency| CurrencyRevenue {
            currency: currency.map(|code| code.to_string()),
            revenue: self.paid_in(currency, row),
            shop_revenue: self.paid_in(currency, shop),
        }))
    }

    fn paid_in(&self, currency: Option<CurrencyCode>, row: &CountsByCurrency) -> f64 {
        let revenue_in = |currency| row.0.get(&currency).map_or(0, |counts| counts.revenue);
        let has_unstated = currency == self.main && !self.others.contains(&None);
        revenue_in(currency).wrapping_add(if has_unstated { revenue_in(None) } else { 0 }) as f64 / REVENUE_SCALE
    }
}
