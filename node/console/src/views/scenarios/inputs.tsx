// Fields for numbers, times, items, and text with suggestions.

import type { Timestamp } from "@docent/client";
import { X } from "lucide-react";
import { type ComponentProps, useId, useState } from "react";
import { ItemPicker } from "@/catalog/ItemPicker";
import { ItemSummary } from "@/catalog/ItemSummary";
import { IconButton, TextField } from "@/ui";
import { useFieldError } from "./formContext";
import { fromLocalText, toLocalText } from "./localTime";

type TextFieldProps = ComponentProps<typeof TextField>;
/** `path` names the field in the server's errors. */
type ConvertedFieldProps<Value, Changed> = Omit<TextFieldProps, "value" | "onChange"> & {
  path: string;
  value: Value;
  onChange(value: Changed): void;
};

/** Keeps the text while it is typed, because half a number or date would not survive its conversion. */
function ConvertedField({ path, value, onChange, ...rest }: ConvertedFieldProps<string, string>) {
  const [typedText, setTypedText] = useState<string>();
  const error = useFieldError(path);

  function change(text: string) {
    setTypedText(text);
    onChange(text);
  }

  return (
    <TextField
      {...rest}
      error={error}
      value={typedText ?? value}
      onChange={change}
      onBlur={() => setTypedText(undefined)}
    />
  );
}

export function NumberField(props: ConvertedFieldProps<number | null | undefined, number | undefined>) {
  return (
    <ConvertedField
      type="number"
      min={1}
      {...props}
      value={String(props.value ?? "")}
      onChange={(text) => props.onChange(text === "" ? undefined : Number(text))}
    />
  );
}

export function TimeField(props: ConvertedFieldProps<Timestamp | null | undefined, string | undefined>) {
  return (
    <ConvertedField
      type="datetime-local"
      max="9999-12-31T23:59"
      {...props}
      value={toLocalText(props.value)}
      onChange={(text) => props.onChange(fromLocalText(text))}
    />
  );
}

export function SuggestingField({ suggestions, ...rest }: TextFieldProps & { suggestions: string[] }) {
  const listId = useId();
  return (
    <>
      <TextField list={listId} {...rest} />
      <datalist id={listId}>
        {suggestions.map((suggestion) => (
          <option key={suggestion} value={suggestion} />
        ))}
      </datalist>
    </>
  );
}

/** Shows the chosen item, or a search while `itemId` is empty. */
export function ItemField({ label, itemId, onChange }: { label: string; itemId: string; onChange(id: string): void }) {
  if (itemId === "") {
    return <ItemPicker label={label} onPick={({ id }) => onChange(id)} />;
  }
  return (
    <fieldset className="item-field">
      <legend>{label}</legend>
      <div className="item-summary">
        <ItemSummary id={itemId} />
        <IconButton icon={X} label="Choose another product" onClick={() => onChange("")} />
      </div>
    </fieldset>
  );
}
