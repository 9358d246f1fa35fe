// Chooses the light or the dark theme.

import { Monitor, Moon, Sun } from "lucide-react";
import { useStore } from "@/lib/store";
import { chooseTheme, themeChoice } from "@/lib/theme";
import { SegmentedControl } from "@/ui";

const CHOICES = [
  { value: "system", label: "System theme", icon: Monitor },
  { value: "light", label: "Light theme", icon: Sun },
  { value: "dark", label: "Dark theme", icon: Moon },
] as const;

export function ThemeSwitch() {
  return <SegmentedControl label="Theme" value={useStore(themeChoice)} choices={CHOICES} onChange={chooseTheme} />;
}
