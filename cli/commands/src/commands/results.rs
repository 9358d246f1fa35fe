//! `docent results`.

use crate::error::Result;
use crate::global_flags::GlobalFlags;
use crate::output::{self, format_count};
use clap::Args;
use docent_api::results::{CurrencyRevenue, ResultRow, ResultsReport};
use docent_client::GrpcClient;
use docent_proto::v1;
use docent_types::results::MAX_RESULT_ROWS;
use docent_types::{Error, ErrorKind};

/// The flags of `docent results`.
#[derive(Debug, Args)]
pub struct ResultsArgs {
    /// First day in UTC, such as 2027-01-31. By default, the period has 30 days
    #[arg(long, value_name = "DATE")]
    from: Option<String>,
    /// Last day in UTC, by default today
    #[arg(long, value_name = "DATE")]
    to: Option<String>,
    /// What a row stands for: any of scenario, item and day, separated by commas
    #[arg(long, value_name = "GROUPS", default_value = "scenario")]
    by: String,
    /// Count only the lists of this scenario
    #[arg(long, value_name = "NAME")]
    scenario: Option<String>,
    /// Show only the rows of this item
    #[arg(long, value_name = "ID")]
    item: Option<String>,
    /// Maximum number of rows, by default 1,000, or 20,000 as CSV
    #[arg(long, value_name = "N")]
    limit: Option<u32>,
    /// Print the rows as CSV
    #[arg(long)]
    csv: bool,
}

/// Prints what lists have earned.
pub async fn run(flags: &GlobalFlags, args: ResultsArgs) -> Result<()> {
    let ResultsArgs { from, to, by, scenario, item, limit, csv } = args;
    if csv && flags.is_json() {
        return Err(Error::invalid("csv", "choose either --csv or --output json").into());
    }
    let limit = limit.or(csv.then_some(MAX_RESULT_ROWS));
    let request = v1::GetResultsRequest { from, to, by: Some(by), scenario, item_id: item, limit };
    let cluster = flags.cluster_client()?;
    let message = cluster.call_idempotent(GrpcClient::get_results, request).await?;
    if flags.is_json() {
        output::print_json(&message);
        return Ok(());
    }

    // The message serializes as the JSON type, which writes the same CSV as a node.
    let report: ResultsReport = serde_json::from_value(serde_json::json!(message))
        .map_err(|error| Error::new(ErrorKind::Internal, format!("cannot read the results: {error}")))?;
    if csv {
        output::print_line(report.to_csv()?.trim_end_matches('\n'));
    } else {
        print_report(&report);
    }
    for warning in &report.warnings {
        output::print_note(format!("warning: {}", warning.message));
    }
    Ok(())
}

fn print_report(report: &ResultsReport) {
    let is_by_currency = !report.unconverted_currencies.is_empty();
    let mut currency = String::new();
    if let Some(code) = report.currency.as_ref().filter(|_| !is_by_currency) {
        currency = format!(", revenue in {code}");
        if !report.converted_currencies.is_empty() {
            currency += &format!(", with {} at the schema's rates", report.converted_currencies.join(", "));
        }
    }
    output::print_line(format!("{} to {} (UTC){currency}", report.first_day, report.last_day));
    let site_goal = report.goal.as_ref().map(|goal| format!("site {goal}"));
    let mut header = vec!["row", "lists", "impressions", "clicks"];
    header.extend(report.goal.iter().chain(&site_goal).map(String::as_str));
    if report.has_orders {
        header.extend(["orders", "revenue", "shop orders", "shop revenue"]);
    }
    let rows = report.rows.iter().chain([&report.total]).map(|row| table_row(report, row, is_by_currency));
    if is_by_currency {
        output::print_multiline_table(&header, &header[1..], rows);
    } else {
        output::print_table(&header, &header[1..], rows);
    }
    for line in report.attribution.iter().flat_map(|sentence| output::wrap_text(sentence)) {
        output::print_line(line);
    }
}

fn table_row(report: &ResultsReport, row: &ResultRow, is_by_currency: bool) -> Vec<String> {
    let mut amounts = [row.revenue, row.shop_revenue].map(|amount| format!("{amount:.2}"));
    if is_by_currency {
        let lines = |amount: fn(&CurrencyRevenue) -> f64| {
            Vec::from_iter(row.by_currency.iter().map(|paid| format!("{:.2} {}", amount(paid), paid.label())))
                .join("\n")
        };
        amounts = [lines(|paid| paid.revenue), lines(|paid| paid.shop_revenue)];
    }
    let [revenue, shop_revenue] = amounts;
    let list = row.list.as_ref().map(|list| if row.is_fallback { format!("{list} (fallback)") } else { list.clone() });
    let labels = [&row.day, &row.scenario, &list, &row.item_id];
    let labels: Vec<&str> = labels.into_iter().flatten().map(String::as_str).collect();
    let mut cells = vec![
        if labels.is_empty() { "total".to_owned() } else { labels.join(" / ") },
        row.lists.map(format_figure).unwrap_or_default(),
        format_figure(row.impressions),
        format_figure(row.clicks),
    ];
    if report.goal.is_some() {
        cells.extend([row.goal, row.site_goal].map(format_goal));
    }
    if report.has_orders {
        cells.extend([format_figure(row.orders), revenue, format_figure(row.shop_orders), shop_revenue]);
    }
    cells
}

/// Formats a number of events, or a sum of their values.
fn format_goal(amount: f64) -> String {
    if amount.fract() == 0.0 { format_figure(amount as i64) } else { format!("{amount:.2}") }
}

fn format_figure(count: i64) -> String {
    u64::try_from(count).map_or_else(|_| count.to_string(), format_count)
}
