// All experiments, newest first.

import type { Experiment } from "@docent/client";
import { FlaskConical, Plus } from "lucide-react";
import { useState } from "react";
import { client } from "@/api/client";
import { useIsAllowed } from "@/api/queries";
import { usePolled } from "@/api/usePolled";
import { formatCount } from "@/lib/format";
import { hrefTo } from "@/lib/route";
import {
  Age,
  Badge,
  Button,
  Card,
  type Column,
  EmptyState,
  LinkButton,
  Loaded,
  Page,
  Permitted,
  RelativeTime,
  Table,
} from "@/ui";
import { NewExperimentDialog } from "./NewExperimentDialog";
import { StateBadge } from "./StateBadge";
import { metricLabel, summarizeVerdict } from "./wording";

const COLUMNS: Column<Experiment>[] = [
  {
    header: "Experiment",
    cell: ({ name, arms }) => (
      <>
        <a href={hrefTo(["experiments", name])}>
          <strong>{name}</strong>
        </a>
        <div className="muted small">{arms.map((arm) => arm.name).join(" vs ")}</div>
      </>
    ),
  },
  { header: "State", cell: ({ state }) => <StateBadge state={state} /> },
  { header: "Verdict", cell: (experiment) => <VerdictBadge experiment={experiment} /> },
  { header: "Decided by", isSecondary: true, cell: ({ metric, goal }) => `${metricLabel(metric, goal)} per user` },
  {
    header: "Users",
    kind: "number",
    isSecondary: true,
    cell: ({ arms }) => formatCount(arms.reduce((sum, arm) => sum + arm.users, 0)),
  },
  {
    header: "Started",
    kind: "number",
    isSecondary: true,
    cell: ({ started_ms }) => <RelativeTime timeMs={started_ms} />,
  },
];

export function ExperimentList() {
  const isEnabled = useIsAllowed("list_experiments");
  const canStart = useIsAllowed("start_experiment");
  const list = usePolled(["experiments"], (signal) => client.experiments.list({ signal }), { isEnabled });
  const [isCreating, setIsCreating] = useState(false);
  const actions = (
    <>
      <Age of={list} />
      {canStart && (
        <Button variant="primary" icon={Plus} onClick={() => setIsCreating(true)}>
          New experiment
        </Button>
      )}
    </>
  );
  return (
    <Page
      title="Experiments"
      description="Split your users between models or rules, and see which serves them better."
      actions={actions}
    >
      <Permitted operation="list_experiments" roles="train or operate">
        <Card isFlush>
          <Loaded from={list}>
            {({ experiments }) => (
              <Table
                label="Experiments"
                columns={COLUMNS}
                rows={experiments}
                rowKey={({ name }) => name}
                empty={<NoExperiments />}
              />
            )}
          </Loaded>
        </Card>
      </Permitted>
      {isCreating && <NewExperimentDialog onClose={() => setIsCreating(false)} />}
    </Page>
  );
}

function VerdictBadge({ experiment }: { experiment: Experiment }) {
  const { headline, tone } = summarizeVerdict(experiment);
  return <Badge tone={tone}>{headline}</Badge>;
}

function NoExperiments() {
  return (
    <EmptyState
      icon={FlaskConical}
      title="No experiment has run yet"
      action={<LinkButton href={hrefTo(["playground"])}>Open the playground</LinkButton>}
    >
      Save a scenario in the playground or train a second model. Then test it here against what users get today.
    </EmptyState>
  );
}
