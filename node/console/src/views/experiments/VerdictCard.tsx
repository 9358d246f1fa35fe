// An experiment's verdict in plain words, and the notices that qualify it.

import type { Experiment } from "@docent/client";
import { Hourglass, type LucideIcon, Scale, ShieldAlert, Trophy } from "lucide-react";
import { formatCount, formatDuration, formatList, formatPercent, formatTime, toSentence } from "@/lib/format";
import { useNow } from "@/lib/useNow";
import { Facts, Notice, RelativeTime, ApiText } from "@/ui";
import { metricLabel, summarizeVerdict } from "./wording";

export function VerdictCard({ experiment }: { experiment: Experiment }) {
  const { verdict, arms, started_ms, ended_ms, counted_at_ms, is_final } = experiment;
  const { headline, tone } = summarizeVerdict(experiment);
  const Icon = verdictIcon(experiment);
  const nowMs = useNow();
  const countedAt = counted_at_ms == null ? "Not yet" : <RelativeTime timeMs={counted_at_ms} />;
  const facts = [
    { label: "Users", value: formatCount(arms.reduce((sum, arm) => sum + arm.users, 0)) },
    {
      label: ended_ms == null ? "Running for" : "Ran for",
      value: formatDuration(Math.max((ended_ms ?? nowMs) - started_ms, 0) / 1000),
    },
    { label: is_final ? "Final count" : "Counted", value: countedAt },
  ];
  return (
    <section className="card verdict" data-tone={tone} aria-label="Verdict">
      <span className="icon-tile">
        <Icon />
      </span>
      <div className="verdict-text">
        <h2>{headline}</h2>
        <p>
          <ApiText text={verdict.message} />
        </p>
      </div>
      <Facts facts={facts} />
    </section>
  );
}

function verdictIcon({ verdict, state }: Experiment): LucideIcon {
  switch (verdict.outcome) {
    case "winner":
      return Trophy;
    case "invalid":
      return ShieldAlert;
    case "undecided":
      return state === "running" ? Hourglass : Scale;
  }
}

export function ExperimentNotices({ experiment }: { experiment: Experiment }) {
  const { arms, guardrail, end_reason, warnings } = experiment;
  const isWaitingForUsers = experiment.state === "running" && arms.every((arm) => arm.users === 0);
  return (
    <>
      {experiment.sample_ratio.is_mismatch && <SampleRatioNotice experiment={experiment} />}
      {arms.map(
        ({ name, stopped_ms }) =>
          stopped_ms != null &&
          guardrail != null && (
            <Notice key={name} tone="danger" title={`The guardrail stopped ${name}`}>
              {metricLabel(guardrail, experiment.goal)} per user fell clearly below the control’s. Since{" "}
              {formatTime(stopped_ms)} its users get what the control gets, and its figures are frozen.
            </Notice>
          ),
      )}
      {warnings.map((warning) => (
        <Notice key={warning} tone="warning">
          <ApiText text={warning} />
        </Notice>
      ))}
      {end_reason && <Notice tone="neutral">{toSentence(end_reason)}</Notice>}
      {isWaitingForUsers && (
        <Notice title="Waiting for the first users">
          A user joins with their first list. Send clicks and purchases with that list’s <code>recommendation_id</code>,
          so that they are credited to it.
        </Notice>
      )}
    </>
  );
}

function SampleRatioNotice({ experiment: { arms } }: { experiment: Experiment }) {
  const userCount = arms.reduce((sum, arm) => sum + arm.users, 0);
  const shares = arms.map(
    (arm) => `${arm.name} has ${formatPercent(arm.users / userCount, 1)} instead of ${formatPercent(arm.share, 1)}`,
  );
  return (
    <Notice tone="danger" title="The users are not split as intended">
      Of all users, {formatList(shares)}. Chance does not explain this. Look for errors or timeouts that affect only one
      arm, and then start a new experiment.
    </Notice>
  );
}
