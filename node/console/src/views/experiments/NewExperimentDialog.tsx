// The form that starts an experiment.

import type { ExperimentMetric, StartExperimentRequest } from "@docent/client";
import { Plus, X } from "lucide-react";
import { useState } from "react";
import { useScenarios, useScheduleNames, useServableModels } from "@/api/choices";
import { client } from "@/api/client";
import { describeMistake } from "@/api/fieldErrors";
import { usePolled } from "@/api/usePolled";
import { formatPercent, toSentence } from "@/lib/format";
import { NAME_RULES } from "@/lib/names";
import { navigate } from "@/lib/navigation";
import { hrefTo } from "@/lib/route";
import { ActionDialog, Button, type Choice, IconButton, Notice, SelectField, TextField } from "@/ui";
import { BaselineButtons } from "./BaselineButtons";
import { ForecastTable } from "./ForecastTable";
import { metricChoices } from "./wording";

/** The server's limits on the arms of an experiment. */
const MIN_ARMS = 2;
const MAX_ARMS = 6;

const ATTRIBUTION_WINDOWS = [
  { value: "1h", label: "1 hour" },
  { value: "1d", label: "1 day" },
  { value: "7d", label: "7 days" },
  { value: "14d", label: "14 days" },
  { value: "30d", label: "30 days" },
];

/** An arm as its fields hold it. An empty string is the default. */
interface ArmForm {
  name: string;
  scenario: string;
  /** `version:NUMBER` or `schedule:NAME`. */
  model: string;
  weight: string;
}

function newArm(name: string): ArmForm {
  return { name, scenario: "", model: "", weight: "1" };
}

function findFreeName(arms: ArmForm[]): string {
  let number = arms.length;
  while (arms.some(({ name }) => name === `treatment-${number}`)) {
    number++;
  }
  return `treatment-${number}`;
}

function repeatsName(arms: ArmForm[], index: number): boolean {
  return arms.findIndex(({ name }) => name === arms[index]!.name) < index;
}

function toArmRequest({ name, scenario, model, weight }: ArmForm): StartExperimentRequest["arms"][number] {
  const version = /^version:(.*)/.exec(model)?.[1];
  const schedule = /^schedule:(.*)/.exec(model)?.[1];
  return {
    name,
    weight: Number(weight),
    scenario: scenario || undefined,
    version: version === undefined ? undefined : Number(version),
    schedule,
  };
}

/** Reads the forecast for a request. Each call samples the stored events, so it is not repeated. */
function usePlan(request: StartExperimentRequest, isEnabled = true) {
  return usePolled(["experiment-plan", request], (signal) => client.experiments.plan(request, { signal }), {
    isReadOnce: true,
    keepsPreviousData: true,
    isEnabled,
  });
}

export function NewExperimentDialog({ onClose }: { onClose(): void }) {
  const [name, setName] = useState("");
  const [scenario, setScenario] = useState("");
  const [arms, setArms] = useState([newArm("control"), newArm("treatment")]);
  const [chosenMetric, setMetric] = useState<ExperimentMetric>();
  const [guardrail, setGuardrail] = useState<ExperimentMetric | "">("");
  const [attributionWindow, setAttributionWindow] = useState("7d");
  const [chosenTrusted, setTrusted] = useState<string>();
  const scenarioChoices = Array.from(useScenarios().keys(), (name) => ({ value: name, label: name }));

  // Names do not change a plan, and may still be incomplete.
  const plannedArms = arms.map((arm, index) => toArmRequest({ ...arm, name: `arm-${index}` }));
  const setup = { name: "plan", scenario: scenario || undefined };
  const defaults = usePlan({ ...setup, arms: plannedArms.map(({ name, scenario }) => ({ name, scenario })) });
  const metric = chosenMetric ?? defaults.data?.suggested_metric ?? "total_revenue";
  // Only a collection with a goal gets a forecast for it.
  const hasGoal = defaults.data?.metrics?.some((forecast) => forecast.metric === "goal");
  const metrics = metricChoices([
    "total_revenue",
    "revenue",
    "clicks",
    "purchases",
    ...(hasGoal ? (["goal"] as const) : []),
  ]);
  const trusted = chosenTrusted ?? (defaults.data?.suggested_trust_browsers ? "browsers" : "backend");
  const settings = { ...setup, metric, attribution_window: attributionWindow, trust_browsers: trusted === "browsers" };
  const hasWeights = arms.every((arm) => Number(arm.weight) >= 1);
  const plan = usePlan({ ...settings, arms: plannedArms }, hasWeights && !defaults.isFetching);

  async function start(): Promise<string> {
    await client.experiments.start({
      ...settings,
      name,
      arms: arms.map(toArmRequest),
      guardrail: guardrail || undefined,
    });
    navigate(hrefTo(["experiments", name]));
    return `Started the experiment ${name}.`;
  }

  return (
    <ActionDialog
      title="New experiment"
      isWide
      confirmLabel="Start experiment"
      isConfirmDisabled={defaults.isFetching || plan.isFetching || arms.some((_, index) => repeatsName(arms, index))}
      onConfirm={start}
      onClose={onClose}
    >
      <div className="experiment-fields">
        <TextField
          label="Name"
          placeholder="Such as diverse-home-page"
          {...NAME_RULES}
          value={name}
          onChange={setName}
        />
        <SelectField
          label="Who takes part"
          choices={[
            { value: "", label: "All requests" },
            ...scenarioChoices.map(({ value }) => ({ value, label: `Requests for ${value}` })),
          ]}
          value={scenario}
          onChange={setScenario}
        />
      </div>
      <BaselineButtons
        testedName={scenario}
        onCreated={(control) => setArms((current) => current.with(0, { ...current[0]!, ...control }))}
      />
      <ArmFields arms={arms} scenarioChoices={scenarioChoices} onChange={setArms} />
      <div className="experiment-fields">
        <SelectField<ExperimentMetric>
          label="Decide by"
          hint="Per user. It cannot be changed later."
          choices={metrics}
          value={metric}
          onChange={setMetric}
        />
        <SelectField<ExperimentMetric | "">
          label="Guardrail"
          hint="Stops an arm that is clearly worse at this."
          choices={[{ value: "", label: "None" }, ...metrics]}
          value={guardrail}
          onChange={setGuardrail}
        />
        <SelectField
          label="Credit purchases within"
          hint="From the click on a recommendation."
          choices={ATTRIBUTION_WINDOWS}
          value={attributionWindow}
          onChange={setAttributionWindow}
        />
        <SelectField
          label="Count events from"
          hint="Anybody can forge what a page sends."
          choices={[
            { value: "backend", label: "Your backend" },
            { value: "browsers", label: "Your backend and pages" },
          ]}
          value={trusted}
          onChange={setTrusted}
        />
      </div>
      <Notice tone={plan.error ? "warning" : "neutral"} title="How long it will need">
        {plan.error ? describeMistake(plan.error) : (plan.data?.message ?? "Reading the recent traffic…")}
      </Notice>
      {plan.data && !plan.error && <ForecastTable forecasts={plan.data.metrics ?? []} />}
      {plan.data?.warnings.map((warning) => (
        <Notice key={warning} tone="warning">
          {toSentence(warning)}
        </Notice>
      ))}
    </ActionDialog>
  );
}

interface ArmFieldsProps {
  arms: ArmForm[];
  scenarioChoices: Choice[];
  onChange(arms: ArmForm[]): void;
}

function ArmFields({ arms, scenarioChoices, onChange }: ArmFieldsProps) {
  const modelChoices = useModelChoices();
  const totalWeight = arms.reduce((sum, arm) => sum + Number(arm.weight), 0);
  const distinctSetups = new Set(arms.map((arm) => JSON.stringify([arm.scenario, arm.model])));

  function changeArm(index: number, change: Partial<ArmForm>) {
    onChange(arms.with(index, { ...arms[index]!, ...change }));
  }

  return (
    <div className="stack tight">
      {arms.map((arm, index) => (
        <div key={index} className="arm-form" role="group" aria-label={`Arm ${index + 1}`}>
          <div className="arm-form-header">
            <strong>{index === 0 ? "Control" : `Arm ${index + 1}`}</strong>
            <span className="muted">{formatPercent(Number(arm.weight) / totalWeight || 0)} of users</span>
            {index > 0 && arms.length > MIN_ARMS && (
              <IconButton
                icon={X}
                label={`Remove arm ${index + 1}`}
                onClick={() => onChange(arms.toSpliced(index, 1))}
              />
            )}
          </div>
          <TextField
            label="Arm name"
            {...NAME_RULES}
            error={repeatsName(arms, index) ? "Another arm has this name." : undefined}
            value={arm.name}
            onChange={(name) => changeArm(index, { name })}
          />
          <SelectField
            label="Scenario"
            choices={[{ value: "", label: "As requested" }, ...scenarioChoices]}
            value={arm.scenario}
            onChange={(scenario) => changeArm(index, { scenario })}
          />
          <SelectField
            label="Model"
            choices={modelChoices}
            value={arm.model}
            onChange={(model) => changeArm(index, { model })}
          />
          <TextField
            label="Weight"
            type="number"
            required
            min={1}
            max={10_000}
            value={arm.weight}
            onChange={(weight) => changeArm(index, { weight })}
          />
        </div>
      ))}
      <div className="row spread">
        <Button
          isSmall
          icon={Plus}
          disabled={arms.length >= MAX_ARMS}
          onClick={() => onChange([...arms, newArm(findFreeName(arms))])}
        >
          Add an arm
        </Button>
        {distinctSetups.size < arms.length && (
          <span className="muted small" role="status">
            Two arms are the same, so they will differ only by chance.
          </span>
        )}
      </div>
    </div>
  );
}

function useModelChoices(): Choice[] {
  const versions = useServableModels().map(({ version, state }) => ({
    value: `version:${version}`,
    label: `Version ${version} (${state})`,
  }));
  const schedules = useScheduleNames().map((name) => ({ value: `schedule:${name}`, label: `Schedule ${name}` }));
  return [{ value: "", label: "Live version" }, ...versions, ...schedules];
}
