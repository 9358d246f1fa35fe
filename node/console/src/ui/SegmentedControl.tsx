// A choice between a few options that are all visible. They are radio buttons, so the arrow keys work.

import type { LucideIcon } from "lucide-react";
import { useId } from "react";
import type { Choice } from "./Field";

interface SegmentedControlProps<Value extends string> {
  label: string;
  value: Value;
  /** A choice with an icon shows its label only as a tooltip. */
  choices: readonly (Choice<Value> & { icon?: LucideIcon })[];
  onChange(value: Value): void;
}

export function SegmentedControl<Value extends string>({
  label,
  value,
  choices,
  onChange,
}: SegmentedControlProps<Value>) {
  const groupName = useId();
  return (
    <div className="segmented" role="radiogroup" aria-label={label}>
      {choices.map((choice) => (
        <label key={choice.value} title={choice.icon && choice.label}>
          <input
            type="radio"
            name={groupName}
            aria-label={choice.label}
            checked={choice.value === value}
            onChange={() => onChange(choice.value)}
          />
          {choice.icon ? <choice.icon /> : choice.label}
        </label>
      ))}
    </div>
  );
}
