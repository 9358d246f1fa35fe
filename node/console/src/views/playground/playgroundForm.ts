// The state of the playground's form. It outlives the view, so that a look at an item's page does not lose it.

import type { Scenario } from "@docent/client";
import { session } from "@/api/session";
import { createKeptStore } from "@/lib/reload";
import { isMode, type ListChoice, type ListSettings, type ListSubject } from "./listRequest";

export interface PlaygroundForm {
  subject: ListSubject;
  settingsA: ListSettings;
  /** Undefined while there is no second list. */
  settingsB?: ListSettings;
}

const BLANK_FORM: PlaygroundForm = {
  subject: { mode: "user", userId: "", items: [], text: "" },
  settingsA: { rules: {} },
};

export const playgroundForm = createKeptStore("playground", BLANK_FORM);
session.subscribe(() => playgroundForm.set(BLANK_FORM));

export function changeForm(change: Partial<PlaygroundForm>): void {
  playgroundForm.set({ ...playgroundForm.get(), ...change });
}

export function changeSubject(change: Partial<ListSubject>): void {
  changeForm({ subject: { ...playgroundForm.get().subject, ...change } });
}

/** Changes the rules of both lists. */
export function changeSharedRules(change: Scenario): void {
  const { settingsA, settingsB } = playgroundForm.get();
  const apply = (settings: ListSettings) => ({ ...settings, rules: { ...settings.rules, ...change } });
  changeForm({ settingsA: apply(settingsA), settingsB: settingsB && apply(settingsB) });
}

export function chooseList(choice: ListChoice): void {
  changeSubject({ mode: isMode(choice) ? choice : "user" });
  if (choice === "rows" || choice === "onboarding") {
    return;
  }
  const list = isMode(choice) ? undefined : choice;
  // Other kinds have no control for the period, so it must not go on applying to them.
  changeSharedRules(takesPeriod(choice) ? { list } : { list, window: undefined });
}

export function takesPeriod(choice: ListChoice): boolean {
  return choice === "popular" || choice === "trending";
}
