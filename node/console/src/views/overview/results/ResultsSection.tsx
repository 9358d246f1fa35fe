// What lists have earned, for a period and a scenario of the viewer's choice.

import "./results.css";
import type { ResultRow, ResultsReport } from "@docent/client";
import { ChartLine } from "lucide-react";
import { useState } from "react";
import { pluralize } from "@/lib/format";
import { hrefTo } from "@/lib/route";
import { Age, Button, Card, type Choice, EmptyState, LinkButton, Loaded, SelectField, TextField } from "@/ui";
import { CurrenciesCard } from "./CurrenciesCard";
import { chooseFigures, ORDERS } from "./figures";
import { DaysCard, ItemsCard, ScenariosCard } from "./ResultCards";
import { Attribution, ResultTotals } from "./ResultTotals";
import { type ResultsScope, useResults } from "./useResults";
import { isAboutCounting, WarningsNotice } from "./WarningsNotice";

const DAY_MS = 86_400_000;
const CUSTOM_PERIOD = "custom";
const PERIODS: Choice[] = [
  { value: "1", label: "Today (UTC)" },
  ...[7, 30, 90, 365].map((days) => ({ value: String(days), label: `Last ${days} days` })),
  { value: CUSTOM_PERIOD, label: "Other dates…" },
];

export function ResultsSection() {
  // A number of days ends today, and so moves on at midnight.
  const [period, setPeriod] = useState<number | ResultsScope>(30);
  const [scenario, setScenario] = useState("");
  const isCustom = typeof period !== "number";
  const dates = isCustom ? period : { from: dateBefore(period - 1), to: dateBefore(0) };
  const scope = { ...dates, scenario: scenario || undefined };
  // These are one call until a scenario is chosen.
  const results = useResults(scope, "scenario");
  const unfiltered = useResults(dates, "scenario");

  return (
    <section className="stack results" aria-label="Results">
      <div className="row spread section-heading">
        <div className="row">
          <h2>Results</h2>
          <Age of={results} />
        </div>
        <div className="results-choices">
          <SelectField
            label="Scenario"
            isLabelHidden
            value={scenario}
            choices={scenarioChoices(unfiltered.data?.rows ?? [], scenario)}
            onChange={setScenario}
          />
          <SelectField
            label="Period"
            isLabelHidden
            value={isCustom ? CUSTOM_PERIOD : String(period)}
            choices={PERIODS}
            onChange={(value) => setPeriod(value === CUSTOM_PERIOD ? dates : Number(value))}
          />
        </div>
      </div>
      {isCustom && <DatesForm initial={dates} onSubmit={setPeriod} />}
      <Loaded from={results}>{(report) => <ResultsContent report={report} scope={scope} />}</Loaded>
    </section>
  );
}

/** Returns the date in UTC so many days ago, as `YYYY-MM-DD`. */
function dateBefore(days: number): string {
  return new Date(Date.now() - days * DAY_MS).toISOString().slice(0, 10);
}

/** The names come from the results, because those outlive a deleted scenario. */
function scenarioChoices(rows: ResultRow[], chosen: string): Choice[] {
  const names = new Set(["", chosen, ...rows.map((row) => row.scenario ?? "")]);
  return [...names].sort().map((name) => ({ value: name, label: name || "All scenarios" }));
}

/** The dates count only once they are submitted, or each typed digit would request a report. */
function DatesForm({ initial, onSubmit }: { initial: ResultsScope; onSubmit(dates: ResultsScope): void }) {
  const [from, setFrom] = useState(initial.from);
  const [to, setTo] = useState(initial.to);
  return (
    <form
      className="row end results-dates"
      onSubmit={(event) => {
        event.preventDefault();
        onSubmit({ from, to });
      }}
    >
      <TextField label="First day" type="date" required max={to} value={from} onChange={setFrom} />
      <TextField label="Last day" type="date" required value={to} onChange={setTo} />
      <Button type="submit">Show</Button>
    </form>
  );
}

function ResultsContent({ report, scope }: { report: ResultsReport; scope: ResultsScope }) {
  const { total, rows } = report;
  // A media site never has purchases, so their absence is a note and not a warning.
  const warnings = report.warnings.filter(({ kind }) => kind !== "no_purchases");
  const notes = report.warnings.filter((warning) => !warnings.includes(warning)).map(({ message }) => message);
  if (rows.length === 0) {
    return (
      <>
        <WarningsNotice warnings={warnings} />
        {!warnings.some(isAboutCounting) && <NoResults shopOrders={total.shop_orders} scenario={scope.scenario} />}
      </>
    );
  }
  const figures = chooseFigures(report);
  return (
    <>
      <ResultTotals total={total} figures={figures} />
      <WarningsNotice warnings={warnings} />
      <Attribution notes={[...notes, ...report.attribution]} hasOrders={figures.includes(ORDERS)} />
      <CurrenciesCard report={report} />
      <ScenariosCard scope={scope} figures={figures} rows={rows} />
      {scope.from !== scope.to && <DaysCard scope={scope} figures={figures} />}
      <ItemsCard scope={scope} figures={figures} />
    </>
  );
}

function NoResults({ shopOrders, scenario }: { shopOrders: number; scenario: string | undefined }) {
  const title = scenario ? `“${scenario}” served no lists in this period` : "No lists were served in this period";
  const action = <LinkButton href={hrefTo(["scenarios"])}>Put a row on a page</LinkButton>;
  return (
    <Card>
      <EmptyState icon={ChartLine} title={title} action={action}>
        {shopOrders > 0 && `The whole shop had ${pluralize(shopOrders, "order")}. `}
        Once a page shows a row, its impressions and clicks appear here, with any purchases that your backend reports.
        Previews do not count.
      </EmptyState>
    </Card>
  );
}
