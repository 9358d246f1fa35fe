// Confirms a change of the placement, after showing what a dry run says that it will do.

import type { ChangePlacementResponse } from "@docent/client";
import { client } from "@/api/client";
import { useOverview } from "@/api/queries";
import { usePolled } from "@/api/usePolled";
import { ActionDialog, ApiText, ErrorNotice, LoadingState, Notice } from "@/ui";
import type { PlacementAction } from "./placementActions";
import { describeMove, describeSplit } from "./placementText";

export function PlacementDialog({ action, onClose }: { action: PlacementAction; onClose(): void }) {
  const dryRun = { ...action.request, dry_run: true };
  const plan = usePolled(["placement", dryRun], (signal) => client.cluster.changePlacement(dryRun, { signal }), {
    isReadOnce: true,
  });

  async function apply() {
    await client.cluster.changePlacement(action.request);
    return action.successMessage;
  }

  return (
    <ActionDialog
      title={`${action.label}?`}
      confirmLabel={action.label}
      dismissLabel="Not now"
      isDangerous={action.isIrreversible}
      isConfirmDisabled={plan.data === undefined}
      onConfirm={apply}
      onClose={onClose}
    >
      <p>{action.consequence}</p>
      {plan.error && <ErrorNotice error={plan.error} />}
      {plan.data && <Plan plan={plan.data} />}
      {!plan.data && !plan.error && <LoadingState />}
    </ActionDialog>
  );
}

function Plan({ plan }: { plan: ChangePlacementResponse }) {
  const shards = useOverview().data?.cluster.shards ?? [];
  const moves = plan.moves.map((move) => describeMove(move, shards));
  const steps = [...moves, ...plan.splits.map((split) => describeSplit(split, shards))];
  return (
    <>
      {steps.length > 0 && (
        <ul className="plan-list" aria-label="What will happen" tabIndex={0}>
          {steps.map((step) => (
            <li key={step}>{step}</li>
          ))}
        </ul>
      )}
      {plan.warnings.map((warning) => (
        <Notice key={warning} tone="warning">
          <ApiText text={warning} />
        </Notice>
      ))}
    </>
  );
}
