// Names and colours for the states of model versions and jobs.

import type { Job, Model } from "@docent/client";
import { capitalize } from "@/lib/format";
import { Badge, type Tone } from "@/ui";

const MODEL_STATES: Record<Model["state"], { label: string; tone: Tone }> = {
  validated: { label: "Loading", tone: "accent" },
  staged: { label: "Staged", tone: "accent" },
  live: { label: "Live", tone: "good" },
  retired: { label: "Retired", tone: "neutral" },
  failed: { label: "Failed", tone: "danger" },
};

const JOB_TONES: Record<Job["state"], Tone> = {
  queued: "neutral",
  running: "accent",
  succeeded: "good",
  failed: "danger",
  cancelled: "neutral",
};

export function ModelStateBadge({ model }: { model: Model }) {
  if (model.state === "staged" && model.held_back) {
    return (
      <Badge tone="warning" hasDot>
        Held back
      </Badge>
    );
  }
  const { label, tone } = MODEL_STATES[model.state];
  return (
    <Badge tone={tone} hasDot>
      {label}
    </Badge>
  );
}

export function JobStateBadge({ job }: { job: Job }) {
  return (
    <Badge tone={JOB_TONES[job.state]} hasDot>
      {capitalize(job.state)}
    </Badge>
  );
}
