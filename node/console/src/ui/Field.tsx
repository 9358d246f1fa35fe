// Form controls, each with its label, hint and error. `onChange` receives the new value.

import { type ComponentProps, type ReactNode, useId } from "react";

interface FieldLabels {
  label: string;
  hint?: ReactNode;
  error?: string;
  /** Keeps the label for screen readers only, as suits a search box. */
  isLabelHidden?: boolean;
}

type FieldProps<Element extends "input" | "textarea" | "select", Value> = FieldLabels &
  Omit<ComponentProps<Element>, "value" | "onChange"> & { value: Value; onChange(value: Value): void };

interface ControlAttributes {
  id: string;
  "aria-describedby": string | undefined;
  "aria-invalid": boolean;
}

function Field({
  label,
  hint,
  error,
  isLabelHidden,
  children,
}: FieldLabels & { children(attributes: ControlAttributes): ReactNode }) {
  const id = useId();
  const note = error ?? hint;
  const noteId = note ? `${id}-note` : undefined;
  return (
    <div className="field">
      <label htmlFor={id} className={isLabelHidden ? "visually-hidden" : undefined}>
        {label}
      </label>
      {children({ id, "aria-describedby": noteId, "aria-invalid": error !== undefined })}
      {note && (
        <p id={noteId} className="field-note" data-tone={error ? "danger" : "neutral"}>
          {note}
        </p>
      )}
    </div>
  );
}

export function TextField({ label, hint, error, isLabelHidden, onChange, ...rest }: FieldProps<"input", string>) {
  return (
    <Field {...{ label, hint, error, isLabelHidden }}>
      {(attributes) => (
        <input
          className="input"
          autoComplete="off"
          spellCheck={false}
          onChange={(event) => onChange(event.target.value)}
          {...attributes}
          {...rest}
        />
      )}
    </Field>
  );
}

export function TextAreaField({
  label,
  hint,
  error,
  isLabelHidden,
  onChange,
  ...rest
}: FieldProps<"textarea", string>) {
  return (
    <Field {...{ label, hint, error, isLabelHidden }}>
      {(attributes) => (
        <textarea
          className="input"
          rows={3}
          spellCheck={false}
          onChange={(event) => onChange(event.target.value)}
          {...attributes}
          {...rest}
        />
      )}
    </Field>
  );
}

export interface Choice<Value extends string = string> {
  value: Value;
  label: string;
}

export function SelectField<Value extends string>(
  props: FieldProps<"select", Value> & { choices: readonly Choice<Value>[] },
) {
  const { label, hint, error, isLabelHidden, choices, onChange, ...rest } = props;
  return (
    <Field {...{ label, hint, error, isLabelHidden }}>
      {(attributes) => (
        <select className="input" onChange={(event) => onChange(event.target.value as Value)} {...attributes} {...rest}>
          {choices.map((choice) => (
            <option key={choice.value} value={choice.value}>
              {choice.label}
            </option>
          ))}
        </select>
      )}
    </Field>
  );
}

export function SliderField({ label, hint, error, isLabelHidden, onChange, ...rest }: FieldProps<"input", number>) {
  return (
    <Field {...{ label, hint, error, isLabelHidden }}>
      {(attributes) => (
        <div className="slider">
          <input type="range" onChange={(event) => onChange(event.target.valueAsNumber)} {...attributes} {...rest} />
          <span aria-hidden="true">{rest.value}</span>
        </div>
      )}
    </Field>
  );
}

interface CheckboxProps {
  label: string;
  hint?: ReactNode;
  isChecked: boolean;
  onChange(isChecked: boolean): void;
}

export function Checkbox({ label, hint, isChecked, onChange }: CheckboxProps) {
  const id = useId();
  const hintId = hint ? `${id}-hint` : undefined;
  return (
    <div className="checkbox">
      <input
        id={id}
        type="checkbox"
        checked={isChecked}
        aria-describedby={hintId}
        onChange={(event) => onChange(event.target.checked)}
      />
      <div>
        <label htmlFor={id}>{label}</label>
        {hint && (
          <p id={hintId} className="muted small">
            {hint}
          </p>
        )}
      </div>
    </div>
  );
}
