// A model's one headline figure, with its baseline and the interval of the difference.

import type { Model, ModelHeadline } from "@docent/client";
import { capitalize, pluralize } from "@/lib/format";
import { ApiText, Badge, type Bar, BarList, Notice } from "@/ui";
import { formatMetric } from "./metrics";

const VERDICTS = {
  better: { label: "Better than the baseline", tone: "good" },
  worse: { label: "Worse than the baseline", tone: "danger" },
  undecided: { label: "No clear difference", tone: "neutral" },
} as const;

/** With `isBrief`, it does not explain the figure. */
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

  const { headline } = quality;
  const bars: Bar[] = [{ label: `Version ${model.version}`, value: quality.value, isHighlighted: true }];
  if (headline) {
    bars.push({ label: capitalize(headline.baseline.description), value: headline.baseline.value });
  }
  const goal = model.comparison?.split("; ").find((note) => note.startsWith("goal: "));
  const users = quality.users == null ? "users" : pluralize(quality.users, "user");
  return (
    <div className="stack tight">
      <div className="row">
        <strong>NDCG@20 is {formatMetric(quality.value)}</strong>
        {headline && <VerdictBadge headline={headline} />}
      </div>
      <BarList bars={bars} formatValue={formatMetric} />
      {headline && <p className="small">Difference: {describeGain(headline)}</p>}
      {goal && <p className="small">{capitalize(goal)}</p>}
      {headline?.warnings.map((warning) => (
        <Notice key={warning} tone="warning">
          <ApiText text={warning} />
        </Notice>
      ))}
      {!isBrief && (
        <p className="muted small">
          NDCG@20 is from 0 to 1. It says how well a list of 20 predicted what {users} went on to like, in the held-out
          events. The baseline is the best list that needs no training.
        </p>
      )}
    </div>
  );
}

export function VerdictBadge({ headline: { verdict } }: { headline: ModelHeadline }) {
  return <Badge tone={VERDICTS[verdict].tone}>{VERDICTS[verdict].label}</Badge>;
}

export function describeGain({ gain, margin }: ModelHeadline): string {
  const interval = margin == null ? "(too few users for an interval)" : `±${margin.toFixed(4)} (95% interval)`;
  return `${gain < 0 ? "−" : "+"}${Math.abs(gain).toFixed(4)} ${interval}`;
}
