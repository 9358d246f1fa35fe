// The form that creates a key.

import { useState } from "react";
import { useScenarioListing } from "@/api/choices";
import { NAMED_COLLECTION } from "@/api/collection";
import { useCaller, useHasCollections } from "@/api/queries";
import { formatList } from "@/lib/format";
import { ActionDialog, Checkbox, type Choice, Notice, SegmentedControl, SelectField, TextField } from "@/ui";
import { createKey, keepUntilSeen } from "./keyCalls";
import { EMPTY_KEY_FORM, type KeyForm, type KeyKind, type Role, splitList, toCreateKeyRequest } from "./keyForm";

const KINDS: Choice<KeyKind>[] = [
  { value: "secret", label: "Secret" },
  { value: "publishable", label: "Publishable" },
  { value: "signing", label: "Signing" },
];

const KIND_HINTS: Record<KeyKind, string> = {
  secret: "For your servers and for people. Never put it in a web page or an app.",
  publishable: "For web pages. It can only send events and request lists, and only for anonymous visitors.",
  signing: "For your servers, which use it to sign short-lived tokens for the browsers of signed-in users.",
};

const ROLES: { name: Role; hint: string; isForCluster?: boolean }[] = [
  { name: "ingest", hint: "Send events and users' attributes" },
  { name: "query", hint: "Request recommendations" },
  { name: "catalog", hint: "Manage items, scenarios and the schema" },
  { name: "train", hint: "Train models and run experiments" },
  { name: "operate", hint: "Manage nodes, shards and backups", isForCluster: true },
  { name: "metrics", hint: "Read the Prometheus metrics", isForCluster: true },
  { name: "reasons", hint: "See a person's lists and why they get them" },
  { name: "personal-data", hint: "Read and erase a person's data" },
  { name: "admin", hint: "Do everything, and manage keys" },
];

const LIFETIMES: Choice[] = [
  { value: "", label: "Never" },
  { value: "1d", label: "In 1 day" },
  { value: "30d", label: "In 30 days" },
  { value: "90d", label: "In 90 days" },
  { value: "365d", label: "In 1 year" },
];

interface FieldGroupProps {
  form: KeyForm;
  onChange(change: Partial<KeyForm>): void;
}

export function CreateKeyDialog({ onClose }: { onClose(): void }) {
  const [form, setForm] = useState(EMPTY_KEY_FORM);
  const isSecret = form.kind === "secret";
  const collection = useCaller().data?.collection ?? NAMED_COLLECTION;
  const hasCollections = useHasCollections();

  function update(change: Partial<KeyForm>) {
    setForm({ ...form, ...change });
  }

  async function create() {
    keepUntilSeen(await createKey(toCreateKeyRequest(form)));
  }

  return (
    <ActionDialog
      title={collection === undefined ? "Create an API key" : `Create an API key for ${collection}`}
      confirmLabel="Create key"
      isWide
      isConfirmDisabled={isSecret && form.roles.length === 0}
      onConfirm={create}
      onClose={onClose}
    >
      {hasCollections && isSecret && collection === undefined && (
        <Notice tone="warning">
          This key will work in every collection. For a key of one collection, switch to that one first.
        </Notice>
      )}
      <TextField
        label="Name"
        placeholder="shop-backend"
        pattern="[a-z0-9_\-]*"
        hint="Lower-case letters, digits, - and _. It appears in the audit log."
        value={form.name}
        onChange={(name) => update({ name })}
      />
      <div className="stack tight">
        <SegmentedControl label="Kind of key" value={form.kind} choices={KINDS} onChange={(kind) => update({ kind })} />
        <p className="muted small">{KIND_HINTS[form.kind]}</p>
      </div>
      {isSecret ? (
        <RoleFields isClusterKey={collection === undefined} form={form} onChange={update} />
      ) : (
        <BrowserFields form={form} onChange={update} />
      )}
      <div className="field-pairs">
        <SelectField
          label="Expires"
          value={form.lifetime}
          choices={LIFETIMES}
          onChange={(lifetime) => update({ lifetime })}
        />
        <TextField
          label="Requests per second on each node"
          type="number"
          min={1}
          placeholder="No limit"
          value={form.rateLimit}
          onChange={(rateLimit) => update({ rateLimit })}
        />
      </div>
    </ActionDialog>
  );
}

function RoleFields({ form: { roles }, isClusterKey, onChange }: FieldGroupProps & { isClusterKey: boolean }) {
  function setRole(role: Role, isChecked: boolean) {
    onChange({ roles: isChecked ? [...roles, role] : roles.filter((other) => other !== role) });
  }

  return (
    <fieldset>
      <legend>Roles (at least one)</legend>
      <div className="field-pairs">
        {ROLES.filter((role) => isClusterKey || !role.isForCluster).map(({ name, hint }) => (
          <Checkbox
            key={name}
            label={name}
            hint={hint}
            isChecked={roles.includes(name)}
            onChange={(isChecked) => setRole(name, isChecked)}
          />
        ))}
      </div>
    </fieldset>
  );
}

function BrowserFields({ form, onChange }: FieldGroupProps) {
  const scenarios = useScenarioListing().data?.scenarios;
  const unknownNames = splitList(form.scenarios).filter((name) => scenarios && !Object.hasOwn(scenarios, name));
  return (
    <>
      <TextField
        label="Origins"
        placeholder="Any"
        hint="The sites whose pages may use it, such as https://shop.example. Separate entries with commas."
        value={form.origins}
        onChange={(origins) => onChange({ origins })}
      />
      <div className="field-pairs">
        <Checkbox
          label="Show pictures, prices and links"
          hint="Anybody can then read these attributes of your items."
          isChecked={form.hasRowAttributes}
          onChange={(hasRowAttributes) => onChange({ hasRowAttributes })}
        />
        <Checkbox
          label="Show reasons"
          hint="They name items that the visitor has viewed or bought."
          isChecked={form.hasReasons}
          onChange={(hasReasons) => onChange({ hasReasons })}
        />
        <TextField
          label="Scenarios"
          placeholder="Any"
          hint="Each request must name one of these."
          value={form.scenarios}
          onChange={(scenarios) => onChange({ scenarios })}
        />
        <TextField
          label="Further item attributes"
          placeholder="None"
          hint="Responses include no others."
          value={form.attributes}
          onChange={(attributes) => onChange({ attributes })}
        />
      </div>
      {unknownNames.length > 0 && (
        <Notice tone="warning" title={`No scenario is named ${formatList(unknownNames)}`}>
          A row that names it stays empty until you create it.
        </Notice>
      )}
      <TextField
        label="Event types"
        placeholder="All but purchases and refunds"
        hint="Pages may send only these."
        value={form.eventTypes}
        onChange={(eventTypes) => onChange({ eventTypes })}
      />
    </>
  );
}
