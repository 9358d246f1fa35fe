// The button that gives all users what an experiment's winner got.

import type { Experiment } from "@docent/client";
import { Rocket } from "lucide-react";
import { useState } from "react";
import { client } from "@/api/client";
import { useIsAllowed } from "@/api/queries";
import { formatList } from "@/lib/format";
import { ActionDialog, Button, Checkbox, Notice } from "@/ui";

export function RollOutButton({ experiment }: { experiment: Experiment }) {
  // The dialog keeps what it was opened for. If that changes meanwhile, the cluster refuses the roll-out.
  const [chosen, setChosen] = useState<{ experiment: Experiment; armName: string }>();
  const isAllowed = useIsAllowed("roll_out_experiment");
  const { winner } = experiment.verdict;
  return (
    <>
      {isAllowed && winner != null && experiment.rolled_out_arm == null && (
        <Button variant="primary" icon={Rocket} onClick={() => setChosen({ experiment, armName: winner })}>
          Roll out the winner
        </Button>
      )}
      {chosen && <RollOutDialog {...chosen} onClose={() => setChosen(undefined)} />}
    </>
  );
}

interface RollOutDialogProps {
  experiment: Experiment;
  armName: string;
  onClose(): void;
}

function RollOutDialog({ experiment, armName, onClose }: RollOutDialogProps) {
  const arm = experiment.arms.find(({ name }) => name === armName)!;
  const { scenario, version, schedule, fingerprint, untested_scenarios: untested = [] } = arm;
  const [isForced, setIsForced] = useState(false);
  const hasOwnScenario = scenario != null && scenario !== experiment.scenario;
  const hasNoTarget = hasOwnScenario && experiment.scenario == null;

  async function rollOut(): Promise<string> {
    await client.experiments.rollOut(experiment.name, { arm: armName, if_fingerprint: fingerprint, force: isForced });
    return `Rolled out ${armName}.`;
  }

  return (
    <ActionDialog
      title={`Roll out ${armName}?`}
      confirmLabel="Roll out"
      isConfirmDisabled={hasNoTarget}
      onConfirm={rollOut}
      onClose={onClose}
    >
      {hasNoTarget ? (
        <Notice tone="warning">
          All requests took part, so there is no scenario that {scenario} could replace. Add its rules to the scenarios
          that should have them.
        </Notice>
      ) : untested.length > 0 ? (
        <>
          <Notice tone="warning" title="These rules were not tested">
            Somebody has changed {formatList(untested)} since the experiment ended, so users would not get what this arm
            got.
          </Notice>
          <Checkbox label="Roll out the rules as they are now" isChecked={isForced} onChange={setIsForced} />
        </>
      ) : (
        <p>All users get what this arm got. The experiment ends, and its results are kept.</p>
      )}
      {hasOwnScenario && !hasNoTarget && (
        <p>
          The scenario {experiment.scenario} becomes a copy of {scenario}. Your pages need no change.
        </p>
      )}
      {version != null && <p>Version {version} goes live for all rows.</p>}
      {schedule != null && <p>The arm’s version goes live for all rows. The schedule {schedule} does not change.</p>}
    </ActionDialog>
  );
}
