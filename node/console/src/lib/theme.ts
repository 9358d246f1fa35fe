// The light or dark theme. It follows the system unless the user chooses one.

import { readStored, writeStored } from "./storage";
import { createStore } from "./store";

export type ThemeChoice = "system" | "light" | "dark";

const systemIsDark = matchMedia("(prefers-color-scheme: dark)");
systemIsDark.addEventListener("change", applyTheme);

export const themeChoice = createStore(readThemeChoice());
/** The theme in effect. Charts subscribe to it, because a canvas does not follow CSS. */
export const activeTheme = createStore<"light" | "dark">("light");

function readThemeChoice(): ThemeChoice {
  const stored = readStored("localStorage", "theme");
  return stored === "light" || stored === "dark" ? stored : "system";
}

export function chooseTheme(choice: ThemeChoice): void {
  writeStored("localStorage", "theme", choice);
  themeChoice.set(choice);
  applyTheme();
}

export function applyTheme(): void {
  const choice = themeChoice.get();
  const systemTheme = systemIsDark.matches ? "dark" : "light";
  const theme = choice === "system" ? systemTheme : choice;
  document.documentElement.dataset.theme = theme;
  activeTheme.set(theme);
}
