// What the collection knows about its orders: the time zone, the currency with its rates, and the answers to imports.

import type { Schema } from "@docent/client";
import { Pencil, Plus, X } from "lucide-react";
import { useState } from "react";
import { client } from "@/api/client";
import { useIsAllowed } from "@/api/queries";
import { ActionDialog, Button, Card, type Choice, Facts, IconButton, SelectField, TextField } from "@/ui";
import { AMOUNT_MEANINGS, findLabel, STATUS_MEANINGS, timeZoneChoices } from "./orderTerms";

const CURRENCY_PATTERN = "[A-Za-z]{3}";

type Entry = [name: string, value: string];

export function OrderSettingsCard({ schema }: { schema: Schema }) {
  const [isEditing, setIsEditing] = useState(false);
  const canEdit = useIsAllowed("apply_schema");
  const facts = [
    { label: "Time zone", value: schema.time_zone ?? "Not named" },
    { label: "Currency of results", value: schema.currency ?? "The most frequent" },
    ...Object.entries(schema.exchange_rates ?? {}).map(([code, rate]) => ({
      label: `1 ${code}`,
      value: `${rate} ${schema.currency}`,
    })),
    ...Object.entries(schema.order_statuses ?? {}).map(([status, meaning]) => ({
      label: `Status “${status}”`,
      value: findLabel(STATUS_MEANINGS, meaning),
    })),
    ...Object.entries(schema.order_amounts ?? {}).map(([column, meaning]) => ({
      label: `Column “${column}”`,
      value: findLabel(AMOUNT_MEANINGS, meaning),
    })),
  ];
  const editButton = canEdit && (
    <Button icon={Pencil} aria-label="Change the settings of orders" onClick={() => setIsEditing(true)}>
      Change
    </Button>
  );
  return (
    <Card title="Orders" description="How times, currencies and the shop’s own words are read." actions={editButton}>
      <Facts facts={facts} />
      {isEditing && <OrderSettingsDialog schema={schema} onClose={() => setIsEditing(false)} />}
    </Card>
  );
}

function OrderSettingsDialog({ schema: currentSchema, onClose }: { schema: Schema; onClose(): void }) {
  // The change is based on the revision that the viewer saw, so the server refuses it if someone else was faster.
  const [schema] = useState(currentSchema);
  const [timeZone, setTimeZone] = useState(schema.time_zone ?? "");
  const [currency, setCurrency] = useState(schema.currency ?? "");
  const [rates, setRates] = useState(() => toEntries(schema.exchange_rates));
  const [statuses, setStatuses] = useState(() => toEntries(schema.order_statuses));
  const [amounts, setAmounts] = useState(() => toEntries(schema.order_amounts));

  async function save(): Promise<string> {
    const { revision } = await client.schema.put({
      ...schema,
      time_zone: timeZone || undefined,
      currency: currency || undefined,
      exchange_rates: Object.fromEntries(rates.map(([code, rate]) => [code, Number(rate)])),
      order_statuses: Object.fromEntries(statuses) as Schema["order_statuses"],
      order_amounts: Object.fromEntries(amounts) as Schema["order_amounts"],
    });
    return `The schema is now at revision ${revision}.`;
  }

  return (
    <ActionDialog
      title="Change the settings of orders"
      confirmLabel="Save"
      isConfirmDisabled={new Map(rates).size < rates.length}
      onConfirm={save}
      onClose={onClose}
    >
      <SelectField
        label="Time zone"
        hint="For the times in orders that state no zone. It also corrects the stored orders."
        choices={[{ value: "", label: "Not named" }, ...timeZoneChoices(timeZone)]}
        value={timeZone}
        onChange={setTimeZone}
      />
      <TextField
        label="Currency of results"
        hint="Other currencies are converted into it if they have a rate, and otherwise shown apart."
        placeholder="Such as EUR"
        pattern={CURRENCY_PATTERN}
        required={rates.length > 0}
        value={currency}
        onChange={(code) => setCurrency(code.toUpperCase())}
      />
      <RateFields currency={currency} rates={rates} onChange={setRates} />
      <AnswerFields noun="Status" choices={STATUS_MEANINGS} answers={statuses} onChange={setStatuses} />
      <AnswerFields noun="Column" choices={AMOUNT_MEANINGS} answers={amounts} onChange={setAmounts} />
      {statuses.length + amounts.length > 0 && (
        <p className="muted small">
          A changed status or column applies to later imports. Import a file again to correct its orders.
        </p>
      )}
    </ActionDialog>
  );
}

function toEntries(table: Record<string, string | number> = {}): Entry[] {
  return Object.entries(table).map(([name, value]) => [name, String(value)]);
}

function RateFields({
  currency,
  rates,
  onChange,
}: {
  currency: string;
  rates: Entry[];
  onChange(rates: Entry[]): void;
}) {
  return (
    <>
      {rates.map(([code, rate], index) => (
        // biome-ignore lint/suspicious/noArrayIndexKey: a row's currency changes while it is typed, so it is no key.
        <div key={index} className="setting-row">
          <TextField
            label="Other currency"
            required
            pattern={CURRENCY_PATTERN}
            error={rates.findIndex(([other]) => other === code) < index ? "It has a rate already." : undefined}
            value={code}
            onChange={(text) => onChange(rates.with(index, [text.toUpperCase(), rate]))}
          />
          <TextField
            label={`1 ${code || "unit"} in ${currency || "that of results"}`}
            type="number"
            required
            min={0}
            step="any"
            value={rate}
            onChange={(text) => onChange(rates.with(index, [code, text]))}
          />
          <IconButton
            icon={X}
            label={`Remove the rate of ${code}`}
            onClick={() => onChange(rates.toSpliced(index, 1))}
          />
        </div>
      ))}
      <div>
        <Button icon={Plus} isSmall onClick={() => onChange([...rates, ["", ""]])}>
          Add a rate
        </Button>
      </div>
    </>
  );
}

interface AnswerFieldsProps {
  noun: string;
  choices: Choice[];
  answers: Entry[];
  onChange(answers: Entry[]): void;
}

function AnswerFields({ noun, choices, answers, onChange }: AnswerFieldsProps) {
  return answers.map(([name, meaning], index) => (
    <div key={name} className="setting-row">
      <SelectField
        label={`${noun} “${name}”`}
        choices={choices}
        value={meaning}
        onChange={(value) => onChange(answers.with(index, [name, value]))}
      />
      <IconButton
        icon={X}
        label={`Forget the answer for ${name}`}
        onClick={() => onChange(answers.toSpliced(index, 1))}
      />
    </div>
  ));
}
