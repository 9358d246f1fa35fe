// One important figure. Put several in a `div` with the classes `columns narrow`.

import type { ReactNode } from "react";
import type { Tone } from "./tone";

interface StatProps {
  label: string;
  value: ReactNode;
  unit?: string;
  detail?: ReactNode;
  tone?: Tone;
}

export function Stat({ label, value, unit, detail, tone }: StatProps) {
  return (
    <div className="card stat">
      <div className="stat-label">{label}</div>
      <div className="stat-value" data-tone={tone}>
        {value}
        {unit && <span className="stat-unit"> {unit}</span>}
      </div>
      {detail && <div className="muted small">{detail}</div>}
    </div>
  );
}
