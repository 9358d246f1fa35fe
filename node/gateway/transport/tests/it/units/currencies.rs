//! Tests how a report expresses revenue in several currencies.

use docent_handlers::results::currencies::{CountsByCurrency, ReportCurrencies};
use docent_types::currency::CurrencyCode;
use docent_types::results::{REVENUE_SCALE, ResultCounts};
use docent_types::schema::Schema;

/// Returns the main currency, the revenue in it, and the amounts as they were paid.
fn report(schema: &Schema, sales: &[(&str, i64)]) -> (String, f64, Vec<f64>) {
    let mut shop = CountsByCurrency::default();
    for (code, amount) in sales {
        let counts = ResultCounts { orders: 1, purchases: 1, revenue: amount * 1_000, ..ResultCounts::default() };
        shop.add(CurrencyCode::parse(code), counts);
    }
    let currencies = ReportCurrencies::new(schema, &shop);
    assert_eq!(currencies.sum(&shop).orders, sales.len() as i64);
    let main = currencies.main.map(|code| code.to_string()).unwrap_or_default();
    let paid = currencies.paid(&shop, &shop).iter().map(|paid| paid.revenue).collect();
    (main, currencies.sum(&shop).revenue as f64 / REVENUE_SCALE, paid)
}

#[test]
fn currencies_are_added_only_by_a_rate() {
    let mut schema = Schema::default();
    assert_eq!(report(&schema, &[("", 5)]), (String::new(), 5.0, vec![]));
    assert_eq!(report(&schema, &[("", 5), ("EUR", 30)]), ("EUR".into(), 35.0, vec![]));
    let sales = [("", 5), ("USD", 30), ("USD", 10), ("JPY", 4_800)];
    assert_eq!(report(&schema, &sales), ("USD".into(), 40.0, vec![40.0, 5.0, 4_800.0]));
    schema.currency = Some("USD".to_owned());
    assert_eq!(report(&schema, &sales), ("USD".into(), 45.0, vec![45.0, 4_800.0]));
    schema.exchange_rates.insert("JPY".to_owned(), 0.00625);
    assert_eq!(report(&schema, &sales), ("USD".into(), 75.0, vec![45.0, 4_800.0]));
}
