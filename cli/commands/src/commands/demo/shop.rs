//! Writes the exports of an invented shop. Each customer has two hobbies and a budget, compares alternatives, and orders
//! products that are used together, so anyone can tell a good list from a bad one. Docent sees only the files.

use super::catalog::{DEPARTMENTS, Product, products};
use crate::error::{CliError, Result};
use crate::generate::rng::{RandomStream, StreamPurpose};
use docent_object_storage::Location;
use std::collections::BTreeMap;
use std::path::Path;

const CUSTOMER_COUNT: u64 = 2_000;
const HISTORY_HOURS: u64 = 80 * 24;
const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;
const SEED: u64 = 1;

/// The customer whose list the demo shows, and all that she has bought.
pub(super) const EXAMPLE_CUSTOMER: &str = "ada";
pub(super) const EXAMPLE_PURCHASES: [&str; 2] = ["Lever Espresso Machine", "Oval Proofing Basket"];
/// The product whose page the demo shows.
pub(super) const EXAMPLE_PRODUCT: &str = "Two-Person Tent";
/// The product that a new visitor likes.
pub(super) const VISITOR_PRODUCT: &str = "Travel Watercolours";

/// Returns the id of the product with this title.
pub(super) fn product_id(title: &str) -> String {
    title.to_lowercase().replace(' ', "-")
}

/// Returns the product with this id.
pub(super) fn find_product(id: &str) -> Option<Product> {
    products().into_iter().find(|product| product_id(product.title) == id)
}

/// Writes the products, and the orders and product views of the weeks before `now_ms`, into `dir`.
pub(super) fn write_exports(dir: &Path, now_ms: i64) -> Result<Vec<Location>> {
    let midnight_ms = now_ms - now_ms % (24 * HOUR_MS);
    let mut visits: Vec<ShopVisit> =
        (0..CUSTOMER_COUNT).flat_map(|number| customer_visits(number, midnight_ms)).collect();
    visits.push(ShopVisit {
        customer: EXAMPLE_CUSTOMER.to_owned(),
        end_ms: midnight_ms - 60 * HOUR_MS,
        viewed: Vec::new(),
        bought: EXAMPLE_PURCHASES.into(),
    });
    let mut files = Vec::new();
    for (name, text) in
        [("products.csv", products_csv()), ("orders.csv", orders_csv(&visits)), ("views.csv", views_csv(&visits))]
    {
        let path = dir.join(name);
        std::fs::write(&path, text).map_err(|error| CliError::io("write", &path, &error))?;
        files.push(path.as_path().into());
    }
    Ok(files)
}

fn products_csv() -> String {
    let mut text = "item_id,title,categories,price,image\n".to_owned();
    for product in products() {
        let id = product_id(product.title);
        let categories = format!("{}|{}", product.department.name, product.category.name);
        text += &format!("{id},{},{categories},{},/pictures/{id}\n", product.title, product.price());
    }
    text
}

fn orders_csv(visits: &[ShopVisit]) -> String {
    let prices: BTreeMap<&str, f32> = products().into_iter().map(|product| (product.title, product.price())).collect();
    let mut text = "order_id,customer_id,item_id,price,timestamp\n".to_owned();
    for (number, visit) in (1_001..).zip(visits) {
        for title in &visit.bought {
            text += &format!("{number},{},{},{},{}\n", visit.customer, product_id(title), prices[title], visit.end_ms);
        }
    }
    text
}

fn views_csv(visits: &[ShopVisit]) -> String {
    let mut text = "customer_id,item_id,type,timestamp\n".to_owned();
    for visit in visits {
        for (minutes_left, title) in (1..).zip(visit.viewed.iter().rev()) {
            let timestamp_ms = visit.end_ms - minutes_left * MINUTE_MS;
            text += &format!("{},{},view,{timestamp_ms}\n", visit.customer, product_id(title));
        }
    }
    text
}

/// The titles that a customer looked at, and those in the order that ended the visit. Both may be empty.
struct ShopVisit {
    customer: String,
    end_ms: i64,
    viewed: Vec<&'static str>,
    bought: Vec<&'static str>,
}

/// Invents one customer's visits up to `until_ms`, oldest first.
fn customer_visits(number: u64, until_ms: i64) -> Vec<ShopVisit> {
    let mut random = RandomStream::new(SEED, StreamPurpose::Events, number);
    let hobbies = [random.choose(DEPARTMENTS), random.choose(DEPARTMENTS)];
    let price_level = *random.choose(&[0, 1, 2]);
    let visit_count = 2 + random.next_below(7);
    let mut ages: Vec<u64> = (0..visit_count).map(|_| random.next_below(HISTORY_HOURS)).collect();
    ages.sort_unstable();

    let mut bought_by_category = BTreeMap::new();
    let mut visits = Vec::new();
    for age_hours in ages.into_iter().rev() {
        let is_gift = random.next_bool_percent(10);
        let department = if is_gift { random.choose(DEPARTMENTS) } else { *random.choose(&hobbies) };
        let (groups, _) = department.categories.as_chunks::<3>();
        let mut viewed = Vec::new();
        let mut bought = Vec::new();
        for category in random.choose(groups) {
            let is_first_purchase = !bought_by_category.contains_key(category.name);
            let is_needed = is_first_purchase || category.is_consumable;
            if !is_needed || random.next_bool_percent(40) {
                continue;
            }
            if is_first_purchase {
                viewed.extend(category.titles.into_iter().filter(|_| random.next_bool_percent(50)));
            }
            let keeps_to_budget = random.next_bool_percent(60);
            let title = if keeps_to_budget { category.titles[price_level] } else { *random.choose(&category.titles) };
            // A customer who buys a consumable again stays with the same product.
            bought.push(*bought_by_category.entry(category.name).or_insert(title));
        }
        let end_ms = until_ms - age_hours.cast_signed() * HOUR_MS;
        visits.push(ShopVisit { customer: format!("customer-{number}"), end_ms, viewed, bought });
    }
    visits
}
