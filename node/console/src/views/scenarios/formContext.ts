// What every field of the editor needs: the suggestions, and the server's objection.

import { createContext, useContext } from "react";
import type { FieldError } from "@/api/fieldErrors";
import type { RuleField } from "./ruleFields";

interface FormState {
  itemFields: RuleField[];
  conditionFields: RuleField[];
  error?: FieldError;
}

export const FormContext = createContext<FormState>({ itemFields: [], conditionFields: [] });

/** Returns the message of the error, if it is about one of these paths. */
export function useFieldError(...paths: string[]): string | undefined {
  const { error } = useContext(FormContext);
  return error !== undefined && paths.includes(error.path) ? error.message : undefined;
}
