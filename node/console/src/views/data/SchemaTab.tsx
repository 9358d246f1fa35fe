// The schema: what each type of event means, and the types of attributes.

import type { EventType, Schema } from "@docent/client";
import { Pencil, Plus } from "lucide-react";
import { useState } from "react";
import { client } from "@/api/client";
import { useIsAllowed } from "@/api/queries";
import { usePolled } from "@/api/usePolled";
import { capitalize, NO_VALUE, pluralize } from "@/lib/format";
import { Age, Badge, Button, Card, type Column, Facts, IconButton, Loaded, Table, TextField, type Tone } from "@/ui";
import { EventTypeDialog } from "./EventTypeDialog";
import { OrderSettingsCard } from "./OrderSettings";

type NamedEventType = EventType & { name: string };

const MEANING_TONES: Record<EventType["meaning"], Tone> = {
  positive: "good",
  negative: "danger",
  neutral: "neutral",
  impression: "accent",
};

const EVENT_TYPE_COLUMNS: Column<NamedEventType>[] = [
  { header: "Type", cell: (type) => <code className="data-id">{type.name}</code> },
  { header: "Meaning", cell: (type) => <Badge tone={MEANING_TONES[type.meaning]}>{capitalize(type.meaning)}</Badge> },
  { header: "Hides the item", cell: ({ hides }) => describeHiding(hides ?? "never") },
  { header: "Values", isSecondary: true, cell: describeValues },
  {
    header: "Kept for",
    isSecondary: true,
    cell: (type) => (type.keep_days ? pluralize(type.keep_days, "day") : NO_VALUE),
  },
  { header: "Weight", kind: "number", isSecondary: true, cell: (type) => type.weight ?? 1 },
];

export function SchemaTab() {
  const polledSchema = usePolled(["schema"], (signal) => client.schema.get({ signal }));
  return (
    <Loaded from={polledSchema}>
      {(schema) => (
        <>
          <Card
            title="Schema"
            description={
              <>
                Orders and event types can be changed below, and everything else with <code>docent schema</code>.
              </>
            }
            actions={<Age of={polledSchema} />}
          >
            <SchemaFacts schema={schema} />
          </Card>
          <OrderSettingsCard schema={schema} />
          <div className="columns">
            <AttributeTypes title="Item attributes" types={schema.item_attributes} />
            <AttributeTypes title="User attributes" types={schema.user_attributes} />
          </div>
          <EventTypes schema={schema} />
        </>
      )}
    </Loaded>
  );
}

function SchemaFacts({ schema }: { schema: Schema }) {
  const { default_keep_days: keepDays, recommendations } = schema;
  const facts = [
    { label: "Revision", value: schema.revision },
    { label: "Events are kept", value: keepDays ? `For ${pluralize(keepDays, "day")}` : "Without limit" },
    { label: "Lists are stored", value: recommendations ? `For ${pluralize(recommendations.keep_days, "day")}` : "No" },
    { label: "Anonymity threshold", value: pluralize(schema.anonymity_threshold ?? 1, "user") },
    { label: "Variants share", value: schema.product_attribute },
    { label: "Ranker features", value: Object.keys(schema.features ?? {}).join(", ") || undefined },
  ];
  return <Facts facts={facts} />;
}

function AttributeTypes({ title, types = {} }: { title: string; types: Record<string, string> | undefined }) {
  const facts = Object.entries(types).map(([label, type]) => ({ label, value: <code>{type}</code> }));
  return (
    <Card title={title}>
      {facts.length > 0 ? <Facts facts={facts} /> : <p className="muted">None is declared, so any text is accepted.</p>}
    </Card>
  );
}

function EventTypes({ schema }: { schema: Schema }) {
  const [searchText, setSearchText] = useState("");
  const [editedName, setEditedName] = useState<string>();
  const canEdit = useIsAllowed("apply_schema");
  const allTypes = Object.entries(schema.types).map(([name, type]) => ({ name, ...type }));
  const rows = allTypes.filter(({ name }) => name.toLowerCase().includes(searchText.toLowerCase()));
  const editColumn: Column<NamedEventType> = {
    header: "Actions",
    kind: "actions",
    cell: ({ name }) =>
      canEdit && <IconButton icon={Pencil} label={`Change ${name}`} onClick={() => setEditedName(name)} />,
  };
  const actions = (
    <>
      <TextField
        type="search"
        label="Find an event type"
        isLabelHidden
        placeholder="Find a type"
        value={searchText}
        onChange={setSearchText}
      />
      {canEdit && (
        <Button icon={Plus} onClick={() => setEditedName("")}>
          Declare a type
        </Button>
      )}
    </>
  );
  return (
    <Card
      title="Event types"
      description="What each type of event says about the user’s taste."
      actions={actions}
      isFlush
    >
      <Table
        label="Event types"
        columns={[...EVENT_TYPE_COLUMNS, editColumn]}
        rows={rows}
        rowKey={(type) => type.name}
        pageSize={12}
        empty={<p className="muted data-toolbar">No declared type has such a name.</p>}
      />
      {editedName !== undefined && (
        <EventTypeDialog schema={schema} typeName={editedName} onClose={() => setEditedName(undefined)} />
      )}
    </Card>
  );
}

function describeHiding(hides: string | number): string {
  return typeof hides === "number" ? pluralize(hides, "day") : capitalize(hides);
}

function describeValues(type: EventType): string {
  const parts = [];
  if (type.scale) {
    parts.push(type.scale.join(" to "));
  }
  if (type.likes_from !== undefined) {
    parts.push(`a like from ${type.likes_from}`);
  }
  if (type.dislikes_below !== undefined) {
    parts.push(`a dislike below ${type.dislikes_below}`);
  }
  return capitalize(parts.join(", ")) || NO_VALUE;
}
