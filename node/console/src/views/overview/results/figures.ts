// The figures of the results: which of them suit a site, and how each is read and shown.

import type { ResultRow, ResultsReport } from "@docent/client";
import { formatAmount, formatCurrency, formatName, formatPercent, NO_VALUE } from "@/lib/format";
import type { Column } from "@/ui";

export interface Figure {
  label: string;
  /** Returns null if the row cannot tell. */
  read(row: ResultRow): number | null;
  /** Reads the same figure for the whole shop. */
  readShop?(row: ResultRow): number;
  format(value: number): string;
  /** Set for revenue. It is null for amounts that state no currency. */
  currency?: string | null;
  isGoal?: boolean;
}

type ReportTotals = Pick<ResultsReport, "total" | "currency" | "converted_currencies" | "goal">;

const FIGURES_ON_PHONE = 3;

// The ticks of an axis may lie between whole numbers, so counts are not rounded.
const formatNumber = new Intl.NumberFormat("en-US").format;

export const LISTS: Figure = { label: "Lists", read: (row) => row.lists ?? null, format: formatNumber };
const IMPRESSIONS: Figure = { label: "Impressions", read: (row) => row.impressions, format: formatNumber };
const CLICK_RATE: Figure = { label: "Click rate", read: clickRate, format: (share) => formatPercent(share, 2) };
const CLICKS: Figure = { label: "Clicks", read: (row) => row.clicks, format: formatNumber };
export const ORDERS: Figure = {
  label: "Orders",
  read: (row) => row.orders,
  readShop: (row) => row.shop_orders,
  format: formatNumber,
};
const REVENUE: Figure = {
  label: "Revenue",
  read: (row) => row.revenue,
  readShop: (row) => row.shop_revenue,
  format: formatAmount,
};

/** Returns the clicks per impression, or null if impressions are evidently missing. */
export function clickRate({ clicks, impressions }: ResultRow): number | null {
  return impressions > 0 && clicks <= impressions ? clicks / impressions : null;
}

/** Returns the figures that a site has, with the most important last. A site that sells nothing ends with its goal. */
export function chooseFigures(report: ReportTotals): Figure[] {
  const { total, currency = null } = report;
  const otherCurrencies = findCurrenciesApart(report);
  const figures = [LISTS, IMPRESSIONS, CLICK_RATE, CLICKS];
  if (report.goal) {
    figures.push(goalFigure(report.goal));
  }
  if (total.shop_orders > 0 || total.orders > 0) {
    figures.push(ORDERS);
  }
  figures.push(...otherCurrencies.map(revenueIn));
  if (total.shop_revenue !== 0 || total.revenue !== 0) {
    const label = otherCurrencies.length > 0 ? `Revenue (${formatCurrency(currency)})` : REVENUE.label;
    figures.push({ ...REVENUE, label, currency });
  }
  return figures;
}

/** Returns the figure for a schema's goal, such as `subscribe` or `watch.value`. */
function goalFigure(goal: string): Figure {
  return {
    label: formatName(goal.replace(".", " ")),
    read: (row) => row.goal ?? 0,
    readShop: (row) => row.site_goal ?? 0,
    format: formatNumber,
    isGoal: true,
  };
}

/** Returns the currencies whose amounts are not in `revenue`. */
export function findCurrenciesApart({ total, currency, converted_currencies = [] }: ReportTotals): (string | null)[] {
  const included = [currency ?? null, ...converted_currencies];
  return (total.by_currency ?? []).map((part) => part.currency ?? null).filter((code) => !included.includes(code));
}

/** Returns the revenue in a currency that has no rate, and is therefore not in `revenue`. */
function revenueIn(currency: string | null): Figure {
  const find = (row: ResultRow) => row.by_currency?.find((part) => (part.currency ?? null) === currency);
  return {
    label: `Revenue (${formatCurrency(currency)})`,
    read: (row) => find(row)?.revenue ?? 0,
    readShop: (row) => find(row)?.shop_revenue ?? 0,
    format: formatAmount,
    currency,
  };
}

/** Returns a column for each figure. A phone shows only the last ones. */
export function toColumns(figures: Figure[]): Column<ResultRow>[] {
  return figures.map((figure, index) => ({
    header: figure.label,
    kind: "number",
    isSecondary: index < figures.length - FIGURES_ON_PHONE,
    cell: (row: ResultRow) => {
      const value = figure.read(row);
      return value === null ? NO_VALUE : figure.format(value);
    },
  }));
}
