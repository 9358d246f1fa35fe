// Describes a line chart, and translates the description into options for uPlot.

import uPlot from "uplot";

/** A colour of `tokens.css`. */
export type ChartColor = `series-${1 | 2 | 3 | 4 | 5}` | "good" | "warning" | "danger";

/** One value for each x. A null is a gap in the line. */
export type ChartValues = (number | null)[];

export interface ChartSeries {
  label: string;
  values: ChartValues;
  /** Default: the next of the series colours. */
  color?: ChartColor;
  /** Whether the area below the line is shaded. */
  isFilled?: boolean;
  /** Whether the line continues across nulls. */
  spansGaps?: boolean;
  /** The bounds of an interval, which is shaded around the line. */
  band?: { low: ChartValues; high: ChartValues };
}

export interface ChartSpec {
  /** In ascending order. */
  x: number[];
  /** What x counts, as in "Epoch". Without it, x is a time in milliseconds since 1970. */
  xLabel?: string;
  /** Whether each x is the start of a day in UTC, which is shown without a time. Default: false. */
  isDaily?: boolean;
  series: ChartSeries[];
  formatValue(value: number): string;
  /** Whether the vertical axis includes 0. Default: true. */
  includesZero?: boolean;
  /** Draws a dashed horizontal line, for example at "no difference". */
  referenceValue?: number;
  /** In CSS pixels. Default: 200. */
  height?: number;
}

export const DEFAULT_CHART_HEIGHT = 200;
const DEFAULT_COLORS: ChartColor[] = ["series-1", "series-2", "series-3", "series-4", "series-5"];
/** The distances between the ticks of a daily chart. uPlot takes 30 days for a calendar month. */
const DAILY_STEPS_MS = [1, 2, 3, 7, 15, 30, 60, 90, 180, 365].map((days) => days * 86_400_000);
const AXIS_CHARACTER_WIDTH = 6.5;
/** Suffixes that make a colour of the form `#rrggbb` translucent. */
const AREA_ALPHA = "1c";
const BAND_ALPHA = "2e";

const clockFormat = new Intl.DateTimeFormat("en-US", { hour: "2-digit", minute: "2-digit", hourCycle: "h23" });
const secondsFormat = new Intl.DateTimeFormat("en-US", { timeStyle: "medium", hourCycle: "h23" });
const dayFormat = new Intl.DateTimeFormat("en-US", { month: "short", day: "numeric" });

export function seriesColor(series: ChartSeries, index: number): ChartColor {
  return series.color ?? DEFAULT_COLORS[index % DEFAULT_COLORS.length]!;
}

/** Formats an x for the legend and the table. */
export function formatX({ xLabel, isDaily }: ChartSpec, x: number): string {
  if (isDaily) {
    return dayFormat.format(toLocalMidnight(x));
  }
  return xLabel === undefined ? `${dayFormat.format(x)}, ${secondsFormat.format(x)}` : String(Number(x.toFixed(2)));
}

/** Returns uPlot's columns: x, then each series, then the upper and lower bound of each band. */
export function toPlotData({ x, isDaily, series }: ChartSpec): uPlot.AlignedData {
  const bounds = series.flatMap(({ band }) => (band ? [band.high, band.low] : []));
  return [isDaily ? x.map(toLocalMidnight) : x, ...series.map(({ values }) => values), ...bounds];
}

/** Charts use the viewer's time zone, in which a UTC day may start on the date before. */
function toLocalMidnight(startMs: number): number {
  const start = new Date(startMs);
  return new Date(start.getUTCFullYear(), start.getUTCMonth(), start.getUTCDate()).getTime();
}

/** Returns the options for the current theme. They depend on the kinds of series in `spec`, but not on the values. */
export function toPlotOptions(
  spec: ChartSpec,
  width: number,
  onHover: (index: number | undefined) => void,
): uPlot.Options {
  const lines: uPlot.Series[] = [];
  const bounds: uPlot.Series[] = [];
  const bands: uPlot.Band[] = [];
  for (const [index, series] of spec.series.entries()) {
    const color = readToken(seriesColor(series, index));
    const fill = series.isFilled ? color + AREA_ALPHA : undefined;
    lines.push({
      stroke: color,
      fill,
      width: 1.75,
      spanGaps: series.spansGaps,
      points: { show: false, filter: isolatedPoints, size: 5, fill: color },
    });
    if (series.band) {
      const highColumn = 1 + spec.series.length + bounds.length;
      bands.push({ series: [highColumn, highColumn + 1], fill: color + BAND_ALPHA });
      bounds.push(invisibleSeries(), invisibleSeries());
    }
  }

  return {
    width,
    height: spec.height ?? DEFAULT_CHART_HEIGHT,
    ms: 1,
    padding: [10, 20, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false } },
    scales: { x: { time: spec.xLabel === undefined }, y: { range: (_plot, min, max) => valueRange(spec, min, max) } },
    axes: [horizontalAxis(spec), verticalAxis(spec)],
    series: [{}, ...lines, ...bounds],
    bands,
    hooks: {
      setCursor: [(plot) => onHover(plot.cursor.idx ?? undefined)],
      draw: [(plot) => drawReferenceLine(plot, spec.referenceValue)],
    },
  };
}

function readToken(name: string): string {
  return getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();
}

function invisibleSeries(): uPlot.Series {
  return { stroke: "transparent", points: { show: false } };
}

/** Returns the indexes of the values between two gaps, which no line would show. */
function isolatedPoints(plot: uPlot, column: number): number[] {
  const values = Array.from(plot.data[column] ?? []);
  return [...values.keys()].filter(
    (index) => values[index] != null && values[index - 1] == null && values[index + 1] == null,
  );
}

function valueRange(spec: ChartSpec, min: number | null, max: number | null): uPlot.Range.MinMax {
  const candidates = [min, max, spec.referenceValue, spec.includesZero === false ? undefined : 0];
  const values = candidates.filter((value) => value != null);
  if (values.every((value) => value === 0)) {
    return [0, 1];
  }
  return uPlot.rangeNum(Math.min(...values), Math.max(...values), 0.1, true);
}

function axisStyle(): uPlot.Axis {
  return { stroke: readToken("text-muted"), font: `11px ${readToken("font-text")}`, ticks: { show: false } };
}

function horizontalAxis(spec: ChartSpec): uPlot.Axis {
  const axis = { ...axisStyle(), grid: { show: false }, size: 26, space: 80 };
  if (spec.isDaily) {
    return { ...axis, incrs: DAILY_STEPS_MS, values: (_plot, times) => times.map((time) => dayFormat.format(time)) };
  }
  if (spec.xLabel === undefined) {
    return { ...axis, values: (_plot, times, _axis, _space, stepMs) => times.map((time) => formatTick(time, stepMs)) };
  }
  const isWhole = spec.x.every(Number.isInteger);
  const steps = isWhole ? [1, 2, 5, 10, 20, 50, 100, 200, 500, 1000, 10_000, 100_000] : undefined;
  return { ...axis, ...(steps && { incrs: steps }), label: spec.xLabel, labelSize: 16, labelFont: axis.font };
}

function formatTick(timeMs: number, stepMs: number): string {
  const clockTime = (stepMs < 60_000 ? secondsFormat : clockFormat).format(timeMs);
  return clockTime === "00:00" ? dayFormat.format(timeMs) : clockTime;
}

function verticalAxis(spec: ChartSpec): uPlot.Axis {
  return {
    ...axisStyle(),
    grid: { stroke: readToken("border"), width: 1 },
    space: 36,
    values: (_plot, values) => values.map((value) => spec.formatValue(value)),
    size: (_plot, labels) => 14 + AXIS_CHARACTER_WIDTH * Math.max(2, ...(labels ?? []).map((label) => label.length)),
  };
}

function drawReferenceLine(plot: uPlot, value: number | undefined): void {
  if (value === undefined) {
    return;
  }
  const { ctx: canvas, bbox: area } = plot;
  const y = plot.valToPos(value, "y", true);
  canvas.save();
  canvas.strokeStyle = readToken("text-muted");
  canvas.lineWidth = devicePixelRatio;
  canvas.setLineDash([4 * devicePixelRatio, 4 * devicePixelRatio]);
  canvas.beginPath();
  canvas.moveTo(area.left, y);
  canvas.lineTo(area.left + area.width, y);
  canvas.stroke();
  canvas.restore();
}
