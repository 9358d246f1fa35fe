// The dialogs that change which version is live.

import type { Model } from "@docent/client";
import { useState } from "react";
import { client } from "@/api/client";
import { ActionDialog, ApiText, Checkbox, Notice } from "@/ui";
import { QualitySummary } from "../quality/QualitySummary";

export function ActivateDialog({ model, onClose }: { model: Model; onClose(): void }) {
  const [isForced, setIsForced] = useState(false);

  async function activate() {
    const { version } = await client.models.activate(model.version, { force: isForced });
    return `Version ${version} is now live.`;
  }

  return (
    <ActionDialog
      title={`Activate version ${model.version}?`}
      confirmLabel="Activate"
      onConfirm={activate}
      onClose={onClose}
    >
      <p>All nodes switch to it at once. You can roll back afterwards.</p>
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

export function RollBackDialog({ liveVersion, onClose }: { liveVersion: number; onClose(): void }) {
  async function rollBack() {
    const { version } = await client.models.rollBack();
    return `Version ${version} is live again.`;
  }

  return (
    <ActionDialog
      title={`Roll back from version ${liveVersion}?`}
      confirmLabel="Roll back"
      onConfirm={rollBack}
      onClose={onClose}
    >
      <p>
        All nodes switch at once to the version that was live before it. Rolling back a second time returns to version{" "}
        {liveVersion}.
      </p>
    </ActionDialog>
  );
}
