// One experiment: its verdict, the figures behind it, and its setup.

import type { Experiment, ExperimentArm } from "@docent/client";
import { CircleStop, Trash2 } from "lucide-react";
import { useState } from "react";
import { client } from "@/api/client";
import { useIsAllowed } from "@/api/queries";
import { usePolled } from "@/api/usePolled";
import { formatCount, formatPercent, NO_VALUE } from "@/lib/format";
import { navigate } from "@/lib/navigation";
import { hrefTo } from "@/lib/route";
import { ActionDialog, Age, Badge, Button, Card, type Column, Facts, Loaded, Page, RelativeTime, Table } from "@/ui";
import { HistoryCard } from "./HistoryCard";
import { ResultsCard } from "./ResultsCard";
import { RollOutButton } from "./RollOutButton";
import { StateBadge } from "./StateBadge";
import { ExperimentNotices, VerdictCard } from "./VerdictCard";
import { describeArmModel, metricLabel } from "./wording";

const LIST_LINK = { label: "Experiments", href: hrefTo(["experiments"]) };

export function ExperimentPage({ name }: { name: string }) {
  const [isDeleted, setIsDeleted] = useState(false);
  const polled = usePolled(["experiment", name], (signal) => client.experiments.get(name, { signal }), {
    isEnabled: !isDeleted,
  });
  const experiment = polled.data;

  function leave() {
    setIsDeleted(true);
    navigate(LIST_LINK.href);
  }

  const actions = experiment && (
    <>
      {polled.error && <Age of={polled} />}
      <RollOutButton experiment={experiment} />
      {experiment.state === "running" ? <EndButton name={name} /> : <DeleteButton name={name} onDeleted={leave} />}
    </>
  );
  return (
    <Page
      title={name}
      badge={experiment && <StateBadge state={experiment.state} />}
      parent={LIST_LINK}
      actions={actions}
    >
      <Loaded from={polled}>
        {(experiment) => (
          <>
            <VerdictCard experiment={experiment} />
            <ExperimentNotices experiment={experiment} />
            <ResultsCard experiment={experiment} />
            <HistoryCard experiment={experiment} />
            <SetupCard experiment={experiment} />
          </>
        )}
      </Loaded>
    </Page>
  );
}

function SetupCard({ experiment }: { experiment: Experiment }) {
  const { arms, scenario, metric, guardrail, goal, started_ms, ended_ms } = experiment;
  const userCount = arms.reduce((sum, arm) => sum + arm.users, 0);
  const facts = [
    { label: "Who takes part", value: scenario == null ? "All requests" : `Requests for ${scenario}` },
    { label: "Decided by", value: `${metricLabel(metric, goal)} per user` },
    { label: "Guardrail", value: guardrail == null ? "None" : `${metricLabel(guardrail, goal)} per user` },
    { label: "Attribution window", value: experiment.attribution_window },
    { label: "Counts events from", value: experiment.trust_browsers ? "Your backend and pages" : "Your backend" },
    { label: "Rolled out", value: experiment.rolled_out_arm ?? undefined },
    { label: "Started", value: <RelativeTime timeMs={started_ms} /> },
    { label: "Ended", value: ended_ms == null ? undefined : <RelativeTime timeMs={ended_ms} /> },
  ];
  const columns: Column<ExperimentArm>[] = [
    {
      header: "Arm",
      cell: (arm) => (
        <span className="row">
          <strong>{arm.name}</strong>
          {arm.stopped_ms != null && <Badge tone="danger">Stopped</Badge>}
        </span>
      ),
    },
    { header: "Scenario", cell: (arm) => arm.scenario ?? "As requested" },
    { header: "Model", cell: describeArmModel },
    { header: "Users", kind: "number", cell: (arm) => formatCount(arm.users) },
    {
      header: "Share",
      kind: "number",
      cell: (arm) => (userCount === 0 ? NO_VALUE : formatPercent(arm.users / userCount, 1)),
    },
    { header: "Intended", kind: "number", cell: (arm) => formatPercent(arm.share, 1) },
  ];
  return (
    <Card title="Setup">
      <Facts facts={facts} />
      <Table label="Arms" columns={columns} rows={arms} rowKey={(arm) => arm.name} />
    </Card>
  );
}

function EndButton({ name }: { name: string }) {
  const [isConfirming, setIsConfirming] = useState(false);

  async function end(): Promise<string> {
    await client.experiments.end(name);
    return `Ended the experiment ${name}.`;
  }

  return (
    useIsAllowed("end_experiment") && (
      <>
        <Button icon={CircleStop} onClick={() => setIsConfirming(true)}>
          End
        </Button>
        {isConfirming && (
          <ActionDialog
            title={`End ${name}?`}
            confirmLabel="End experiment"
            isDangerous
            onConfirm={end}
            onClose={() => setIsConfirming(false)}
          >
            <p>
              All users go back to the live model and to the scenario that their request names. The results are counted
              once more and then kept as they are. The experiment cannot be resumed.
            </p>
            <p className="muted">Nothing is rolled out, and a model that is not live may be unloaded afterwards.</p>
          </ActionDialog>
        )}
      </>
    )
  );
}

function DeleteButton({ name, onDeleted }: { name: string; onDeleted(): void }) {
  const [isConfirming, setIsConfirming] = useState(false);

  async function remove(): Promise<string> {
    await client.experiments.delete(name);
    onDeleted();
    return `Deleted the experiment ${name}.`;
  }

  return (
    useIsAllowed("remove_experiment") && (
      <>
        <Button icon={Trash2} onClick={() => setIsConfirming(true)}>
          Delete
        </Button>
        {isConfirming && (
          <ActionDialog
            title={`Delete ${name}?`}
            confirmLabel="Delete experiment"
            isDangerous
            onConfirm={remove}
            onClose={() => setIsConfirming(false)}
          >
            <p>Its results are deleted with it. This cannot be undone.</p>
          </ActionDialog>
        )}
      </>
    )
  );
}
