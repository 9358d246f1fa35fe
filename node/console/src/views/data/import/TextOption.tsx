// A text field for an option of reading a file.

import { useEffect, useState } from "react";
import { createStore } from "@/lib/store";
import { TextField } from "@/ui";

/** Whether an option has text that is not applied yet. Only the field with the focus can. */
export const isOptionBeingTyped = createStore(false);

interface TextOptionProps {
  label: string;
  placeholder: string;
  value: string | null | undefined;
  onCommit(value: string | undefined): void;
}

/** A text field that applies its value on Enter or when it is left, because half a value would be an error. */
export function TextOption({ label, placeholder, value, onCommit }: TextOptionProps) {
  const [draft, setDraft] = useState<string>();

  const hasDraft = draft !== undefined;
  useEffect(() => {
    if (hasDraft) {
      isOptionBeingTyped.set(true);
      return () => isOptionBeingTyped.set(false);
    }
  }, [hasDraft]);

  function commit() {
    if (draft !== undefined) {
      onCommit(draft || undefined);
      setDraft(undefined);
    }
  }

  return (
    <TextField
      label={label}
      placeholder={placeholder}
      value={draft ?? value ?? ""}
      onChange={setDraft}
      onBlur={commit}
      onKeyDown={(event) => event.key === "Enter" && commit()}
    />
  );
}
