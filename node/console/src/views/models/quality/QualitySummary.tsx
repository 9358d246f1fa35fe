// A model's quality beside that of simple baselines.

import type { Model } from "@docent/client";
import { capitalize, formatPercent, pluralize } from "@/lib/format";
import { type Bar, BarList } from "@/ui";
import { formatMetric, gainOverBaselines, simpleBaselines } from "./metrics";

function bestFirst<Baseline extends { value: number }>(baselines: Baseline[]): Baseline[] {
  return baselines.toSorted((a, b) => b.value - a.value);
}

/** With `isBrief`, it shows only the best baseline and no explanation. */
export function QualitySummary({ model, isBrief = false }: { model: Model; isBrief?: boolean }) {
  const { quality } = model;
  if (quality == null) {
    return (
      <p className="muted">
        Its quality was not measured, because no events were held out: there were too few, or the setting{" "}
        <code>holdout</code> was 0.
      </p>
    );
  }

  const baselines = isBrief ? bestFirst(simpleBaselines(quality)).slice(0, 1) : bestFirst(quality.baselines);
  const bars: Bar[] = [
    { label: `Version ${model.version}`, value: quality.value, isHighlighted: true },
    ...baselines.map(({ description, value }) => ({ label: capitalize(description), value })),
  ];
  const gain = gainOverBaselines(quality);
  const users = quality.users == null ? "users" : pluralize(quality.users, "user");
  return (
    <div className="stack tight">
      {gain !== undefined && (
        <p>
          <strong>
            {formatPercent(Math.abs(gain))} {gain < 0 ? "worse" : "better"}
          </strong>{" "}
          than the best simple baseline
        </p>
      )}
      <BarList bars={bars} formatValue={formatMetric} />
      {!isBrief && (
        <p className="muted small">
          The score, <code>{quality.metric}</code>, is from 0 to 1. It says how well each list predicted what {users}{" "}
          went on to like, which training did not see.
          {quality.metric.startsWith("replay.") &&
            " It replays single requests, so it differs from the NDCG@20 on all held-out data."}
        </p>
      )}
    </div>
  );
}
