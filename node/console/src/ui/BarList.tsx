// Labelled horizontal bars, for comparing a few values.

export interface Bar {
  label: string;
  /** Not negative. */
  value: number;
  isHighlighted?: boolean;
}

export function BarList({ bars, formatValue }: { bars: Bar[]; formatValue(value: number): string }) {
  const largest = Math.max(Number.MIN_VALUE, ...bars.map((bar) => bar.value));
  return (
    <ul className="bar-list plain-list">
      {bars.map((bar, index) => (
        <li key={index} data-highlighted={bar.isHighlighted}>
          <span>{bar.label}</span>
          <span className="nowrap">{formatValue(bar.value)}</span>
          <span className="bar-track">
            <span style={{ width: `${(100 * bar.value) / largest}%` }} />
          </span>
        </li>
      ))}
    </ul>
  );
}
