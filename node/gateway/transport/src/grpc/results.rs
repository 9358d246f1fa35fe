//! Converts the results between their gRPC messages and their JSON types.

use docent_api::results::{CurrencyRevenue, ResultRow, ResultsReport, ResultsRequest, ResultsWarning};
use docent_proto::v1;

pub(super) fn decode_request(request: v1::GetResultsRequest) -> ResultsRequest {
    let v1::GetResultsRequest { from, to, by, scenario, item_id, limit } = request;
    ResultsRequest { from, to, by, scenario, item_id, limit }
}

pub(super) fn encode_report(report: ResultsReport) -> v1::ResultsReport {
    v1::ResultsReport {
        first_day: report.first_day,
        last_day: report.last_day,
        counted_at_ms: report.counted_at_ms,
        total: Some(encode_row(report.total)),
        rows: report.rows.into_iter().map(encode_row).collect(),
        attribution: report.attribution,
        goal: report.goal,
        has_orders: report.has_orders,
        currency: report.currency,
        converted_currencies: report.converted_currencies,
        unconverted_currencies: report.unconverted_currencies,
        warnings: report.warnings.into_iter().map(encode_warning).collect(),
    }
}

fn encode_warning(warning: ResultsWarning) -> v1::ResultsWarning {
    v1::ResultsWarning { kind: warning.kind, message: warning.message }
}

fn encode_revenue(CurrencyRevenue { currency, revenue, shop_revenue }: CurrencyRevenue) -> v1::CurrencyRevenue {
    v1::CurrencyRevenue { currency, revenue, shop_revenue }
}

fn encode_row(row: ResultRow) -> v1::ResultRow {
    v1::ResultRow {
        day: row.day,
        scenario: row.scenario,
        list: row.list,
        is_fallback: row.is_fallback,
        item_id: row.item_id,
        lists: row.lists,
        impressions: row.impressions,
        clicks: row.clicks,
        orders: row.orders,
        purchases: row.purchases,
        revenue: row.revenue,
        shop_orders: row.shop_orders,
        shop_revenue: row.shop_revenue,
        goal: row.goal,
        site_goal: row.site_goal,
        by_currency: row.by_currency.into_iter().map(encode_revenue).collect(),
    }
}
