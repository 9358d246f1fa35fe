// Chooses between the list that a shop's backend gets and the one that the script tag gets.

import { Checkbox } from "@/ui";

export function ForTagCheckbox(props: { isChecked: boolean; onChange(isChecked: boolean): void }) {
  return (
    <Checkbox
      label="As the script tag gets it"
      hint="Unlike your backend, it gets only what at least two people did."
      {...props}
    />
  );
}
