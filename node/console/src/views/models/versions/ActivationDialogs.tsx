// The dialogs that change which version is live.

import type { Model } from "@docent/client";
import { useState } from "react";
import { client } from "@/api/client";
import { useModels } from "@/api/queries";
import { ActionDialog, ApiText, Checkbox, Notice } from "@/ui";
import { QualitySummary } from "../quality/QualitySummary";

export function ActivateDialog({ model, onClose }: { model: Model; onClose(): void }) {
  const [isForced, setIsForced] = useState(false);
  // A version that goes live while the dialog is open must cause a conflict.
  const [replaced] = useState(useModels().data?.find(({ state }) => state === "live")?.version ?? 0);

  async function activate() {
    const { version } = await client.models.activate(model.version, { force: isForced, if_live: replaced });
    return `Version ${version} is now live.`;
  }

  return (
    <ActionDialog
      title={`Activate version ${model.version}?`}
      confirmLabel="Activate"
      onConfirm={activate}
      onClose={onClose}
    >
      <p>
        All nodes switch to it at once.{replaced > 0 && ` It replaces version ${replaced}, to which you can roll back.`}
      </p>
      <QualitySummary model={model} isBrief />
      {model.held_back && (
        <Notice tone="warning" title="This version was held back">
          <ApiText text={model.held_back} />
        </Notice>
      )}
      <Checkbox
        label="Force the activation"
        hint="Otherwise it is refused if this version measured worse than the live one."
        isChecked={isForced}
        onChange={setIsForced}
      />
    </ActionDialog>
  );
}

/** The live version and the one before it, as the viewer saw them. */
export interface Rollback {
  from: number;
  to: number;
}

export function RollBackDialog({ rollback: { from, to }, onClose }: { rollback: Rollback; onClose(): void }) {
  async function rollBack() {
    const { version } = await client.models.rollBack({ ifLive: from, to });
    return `Version ${version} is live again.`;
  }

  return (
    <ActionDialog
      title={`Roll back from version ${from} to version ${to}?`}
      confirmLabel="Roll back"
      onConfirm={rollBack}
      onClose={onClose}
    >
      <p>
        All nodes switch at once to version {to}. Rolling back a second time returns to version {from}.
      </p>
      {to < from && (
        <p>
          Schedules, daily training and running jobs do not replace it. Automatic updates resume when you train a model
          or activate a newer version.
        </p>
      )}
    </ActionDialog>
  );
}
