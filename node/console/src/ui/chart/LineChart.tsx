// A line chart whose legend shows the values under the pointer. Its data is also available as a table.

import "uplot/dist/uPlot.min.css";
import "./chart.css";
import { ChartLine, Table2 } from "lucide-react";
import { useEffect, useEffectEvent, useRef, useState } from "react";
import uPlot from "uplot";
import { NO_VALUE } from "@/lib/format";
import { useStore } from "@/lib/store";
import { activeTheme } from "@/lib/theme";
import { type Column, IconButton, Table } from "@/ui";
import {
  type ChartSeries,
  type ChartSpec,
  DEFAULT_CHART_HEIGHT,
  formatX,
  seriesColor,
  toPlotData,
  toPlotOptions,
} from "./chartOptions";

export type { ChartSeries, ChartSpec };

/** `label` says what the chart shows, for screen readers. */
export function LineChart({ label, ...spec }: ChartSpec & { label: string }) {
  const [hoveredIndex, setHoveredIndex] = useState<number>();
  const [isTableShown, setIsTableShown] = useState(false);
  return (
    <figure className="chart">
      {isTableShown ? (
        <ChartTable label={label} spec={spec} />
      ) : (
        <Plot label={label} spec={spec} onHover={setHoveredIndex} />
      )}
      <figcaption>
        <Legend spec={spec} index={hoveredIndex} />
        <IconButton
          icon={isTableShown ? ChartLine : Table2}
          label={`Show as a ${isTableShown ? "chart" : "table"}: ${label}`}
          onClick={() => setIsTableShown(!isTableShown)}
        />
      </figcaption>
    </figure>
  );
}

interface PlotProps {
  label: string;
  spec: ChartSpec;
  onHover(index: number | undefined): void;
}

function Plot({ label, spec, onHover }: PlotProps) {
  const containerRef = useRef<HTMLDivElement>(null);
  const plotRef = useRef<uPlot>(null);
  const theme = useStore(activeTheme);
  const height = spec.height ?? DEFAULT_CHART_HEIGHT;

  const createPlot = useEffectEvent(
    (container: HTMLElement) =>
      new uPlot(toPlotOptions(spec, container.clientWidth, onHover), toPlotData(spec), container),
  );

  // uPlot's options are fixed, so a change of the theme or of the set of series needs a new plot.
  const layout = JSON.stringify(spec.series.map(({ label, color, band }) => [label, color, band !== undefined]));
  useEffect(() => {
    const container = containerRef.current!;
    const plot = createPlot(container);
    plotRef.current = plot;
    const resizeObserver = new ResizeObserver(() => plot.setSize({ width: container.clientWidth, height }));
    resizeObserver.observe(container);
    return () => {
      resizeObserver.disconnect();
      plot.destroy();
    };
  }, [theme, layout, height, spec.referenceValue]);

  useEffect(() => plotRef.current?.setData(toPlotData(spec)), [spec.x, spec.series]);

  return <div ref={containerRef} className="chart-plot" style={{ height }} role="img" aria-label={label} />;
}

function Legend({ spec, index }: { spec: ChartSpec; index: number | undefined }) {
  const x = index === undefined ? undefined : spec.x[index];
  return (
    <ul className="chart-legend plain-list">
      {spec.series.map((series, seriesIndex) => (
        <li key={series.label}>
          <span className="chart-swatch" style={{ background: `var(--${seriesColor(series, seriesIndex)})` }} />
          {series.label}
          {index !== undefined && <strong>{formatPoint(spec, series, index)}</strong>}
        </li>
      ))}
      {x !== undefined && (
        <li>
          {spec.xLabel} {formatX(spec, x)}
        </li>
      )}
    </ul>
  );
}

function ChartTable({ label, spec }: { label: string; spec: ChartSpec }) {
  const header = spec.xLabel ?? (spec.isDaily ? "Day" : "Time");
  const columns: Column<number>[] = [{ header, cell: (index) => formatX(spec, spec.x[index]!) }];
  for (const series of spec.series) {
    columns.push({ header: series.label, kind: "number", cell: (index) => formatPoint(spec, series, index) });
  }
  return <Table label={label} columns={columns} rows={[...spec.x.keys()]} rowKey={(index) => index} pageSize={10} />;
}

function formatPoint({ formatValue }: ChartSpec, series: ChartSeries, index: number): string {
  const value = series.values[index];
  if (value == null) {
    return NO_VALUE;
  }
  const low = series.band?.low[index];
  const high = series.band?.high[index];
  if (low == null || high == null) {
    return formatValue(value);
  }
  return `${formatValue(value)} (${formatValue(low)} to ${formatValue(high)})`;
}
