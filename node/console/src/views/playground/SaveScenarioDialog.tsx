// Stores a list's rules under a name, so that applications and experiments can use them.

import { useState } from "react";
import { useScenarios } from "@/api/choices";
import { saveScenario } from "@/api/scenarios";
import { NAME_RULES } from "@/lib/names";
import { ActionDialog, CodeBlock, Notice, TextField } from "@/ui";
import { reapplyChanges } from "@/views/scenarios/changes";
import { ConflictNotice } from "@/views/scenarios/ConflictNotice";
import { RunningExperimentsNotice } from "@/views/scenarios/RunningExperimentsNotice";
import { type ListSettings, withoutBlanks } from "./listRequest";

interface SaveScenarioDialogProps {
  settings: ListSettings;
  onChange(settings: ListSettings): void;
  onClose(): void;
}

export function SaveScenarioDialog({ settings, onChange, onClose }: SaveScenarioDialogProps) {
  const [name, setName] = useState(settings.scenarioName ?? "");
  const scenarios = useScenarios();
  // A change that arrives after the rules were copied, or while the dialog is open, must cause a conflict.
  const [scenariosAtOpening] = useState(scenarios);
  const replaced = name === settings.scenarioName ? settings.base : scenariosAtOpening.get(name);
  const current = scenarios.get(name);
  const isReplacing = replaced !== undefined;
  const isOutdated = replaced?.revision !== current?.revision;
  const rules = withoutBlanks(settings.rules);

  async function save(): Promise<string> {
    const saved = await saveScenario(name, rules, replaced);
    onChange({ ...settings, scenarioName: name, base: saved });
    return `Saved the scenario ${name}.`;
  }

  function keepChanges() {
    const merged = current ? reapplyChanges(replaced ?? {}, rules, current) : settings.rules;
    onChange({ ...settings, scenarioName: name, base: current, rules: merged });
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
        {...NAME_RULES}
        placeholder="home-page"
        hint="Requests and experiments use the scenario by this name."
        value={name}
        onChange={setName}
      />
      <CodeBlock label="the rules" text={JSON.stringify(rules, null, 2)} />
      {settings.version !== undefined && (
        <Notice tone="neutral">A scenario holds only rules, so the model version is not saved.</Notice>
      )}
      {isOutdated && <ConflictNotice base={replaced ?? {}} saved={current} onKeepChanges={keepChanges} />}
      <RunningExperimentsNotice scenarioName={name} />
      {isReplacing && (
        <Notice tone="warning" title="This scenario exists">
          Replacing it changes the lists of all requests that name it, at once.
        </Notice>
      )}
    </ActionDialog>
  );
}
