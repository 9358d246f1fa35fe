// Stores a list's rules under a name, so that applications and experiments can use them.

import { useState } from "react";
import { useScenarios } from "@/api/choices";
import { client } from "@/api/client";
import { ActionDialog, CodeBlock, Notice, TextField } from "@/ui";
import { type ListSettings, withoutBlanks } from "./listRequest";

interface SaveScenarioDialogProps {
  settings: ListSettings;
  onSaved(name: string): void;
  onClose(): void;
}

export function SaveScenarioDialog({ settings, onSaved, onClose }: SaveScenarioDialogProps) {
  const [name, setName] = useState(settings.scenarioName ?? "");
  const isReplacing = useScenarios().has(name);
  const rules = withoutBlanks(settings.rules);

  async function save(): Promise<string> {
    await client.scenarios.put(name, rules);
    onSaved(name);
    return `Saved the scenario ${name}.`;
  }

  return (
    <ActionDialog
      title="Save as scenario"
      confirmLabel={isReplacing ? "Replace scenario" : "Save scenario"}
      isDangerous={isReplacing}
      onConfirm={save}
      onClose={onClose}
    >
      <TextField
        label="Name"
        required
        placeholder="home-page"
        hint="Requests and experiments use the scenario by this name."
        value={name}
        onChange={setName}
      />
      <CodeBlock label="the rules" text={JSON.stringify(rules, null, 2)} />
      {settings.version !== undefined && (
        <Notice tone="neutral">A scenario holds only rules, so the model version is not saved.</Notice>
      )}
      {isReplacing && (
        <Notice tone="warning" title="This scenario exists">
          Replacing it changes the lists of all requests that name it, at once.
        </Notice>
      )}
    </ActionDialog>
  );
}
