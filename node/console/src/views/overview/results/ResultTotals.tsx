// The totals of a period, and what they can and cannot tell.

import type { ResultRow } from "@docent/client";
import { formatAmount, formatCompact, formatCount, formatPercent } from "@/lib/format";
import { hrefTo } from "@/lib/route";
import { ApiText, Stat } from "@/ui";
import { clickRate, type Figure, ORDERS } from "./figures";

/** Longer numbers do not fit into a tile. The tables have the exact ones. */
const MAX_AMOUNT_WITH_CENTS = 10_000;
const MAX_EXACT_TOTAL = 1_000_000;

interface ResultTotalsProps {
  total: ResultRow;
  figures: Figure[];
}

export function ResultTotals({ total, figures }: ResultTotalsProps) {
  const rate = clickRate(total);
  const revenues = figures.filter((figure) => figure.currency !== undefined).reverse();
  const goal = figures.find((figure) => figure.isGoal);
  return (
    <div className="columns narrow results-totals">
      {revenues.map(({ label, currency, read, readShop }) => (
        <Stat
          key={label}
          label={currency ? `Attributed revenue (${currency})` : "Attributed revenue"}
          value={formatRevenue(read(total) ?? 0)}
          detail={describeShare(read(total) ?? 0, readShop?.(total) ?? 0, formatRevenue)}
        />
      ))}
      {figures.includes(ORDERS) && (
        <Stat
          label="Attributed orders"
          value={formatTotal(total.orders)}
          detail={describeShare(total.orders, total.shop_orders, formatTotal)}
        />
      )}
      {goal && (
        <Stat
          label={`Attributed ${goal.label.toLowerCase()}`}
          value={formatTotal(total.goal ?? 0)}
          detail={describeShare(total.goal ?? 0, total.site_goal ?? 0, formatTotal, "site")}
        />
      )}
      <Stat
        label="Clicks"
        value={formatTotal(total.clicks)}
        detail={rate === null ? "On recommended items" : `${formatPercent(rate, 2)} of impressions`}
      />
      <Stat label="Impressions" value={formatTotal(total.impressions)} detail="Items that came into view" />
      <Stat label="Lists served" value={formatTotal(total.lists ?? 0)} detail="Without previews" />
    </div>
  );
}

function formatTotal(total: number): string {
  return total < MAX_EXACT_TOTAL ? formatCount(total) : formatCompact(total);
}

function formatRevenue(revenue: number): string {
  return revenue < MAX_AMOUNT_WITH_CENTS ? formatAmount(revenue) : formatTotal(revenue);
}

function describeShare(part: number, whole: number, format: (value: number) => string, owner = "shop"): string {
  const share = whole > 0 ? `${formatPercent(part / whole, 1)} of` : "Of";
  return `${share} the ${owner}’s ${format(whole)}`;
}

/** `notes` are sentences of the API. */
export function Attribution({ notes, hasOrders }: { notes: string[]; hasOrders: boolean }) {
  const caveat = hasOrders
    ? "These sales followed a click and are net of refunds. Some would have happened anyway."
    : "Users would have found some of these items anyway.";
  return (
    <div className="muted small">
      <p>
        {caveat} To prove what a row adds, <a href={hrefTo(["experiments"])}>run an experiment</a>.
      </p>
      <details>
        <summary>How this is counted</summary>
        <ul>
          {notes.map((note) => (
            <li key={note}>
              <ApiText text={note} />
            </li>
          ))}
        </ul>
      </details>
    </div>
  );
}
