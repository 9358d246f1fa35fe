// The figures of the results: which of them suit a site, and how each is read and shown.

import type { ResultRow } from "@docent/client";
import { formatPercent, NO_VALUE } from "@/lib/format";
import type { Column } from "@/ui";

export interface Figure {
  label: string;
  /** Returns null if the row cannot tell. */
  read(row: ResultRow): number | null;
  /** Reads the same figure for the whole shop. */
  readShop?(row: ResultRow): number;
  format(value: number): string;
}

const FIGURES_ON_PHONE = 3;

// The ticks of an axis may lie between whole numbers, so counts are not rounded.
const formatNumber = new Intl.NumberFormat("en-US").format;

/** Formats revenue, as in "1,234.50". The totals name the currency. */
export const formatAmount = new Intl.NumberFormat("en-US", {
  minimumFractionDigits: 2,
  maximumFractionDigits: 2,
}).format;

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
export const REVENUE: Figure = {
  label: "Revenue",
  read: (row) => row.revenue,
  readShop: (row) => row.shop_revenue,
  format: formatAmount,
};

/** Returns the clicks per impression, or null if impressions are evidently missing. */
export function clickRate({ clicks, impressions }: ResultRow): number | null {
  return impressions > 0 && clicks <= impressions ? clicks / impressions : null;
}

/** Returns the figures that a site has, with the most important last. A site that sells nothing ends with clicks. */
export function chooseFigures(total: ResultRow): Figure[] {
  const figures = [LISTS, IMPRESSIONS, CLICK_RATE, CLICKS];
  if (total.shop_orders > 0 || total.orders > 0) {
    figures.push(ORDERS);
  }
  if (total.shop_revenue !== 0 || total.revenue !== 0) {
    figures.push(REVENUE);
  }
  return figures;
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
