// What every field of the editor needs: the suggestions, and the server's objection.

import { ApiError } from "@docent/client";
import { createContext, useContext } from "react";
import { toSentence } from "@/lib/format";
import type { RuleField } from "./ruleFields";

export interface FieldError {
  /** Within the scenario, such as `pins[0].position`. */
  path: string;
  message: string;
}

interface FormState {
  itemFields: RuleField[];
  conditionFields: RuleField[];
  error?: FieldError;
}

export const FormContext = createContext<FormState>({ itemFields: [], conditionFields: [] });

/** `prefix` is what the server may put before the path: `draft.` in a preview, and the name with a dot in a save. */
export function toFieldError(error: Error | undefined, prefix: string): FieldError | undefined {
  if (!(error instanceof ApiError) || error.field === undefined) {
    return undefined;
  }
  const path = error.field.startsWith(prefix) ? error.field.slice(prefix.length) : error.field;
  return { path, message: toSentence(error.message) };
}

/** Returns the message of the error, if it is about one of these paths. */
export function useFieldError(...paths: string[]): string | undefined {
  const { error } = useContext(FormContext);
  return error !== undefined && paths.includes(error.path) ? error.message : undefined;
}
