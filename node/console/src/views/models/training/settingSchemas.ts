// Reads the training settings from the OpenAPI document, so that the form offers whatever this node supports.

import type { TrainSettings } from "@docent/client";

/** The JSON schema of one setting. Its description ends with the setting's range and default. */
export interface SettingSchema {
  type: "boolean" | "integer" | "number" | "string";
  description: string;
  enum?: string[];
}

export type SettingSchemas = Record<string, SettingSchema>;

/** The text of each field of the form, by the name of its setting. An empty text stands for the default. */
export type SettingTexts = Record<string, string>;

export interface AlgorithmDescription {
  name: string;
  summary: string;
}

/** A setting as the document has it. It also allows `null`, which the form expresses by an empty text. */
interface NullableSettingSchema {
  type: SettingSchema["type"] | [SettingSchema["type"], "null"];
  description: string;
  /** The double negation hides the choices from generators of clients. */
  not?: { not?: { enum?: (string | null)[] } };
}

export function readSettingSchemas(openApiDocument: unknown): SettingSchemas {
  const document = openApiDocument as {
    components: { schemas: { TrainSettings: { properties: Record<string, NullableSettingSchema> } } };
  };
  const settings = Object.entries(document.components.schemas.TrainSettings.properties);
  return Object.fromEntries(settings.map(([name, schema]) => [name, withoutNull(schema)]));
}

function withoutNull({ type, description, not }: NullableSettingSchema): SettingSchema {
  const schema: SettingSchema = { type: Array.isArray(type) ? type[0] : type, description };
  const choices = not?.not?.enum;
  if (choices) {
    schema.enum = choices.filter((choice) => choice !== null);
  }
  return schema;
}

/** Returns the algorithms, which the description of the setting `algorithm` lists as `name (summary)`. */
export function listAlgorithms(schemas: SettingSchemas): AlgorithmDescription[] {
  const matches = (schemas.algorithm?.description ?? "").matchAll(/(\w+) \(([^)]+)\)/g);
  return Array.from(matches, ([, name = "", summary = ""]) => ({ name, summary }));
}

/** Converts the form's texts to settings. The cluster validates them. */
export function toTrainSettings(texts: SettingTexts, schemas: SettingSchemas): TrainSettings {
  const filledIn = Object.entries(texts).filter(([, text]) => text !== "");
  return Object.fromEntries(filledIn.map(([name, text]) => [name, parseSetting(text, schemas[name]?.type)]));
}

function parseSetting(text: string, type: SettingSchema["type"] | undefined): boolean | number | string {
  switch (type) {
    case "boolean":
      return text === "true";
    case "integer":
    case "number":
      return Number(text);
    default:
      return text;
  }
}
