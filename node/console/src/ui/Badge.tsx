// A short label for a state or a category.

import type { ReactNode } from "react";
import type { Tone } from "./tone";

export function Badge({
  tone = "neutral",
  hasDot = false,
  children,
}: {
  tone?: Tone;
  hasDot?: boolean;
  children: ReactNode;
}) {
  return (
    <span className="badge" data-tone={tone}>
      {hasDot && <span className="dot" />}
      {children}
    </span>
  );
}
