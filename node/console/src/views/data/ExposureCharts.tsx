// How widely the lists of each day were spread over the catalog.

import type { ExposureDay } from "@docent/client";
import { formatCompact } from "@/lib/format";
import { Card } from "@/ui";
import { LineChart } from "@/ui/chart/LineChart";

const CHART_HEIGHT = 170;
const FIGURES = [
  { field: "catalog_coverage", title: "Catalog coverage", description: "The share of the catalog that was shown." },
  { field: "concentration", title: "Concentration", description: "The share of the ten most shown items." },
  { field: "new_item_share", title: "New items", description: "The share of items in their first week." },
] as const;

export function ExposureCharts({ days }: { days: ExposureDay[] }) {
  if (days.length === 0) {
    return null;
  }
  return (
    <>
      <div className="row spread">
        <h2>What lists showed</h2>
        <span className="muted small">By day in UTC. Today is incomplete.</span>
      </div>
      <div className="columns">
        {FIGURES.map(({ field, title, description }) => (
          <Card key={field} title={title} description={description}>
            <LineChart
              label={`${title} by day`}
              x={days.map((day) => day.start_ms)}
              isDaily
              series={[{ label: title, isFilled: true, values: days.map((day) => day[field]) }]}
              formatValue={(share) => `${formatCompact(100 * share)}%`}
              height={CHART_HEIGHT}
            />
          </Card>
        ))}
      </div>
    </>
  );
}
