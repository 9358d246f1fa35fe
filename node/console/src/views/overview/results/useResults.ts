// Reads the results. Each call reaches every user shard, so they are polled less often than the rest of the page.

import type { ResultsReport } from "@docent/client";
import { client } from "@/api/client";
import { type Polled, usePolled } from "@/api/usePolled";

/** The first and the last day in UTC, as `YYYY-MM-DD`, and the scenario if only one counts. */
export interface ResultsScope {
  from: string;
  to: string;
  scenario?: string;
}

export type Grouping = "scenario" | "day" | "item";

/** Items cost most, because each shard sends thousands of them whatever the limit is. */
const INTERVALS_MS: Record<Grouping, number> = { scenario: 15_000, day: 60_000, item: 120_000 };

export function useResults(scope: ResultsScope, by: Grouping, limit?: number): Polled<ResultsReport> {
  const query = { ...scope, by, limit };
  return usePolled(["results", query], (signal) => client.results(query, { signal }), { intervalMs: INTERVALS_MS[by] });
}
