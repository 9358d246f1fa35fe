//! The results: what lists have earned, as JSON and as CSV.

use crate::route::RouteSpec;
use docent_types::results::{ListOrigin, MAX_RESULT_ROWS, ResultsQuery, day_of};
use docent_types::schedule::check_name;
use docent_types::{Error, ErrorKind, ItemId, Result};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The kind of the warning that a shard's counts are not included.
pub const MISSING_SHARD_WARNING: &str = "missing_shard";

const DEFAULT_PERIOD_DAYS: u32 = 30;
const MAX_PERIOD_DAYS: u32 = 366;
const DEFAULT_ROWS: u32 = 1_000;
const CSV_HEADER: &str =
    "day,scenario,list,item_id,lists,impressions,clicks,orders,purchases,revenue,shop_orders,shop_revenue,warnings";

/// The query parameters of the results.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ResultsRequest {
    pub from: Option<String>,
    pub to: Option<String>,
    pub by: Option<String>,
    pub scenario: Option<String>,
    pub item_id: Option<String>,
    pub limit: Option<u32>,
}

impl RouteSpec {
    /// Adds the fields of [`ResultsRequest`].
    pub(crate) fn with_results_parameters(self) -> RouteSpec {
        self.query::<String>("from", "First day in UTC, as `YYYY-MM-DD`. By default, the period has 30 days")
            .query::<String>("to", "Last day in UTC, inclusive. A period has up to a year. Default: today")
            .query::<String>("by", "Any of `scenario`, `item` and `day`, separated by commas. Default: `scenario`")
            .query::<String>("scenario", "Counts only the lists of this scenario")
            .query::<String>("item_id", "Returns only the rows of this item")
            .query::<u32>("limit", "Maximum number of rows. Default: 1,000 in JSON, and the maximum in CSV")
    }
}

impl ResultsRequest {
    /// Returns the maximum number of rows.
    pub fn row_limit(&self) -> u32 {
        self.limit.unwrap_or(DEFAULT_ROWS)
    }

    /// Checks the parameters, and fills in the defaults as of `now_ms`.
    ///
    /// # Errors
    /// `Invalid`, naming the parameter.
    pub fn to_query(&self, now_ms: i64) -> Result<ResultsQuery> {
        let last_day = match &self.to {
            Some(text) => parse_day("to", text)?,
            None => day_of(now_ms),
        };
        let first_day = match &self.from {
            Some(text) => parse_day("from", text)?,
            None => last_day.saturating_sub(DEFAULT_PERIOD_DAYS - 1),
        };
        if first_day > last_day || last_day - first_day >= MAX_PERIOD_DAYS {
            return Err(Error::invalid("from", format!("the period must have 1 to {MAX_PERIOD_DAYS} days")));
        }
        if !(1..=MAX_RESULT_ROWS).contains(&self.row_limit()) {
            return Err(Error::invalid("limit", format!("limit must be 1 to {MAX_RESULT_ROWS}")));
        }
        let groups: Vec<&str> = self.by.as_deref().unwrap_or("scenario").split(',').collect();
        if groups.iter().any(|group| !["scenario", "item", "day"].contains(group)) {
            return Err(Error::invalid("by", "by must be scenario, item or day, or several of them with commas"));
        }
        let mut origins = None;
        if let Some(name) = self.scenario.as_deref() {
            check_name(name).map_err(|error| Error::invalid("scenario", error.message))?;
            origins = Some(ListOrigin::all_of(Some(name)).iter().map(ListOrigin::id).collect());
        }
        let item_id = self.item_id.as_deref().map(ItemId::new).transpose()?;
        Ok(ResultsQuery {
            first_day,
            last_day,
            by_day: groups.contains(&"day"),
            by_origin: groups.contains(&"scenario"),
            by_item: groups.contains(&"item") || item_id.is_some(),
            origins,
            item_id,
        })
    }
}

fn parse_day(field: &str, text: &str) -> Result<u32> {
    match format!("{text}T00:00:00Z").parse::<jiff::Timestamp>() {
        Ok(time) if text.len() == "YYYY-MM-DD".len() && time.as_second() >= 0 => Ok(day_of(time.as_millisecond())),
        _ => Err(Error::invalid(field, format!("{field} must be a date since 1970, such as 2027-01-31"))),
    }
}

/// What lists have earned in a period, beside the whole shop.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ResultsReport {
    /// The first day of the period in UTC, as `YYYY-MM-DD`.
    pub first_day: String,
    /// The last day of the period, inclusive.
    pub last_day: String,
    /// The events that were acknowledged before this time are included. In milliseconds since 1970.
    pub counted_at_ms: i64,
    /// The whole period, for all lists or for those of the requested scenario.
    pub total: ResultRow,
    /// The rows, by day and then by descending revenue, goal and clicks.
    pub rows: Vec<ResultRow>,
    /// What the figures count and what they cannot tell, in sentences to show beside them.
    pub attribution: Vec<String>,
    /// What is missing from this report.
    pub warnings: Vec<ResultsWarning>,
    /// The currency of every `revenue` and `shop_revenue`, such as `EUR`: that of the schema, or else the one with the
    /// most orders. It is null if none is stated.
    pub currency: Option<String>,
    /// The other currencies that those amounts include, by the schema's exchange rates.
    #[serde(default)]
    pub converted_currencies: Vec<String>,
    /// The currencies without a rate. Their revenue is only in the rows' `by_currency`.
    #[serde(default)]
    pub unconverted_currencies: Vec<String>,
    /// What the rows' `goal` counts: the schema's goal, such as `subscribe`. It is null if that is a purchase or
    /// absent.
    pub goal: Option<String>,
    /// False if the period has no purchase at all. A report for people should then leave out orders and revenue.
    #[serde(default)]
    pub has_orders: bool,
}

/// The figures of one day, scenario or item, or of a combination of these.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct ResultRow {
    /// The day in UTC, if the rows are by day.
    pub day: Option<String>,
    /// The scenario, if the rows are by scenario and the lists had one.
    pub scenario: Option<String>,
    /// The kind of list, if the rows are by scenario. It is `unknown` for lists that this collection has not counted.
    pub list: Option<String>,
    /// Whether that kind of list is the scenario's fallback, as the scenario is now.
    #[serde(default)]
    pub is_fallback: bool,
    /// The item, if the rows are by item.
    pub item_id: Option<String>,
    /// The served lists that had any items. They are not counted by item.
    pub lists: Option<i64>,
    /// The reported impressions of the lists' items.
    pub impressions: i64,
    /// The clicks, of which each item of a list has only one.
    pub clicks: i64,
    /// The orders with a credited purchase. An order can count in several rows.
    pub orders: i64,
    /// The credited purchases, which are the lines of those orders, without the fully refunded ones.
    pub purchases: i64,
    /// The value of the credited purchases, net of refunds.
    pub revenue: f64,
    /// All orders of the shop on the row's day, or else in the period.
    pub shop_orders: i64,
    /// The value of those orders, net of refunds.
    pub shop_revenue: f64,
    /// The amounts as they were paid, with the report's currency first. It is empty if the period has no other.
    #[serde(default)]
    pub by_currency: Vec<CurrencyRevenue>,
    /// The credited events of the report's `goal`, or the sum of their values if that is the goal.
    #[serde(default)]
    pub goal: f64,
    /// The same for all events of the goal on the row's day, or else in the period.
    #[serde(default)]
    pub site_goal: f64,
}

/// A row's revenue in one currency.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct CurrencyRevenue {
    /// It is null for the purchases that state none.
    pub currency: Option<String>,
    /// The value of the credited purchases in this currency, net of refunds.
    pub revenue: f64,
    /// The value of all the shop's orders in this currency, net of refunds.
    pub shop_revenue: f64,
}

impl CurrencyRevenue {
    /// Returns the code, or a word for its absence.
    pub fn label(&self) -> &str {
        self.currency.as_deref().unwrap_or("unstated")
    }
}

/// Something that a report lacks.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ResultsWarning {
    /// One of `missing_shard`, `outdated`, `more_rows`, `incomplete_items`, `unknown_scenario`, `no_impressions`,
    /// `no_clicks`, `no_goal_events`, `no_purchases`, `unpriced_purchases`, `browser_purchases`, `unproven_events`
    /// and `mixed_currencies`. More may be added.
    pub kind: String,
    /// What is missing, and what to do about it.
    pub message: String,
}

impl ResultsReport {
    /// Returns the rows as CSV with a header. The column `warnings` has the kinds of the report's warnings. Two columns
    /// follow for each entry of `by_currency`, so that no column mixes currencies, and two for the goal if there is
    /// one.
    ///
    /// # Errors
    /// `Unavailable` if a shard is missing, because a file with too low sums would outlast the outage.
    pub fn to_csv(&self) -> Result<String> {
        if let Some(warning) = self.warnings.iter().find(|warning| warning.kind == MISSING_SHARD_WARNING) {
            return Err(Error::new(ErrorKind::Unavailable, warning.message.clone()));
        }
        let kinds: Vec<&str> = self.warnings.iter().map(|warning| warning.kind.as_str()).collect();
        let mut csv = CSV_HEADER.to_owned();
        for label in self.total.by_currency.iter().map(CurrencyRevenue::label) {
            csv.push_str(&format!(",revenue_{label},shop_revenue_{label}"));
        }
        if self.goal.is_some() {
            csv.push_str(",goal,site_goal");
        }
        csv.push('\n');
        for row in &self.rows {
            let texts = [&row.day, &row.scenario, &row.list, &row.item_id];
            let mut cells = Vec::from(texts.map(|text| csv_cell(text.as_deref().unwrap_or_default())));
            cells.push(row.lists.map(|lists| lists.to_string()).unwrap_or_default());
            cells.extend([row.impressions, row.clicks, row.orders, row.purchases].map(|count| count.to_string()));
            cells.extend([row.revenue.to_string(), row.shop_orders.to_string(), row.shop_revenue.to_string()]);
            cells.push(kinds.join(" "));
            for paid in &row.by_currency {
                cells.extend([paid.revenue.to_string(), paid.shop_revenue.to_string()]);
            }
            if self.goal.is_some() {
                cells.extend([row.goal.to_string(), row.site_goal.to_string()]);
            }
            csv.push_str(&cells.join(","));
            csv.push('\n');
        }
        Ok(csv)
    }
}

/// Quotes a text as in RFC 4180. A page can choose an item's id, so an apostrophe keeps a spreadsheet from running it.
fn csv_cell(text: &str) -> String {
    let guard = if text.trim_start().starts_with(['=', '+', '-', '@']) { "'" } else { "" };
    if text.contains(['"', ',', ';', '\t', '\r', '\n']) {
        format!("\"{guard}{}\"", text.replace('"', "\"\""))
    } else {
        format!("{guard}{text}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_item_id_becomes_neither_a_formula_nor_further_cells() {
        assert_eq!(["lamp", "=1", "@a,\"b\""].map(csv_cell), ["lamp", "'=1", "\"'@a,\"\"b\"\"\""]);
    }

    #[test]
    fn an_invalid_parameter_is_named() {
        for (field, request) in [
            ("to", json!({ "to": "2027-02-30" })),
            ("from", json!({ "from": "2027-01-02", "to": "2027-01-01" })),
            ("from", json!({ "from": "2025-01-01", "to": "2027-01-01" })),
            ("by", json!({ "by": "day,user" })),
            ("limit", json!({ "limit": 0 })),
        ] {
            let request: ResultsRequest = serde_json::from_value(request).unwrap();
            assert_eq!(request.to_query(0).unwrap_err().field.as_deref(), Some(field));
        }
    }
}
