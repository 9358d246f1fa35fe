// The revenue in each currency, for a shop that sells in several.

import type { ResultRow, ResultsReport } from "@docent/client";
import { formatAmount, formatCurrency } from "@/lib/format";
import { hrefTo } from "@/lib/route";
import { Badge, Card, type Column, Table } from "@/ui";
import { findCurrenciesApart } from "./figures";

type CurrencyRow = NonNullable<ResultRow["by_currency"]>[number];

export function CurrenciesCard({ report }: { report: ResultsReport }) {
  const rows = report.total.by_currency ?? [];
  if (rows.length === 0) {
    return null;
  }

  function renderUse({ currency = null }: CurrencyRow) {
    if (findCurrenciesApart(report).includes(currency)) {
      return <Badge tone="warning">Shown apart</Badge>;
    }
    return (
      <Badge>{currency !== null && report.converted_currencies?.includes(currency) ? "Converted" : "Included"}</Badge>
    );
  }

  const columns: Column<CurrencyRow>[] = [
    { header: "Currency", cell: (row) => formatCurrency(row.currency) },
    { header: "In the totals", cell: renderUse },
    { header: "Attributed revenue", kind: "number", cell: (row) => formatAmount(row.revenue) },
    { header: "Whole shop", kind: "number", cell: (row) => formatAmount(row.shop_revenue) },
  ];
  const description = (
    <>
      As paid. Currencies are added only by <a href={hrefTo(["data", "schema"])}>the rates that you declare</a>.
    </>
  );
  return (
    <Card title="By currency" description={description}>
      <Table label="Results by currency" columns={columns} rows={rows} rowKey={(row) => row.currency ?? ""} />
    </Card>
  );
}
