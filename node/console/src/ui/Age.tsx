// Shows how old a figure is.

import { TriangleAlert } from "lucide-react";
import type { Polled } from "@/api/usePolled";
import { formatRelativeTime, formatTime } from "@/lib/format";
import { useNow } from "@/lib/useNow";

/** A time such as "3 min ago", with the exact time as its tooltip. */
export function RelativeTime({ timeMs }: { timeMs: number }) {
  const nowMs = useNow();
  return (
    <span className="nowrap" title={formatTime(timeMs)}>
      {formatRelativeTime(timeMs, nowMs)}
    </span>
  );
}

interface AgeProps {
  of: Pick<Polled<unknown>, "updatedMs" | "error">;
  /** What happened at that time. Default: "Updated". */
  verb?: string;
}

/** The age of polled data. It turns into a warning while the data cannot be refreshed. */
export function Age({ of: { updatedMs, error }, verb = "Updated" }: AgeProps) {
  if (updatedMs === undefined) {
    return null;
  }
  const isStale = error !== undefined;
  return (
    <span className="age" data-tone={isStale ? "warning" : "neutral"} title={error?.message}>
      {isStale && <TriangleAlert />}
      <span>
        {isStale ? `Stale: ${verb.toLowerCase()}` : verb} <RelativeTime timeMs={updatedMs} />
      </span>
    </span>
  );
}
