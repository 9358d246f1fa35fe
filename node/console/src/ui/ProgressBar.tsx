// Shows how much of some work is done.

import type { Tone } from "./tone";

/** `share` is from 0 to 1. `label` names the work for screen readers. */
export function ProgressBar({ share, label, tone = "accent" }: { share: number; label: string; tone?: Tone }) {
  const percent = Math.round(Math.min(Math.max(share, 0), 1) * 100);
  return (
    <div className="progress" data-tone={tone} role="progressbar" aria-label={label} aria-valuenow={percent}>
      <div style={{ width: `${percent}%` }} />
    </div>
  );
}
