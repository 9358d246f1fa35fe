// The model version, filter, boosts, formula and re-ranking options of one list.

import type { Boost, Scenario } from "@docent/client";
import { Plus, X } from "lucide-react";
import { useState } from "react";
import { useScenarios, useServableModels } from "@/api/choices";
import { toFieldError } from "@/api/fieldErrors";
import { capitalize } from "@/lib/format";
import { ForTagCheckbox } from "@/lists/ForTagCheckbox";
import { Button, IconButton, SelectField, SliderField, TextField } from "@/ui";
import { PeriodBadge } from "@/views/scenarios/PeriodBadge";
import { describeScenario } from "@/views/scenarios/wording";
import { locateMistake } from "./filterError";
import type { ListSettings } from "./listRequest";
import type { PreviewedList } from "./usePreviewedList";

/** The server's limit on the boosts of a request. */
const MAX_BOOSTS = 6;

const RERANKING_OPTIONS = ["diversity", "serendipity", "exploration"] as const;

/** Returns true if the form shows this error at one of its fields. */
export function isShownInForm(error: Error): boolean {
  return /^(filter$|boost_formula$|boost\[\d+\]\.(filter|factor)$)/.test(toFieldError(error, "draft.")?.path ?? "");
}

interface RulesFormProps {
  list: PreviewedList;
  settings: ListSettings;
  onChange(settings: ListSettings): void;
}

export function RulesForm({ list, settings, onChange }: RulesFormProps) {
  const { rules } = settings;
  const boosts = rules.boost ?? [];
  const changeRules = (change: Scenario) => onChange({ ...settings, rules: { ...rules, ...change } });
  const otherRules = settings.scenarioName === undefined ? [] : describeOtherRules(rules);

  return (
    <div className="rules-form">
      <SourceFields settings={settings} onChange={onChange} />
      <FilterField
        label="Filter"
        placeholder='Such as category == "Comedy"'
        value={rules.filter ?? ""}
        error={errorOfField(list, "filter")}
        rejectedFilter={list.query?.draft.filter ?? undefined}
        onChange={(filter) => changeRules({ filter })}
      />
      <FilterField
        label="Boost formula"
        placeholder="Such as log(1 + price)"
        value={rules.boost_formula ?? ""}
        error={errorOfField(list, "boost_formula")}
        rejectedFilter={list.query?.draft.boost_formula ?? undefined}
        onChange={(formula) => changeRules({ boost_formula: formula })}
      />
      {boosts.map((boost, index) => (
        <BoostRow
          key={index}
          list={list}
          boosts={boosts}
          index={index}
          onChange={(change) => changeRules({ boost: boosts.with(index, { ...boost, ...change }) })}
          onRemove={() => changeRules({ boost: boosts.toSpliced(index, 1) })}
        />
      ))}
      <div className="rules-columns">
        {RERANKING_OPTIONS.map((option) => (
          <SliderField
            key={option}
            label={capitalize(option)}
            min={0}
            max={1}
            step={0.05}
            value={rules[option] ?? 0}
            onChange={(value) => changeRules({ [option]: value || undefined })}
          />
        ))}
      </div>
      <ForTagCheckbox
        isChecked={settings.isForTag ?? false}
        onChange={(isForTag) => onChange({ ...settings, isForTag })}
      />
      <div className="row spread">
        <Button
          isSmall
          icon={Plus}
          disabled={boosts.length >= MAX_BOOSTS}
          onClick={() => changeRules({ boost: [...boosts, { filter: "", factor: 2 }] })}
        >
          Add a boost
        </Button>
        {otherRules.length > 0 && <span className="muted small">{otherRules.join(" · ")}</span>}
      </div>
    </div>
  );
}

/** Chooses the model version, and the scenario whose rules are copied into the form. */
function SourceFields({ settings, onChange }: Omit<RulesFormProps, "list">) {
  const scenarios = useScenarios();
  const models = useServableModels();
  const versionChoices = models.map(({ version, state }) => ({
    value: String(version),
    label: `Version ${version} (${state})`,
  }));
  if (settings.version !== undefined && !models.some(({ version }) => version === settings.version)) {
    versionChoices.push({ value: String(settings.version), label: `Version ${settings.version} (unavailable)` });
  }
  const scenarioChoices = Array.from(scenarios.keys(), (name) => ({ value: name, label: name }));
  return (
    <div className="rules-columns">
      <SelectField
        label="Model"
        choices={[{ value: "", label: "Live version" }, ...versionChoices]}
        value={String(settings.version ?? "")}
        onChange={(version) => onChange({ ...settings, version: version === "" ? undefined : Number(version) })}
      />
      <SelectField
        label="Start from a scenario"
        choices={[{ value: "", label: "None" }, ...scenarioChoices]}
        value={settings.scenarioName ?? ""}
        onChange={(name) =>
          onChange({
            ...settings,
            scenarioName: name || undefined,
            base: scenarios.get(name),
            rules: scenarios.get(name) ?? { list: settings.rules.list, n: settings.rules.n },
          })
        }
      />
    </div>
  );
}

interface BoostRowProps {
  list: PreviewedList;
  boosts: Boost[];
  index: number;
  onChange(change: Partial<Boost>): void;
  onRemove(): void;
}

function BoostRow({ list, boosts, index, onChange, onRemove }: BoostRowProps) {
  const boost = boosts[index]!;
  // Boosts without a filter are not sent, so the server's errors count only the others.
  const isSent = boost.filter.trim() !== "";
  const sentIndex = boosts.slice(0, index).filter(({ filter }) => filter.trim() !== "").length;
  const errorOf = (field: string) => (isSent ? errorOfField(list, `boost[${sentIndex}].${field}`) : undefined);
  return (
    <div className="boost-row" role="group" aria-label={`Boost ${index + 1}`}>
      <FilterField
        label="Boost items where"
        placeholder="Such as popularity < 100"
        value={boost.filter}
        error={errorOf("filter")}
        rejectedFilter={list.query?.draft.boost?.[sentIndex]?.filter}
        onChange={(filter) => onChange({ filter })}
      />
      <FactorField value={boost.factor} error={errorOf("factor")} onChange={(factor) => onChange({ factor })} />
      <IconButton icon={X} label={`Remove boost ${index + 1}`} onClick={onRemove} />
      {boost.when && (
        <div>
          <PeriodBadge when={boost.when} />
        </div>
      )}
    </div>
  );
}

/** Keeps the text while it is typed, because "0." or nothing would not survive the conversion to a number. */
function FactorField({ value, error, onChange }: { value: number; error?: string; onChange(value: number): void }) {
  const [text, setText] = useState<string>();

  function change(newText: string) {
    setText(newText);
    onChange(Number(newText));
  }

  return (
    <TextField
      label="Factor"
      type="number"
      min={0}
      step="any"
      value={text ?? String(value)}
      error={error}
      onChange={change}
      onBlur={() => setText(undefined)}
    />
  );
}

interface FilterFieldProps {
  label: string;
  placeholder: string;
  value: string;
  error: string | undefined;
  /** The text that `error` is about. It lags behind `value` while the viewer types. */
  rejectedFilter: string | undefined;
  onChange(filter: string): void;
}

function FilterField({ error, rejectedFilter = "", ...rest }: FilterFieldProps) {
  const mistake = error === undefined ? undefined : locateMistake(rejectedFilter, error);
  return (
    <div className="filter-field">
      <TextField error={error} {...rest} />
      {mistake && (
        <pre className="filter-mistake">
          {mistake.before}
          <mark>{mistake.at || " "}</mark>
          {mistake.after}
        </pre>
      )}
    </div>
  );
}

function errorOfField({ response }: PreviewedList, path: string): string | undefined {
  const error = toFieldError(response.error, "draft.");
  return error?.path === path ? error.message : undefined;
}

/** Describes what a scenario has brought along that this form does not show. */
function describeOtherRules(rules: Scenario): string[] {
  const { filter, boost, boost_formula, diversity, serendipity, exploration, ...others } = rules;
  return describeScenario(others).map(({ text, itemId }) => (itemId === undefined ? text : `${itemId} ${text}`));
}
