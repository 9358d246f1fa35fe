// The part of a form that chooses training settings. Jobs and schedules share it.

import type { TrainSettings } from "@docent/client";
import { useState } from "react";
import { client } from "@/api/client";
import { usePolled } from "@/api/usePolled";
import { toSentence } from "@/lib/format";
import { Checkbox, type Choice, ErrorNotice, LoadingState, SelectField, TextField } from "@/ui";
import { IMPORTED_ALGORITHM } from "../origin";
import {
  listAlgorithms,
  readSettingSchemas,
  type SettingSchema,
  type SettingSchemas,
  type SettingTexts,
  toTrainSettings,
} from "./settingSchemas";

/** The settings that have a field from the start. The viewer can add any other. */
const INITIAL_TEXTS: SettingTexts = { algorithm: "", activate: "true", holdout: "", dim: "", epochs: "", seed: "" };
const BASIC_SETTINGS = ["algorithm", "activate"];

export interface SettingsForm {
  schemas: SettingSchemas | undefined;
  error: Error | undefined;
  texts: SettingTexts;
  settings: TrainSettings;
  setText(name: string, text: string): void;
}

export function useSettingsForm(): SettingsForm {
  const [texts, setTexts] = useState(INITIAL_TEXTS);
  const { data: schemas, error } = usePolled(["setting-schemas"], fetchSettingSchemas, { isReadOnce: true });
  return {
    schemas,
    error,
    texts,
    settings: schemas === undefined ? {} : toTrainSettings(texts, schemas),
    setText: (name, text) => setTexts({ ...texts, [name]: text }),
  };
}

async function fetchSettingSchemas(signal: AbortSignal): Promise<SettingSchemas> {
  return readSettingSchemas(await client.request("get", "/v1/openapi.json", {}, { signal }));
}

export function SettingsFields({ form: { schemas, error, texts, setText } }: { form: SettingsForm }) {
  if (schemas === undefined) {
    return error ? <ErrorNotice error={error} /> : <LoadingState />;
  }

  const algorithms = listAlgorithms(schemas).filter(({ name }) => name !== IMPORTED_ALGORITHM);
  const chosenAlgorithm = algorithms.find(({ name }) => name === texts.algorithm);
  const advancedNames = Object.keys(texts).filter((name) => !BASIC_SETTINGS.includes(name));
  const otherNames = Object.keys(schemas).filter((name) => !(name in texts));
  return (
    <>
      <SelectField
        label="Algorithm"
        value={texts.algorithm ?? ""}
        onChange={(text) => setText("algorithm", text)}
        choices={toChoices(
          "Automatic (recommended)",
          algorithms.map(({ name }) => name),
        )}
        hint={
          chosenAlgorithm
            ? toSentence(chosenAlgorithm.summary)
            : "The default model, with settings that suit your data."
        }
      />
      <Checkbox
        label="Make it live when it is ready"
        hint="It is held back if it measures worse than the live model or a simple baseline."
        isChecked={texts.activate === "true"}
        onChange={(isChecked) => setText("activate", String(isChecked))}
      />
      <details>
        <summary>Advanced settings</summary>
        <div className="field-pairs">
          {advancedNames.map((name) => (
            <SettingField
              key={name}
              name={name}
              schema={schemas[name]}
              text={texts[name] ?? ""}
              onChange={(text) => setText(name, text)}
            />
          ))}
          <SelectField
            label="Add a setting"
            value=""
            choices={toChoices("Choose…", otherNames)}
            onChange={(name) => setText(name, "")}
          />
        </div>
      </details>
    </>
  );
}

interface SettingFieldProps {
  name: string;
  schema: SettingSchema | undefined;
  text: string;
  onChange(text: string): void;
}

function SettingField({ name, schema, text, onChange }: SettingFieldProps) {
  const common = { label: name, hint: schema?.description, value: text, onChange };
  const words = schema?.type === "boolean" ? ["true", "false"] : schema?.enum;
  if (words !== undefined) {
    return <SelectField {...common} choices={toChoices("Default", words)} />;
  }
  return <TextField {...common} type="number" step={schema?.type === "integer" ? 1 : "any"} placeholder="Default" />;
}

function toChoices(emptyLabel: string, values: string[]): Choice[] {
  return [{ value: "", label: emptyLabel }, ...values.map((value) => ({ value, label: value }))];
}
