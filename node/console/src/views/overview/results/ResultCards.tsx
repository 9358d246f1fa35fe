// The results by scenario, by day and by item.

import type { ListKind, ResultRow } from "@docent/client";
import { MousePointerClick } from "lucide-react";
import { useState } from "react";
import { ItemLink } from "@/catalog/ItemLink";
import { BlockedPicturesHint, ItemPicture } from "@/catalog/ItemPicture";
import { findPictureUrl } from "@/catalog/pictures";
import { useItem } from "@/catalog/useItem";
import { formatName } from "@/lib/format";
import { hrefTo } from "@/lib/route";
import { LIST_KINDS } from "@/lib/listKinds";
import { Age, Card, type Column, EmptyState, Loaded, SegmentedControl, Table } from "@/ui";
import { type ChartSeries, LineChart } from "@/ui/chart/LineChart";
import { CsvButton } from "./CsvButton";
import { type Figure, LISTS, toColumns } from "./figures";
import { type ResultsScope, useResults } from "./useResults";
import { isAboutCounting, WarningsNotice } from "./WarningsNotice";

const MAX_ITEMS = 100;
const ITEMS_PER_PAGE = 5;
const SCENARIOS_PER_PAGE = 10;

interface ResultCardProps {
  scope: ResultsScope;
  figures: Figure[];
}

const SCENARIO_COLUMN: Column<ResultRow> = {
  header: "Scenario",
  cell: ({ scenario, list, is_fallback }) => (
    <div className="results-scenario">
      <div>{scenario ? <a href={hrefTo(["scenarios", scenario])}>{scenario}</a> : "No scenario"}</div>
      <div className="muted small">
        {LIST_KINDS[list as ListKind]?.label ?? formatName(list ?? "")}
        {is_fallback && " (fallback)"}
      </div>
    </div>
  ),
};

export function ScenariosCard({ scope, figures, rows }: ResultCardProps & { rows: ResultRow[] }) {
  return (
    <Card title="By scenario" actions={<CsvButton scope={scope} by="scenario" />}>
      <Table
        label="Results by scenario"
        columns={[SCENARIO_COLUMN, ...toColumns(figures)]}
        rows={rows}
        rowKey={(_, index) => index}
        pageSize={SCENARIOS_PER_PAGE}
      />
    </Card>
  );
}

export function DaysCard({ scope, figures }: ResultCardProps) {
  const days = useResults(scope, "day");
  const [chosenLabel, setChosenLabel] = useState<string>();
  const figure = figures.find(({ label }) => label === chosenLabel) ?? figures.at(-1)!;
  const choices = figures.map(({ label }) => ({ value: label, label })).reverse();
  const actions = (
    <>
      <Age of={days} />
      <CsvButton scope={scope} by="day" />
    </>
  );
  return (
    <Card title="By day" description="Days are in UTC, and today is incomplete." actions={actions}>
      <WarningsNotice warnings={days.data?.warnings.filter(isAboutCounting) ?? []} />
      <SegmentedControl label="Figure" value={figure.label} choices={choices} onChange={setChosenLabel} />
      <Loaded from={days}>{({ rows }) => <DaysChart rows={rows} figure={figure} />}</Loaded>
    </Card>
  );
}

function DaysChart({ rows, figure: { label, read, readShop, format, isGoal } }: { rows: ResultRow[]; figure: Figure }) {
  const series: ChartSeries[] = [
    {
      label: readShop ? `Attributed ${label.charAt(0).toLowerCase()}${label.slice(1)}` : label,
      isFilled: true,
      values: rows.map(read),
    },
  ];
  if (readShop) {
    series.push({ label: isGoal ? "Whole site" : "Whole shop", color: "series-5", values: rows.map(readShop) });
  }
  const x = rows.map((row) => Date.parse(row.day!));
  return <LineChart label={`${label} by day`} x={x} isDaily series={series} formatValue={format} />;
}

export function ItemsCard({ scope, figures }: ResultCardProps) {
  const items = useResults(scope, "item", MAX_ITEMS);
  const warnings = items.data?.warnings ?? [];
  const hasMore = warnings.some(({ kind }) => kind === "more_rows");
  const actions = (
    <>
      <Age of={items} />
      <CsvButton scope={scope} by="item" />
    </>
  );
  const noItems = <EmptyState icon={MousePointerClick} title="No impressions or clicks were counted" />;
  return (
    <Card title="By item" description={hasMore && `The best ${MAX_ITEMS}. The CSV has more.`} actions={actions}>
      <WarningsNotice warnings={warnings.filter(isAboutCounting)} />
      <Loaded from={items}>
        {({ rows }) => (rows.length === 0 ? noItems : <ItemsTable rows={rows} figures={figures} />)}
      </Loaded>
    </Card>
  );
}

/** `rows` must not be empty. Only the visible items are looked up, so the best one tells if there are pictures. */
function ItemsTable({ rows, figures }: { rows: ResultRow[]; figures: Figure[] }) {
  const bestItem = useItem(rows[0]!.item_id!);
  const hasPictures = findPictureUrl(bestItem) !== undefined;
  const columns: Column<ResultRow>[] = [
    { header: "Item", cell: (row) => <ItemCell id={row.item_id!} hasPlaceholder={hasPictures} /> },
    ...toColumns(figures.filter((figure) => figure !== LISTS)),
  ];
  return (
    <>
      <Table
        label="Results by item"
        columns={columns}
        rows={rows}
        rowKey={(row) => row.item_id!}
        pageSize={ITEMS_PER_PAGE}
      />
      <BlockedPicturesHint items={[bestItem]} />
    </>
  );
}

function ItemCell({ id, hasPlaceholder }: { id: string; hasPlaceholder: boolean }) {
  const item = useItem(id);
  return (
    <div className="item-cell">
      {(hasPlaceholder || findPictureUrl(item) !== undefined) && <ItemPicture item={item} />}
      <ItemLink id={id} title={item?.title} />
    </div>
  );
}
