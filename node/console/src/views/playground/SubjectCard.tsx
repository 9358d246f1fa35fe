// Chooses the kind of the lists and whom or what they are for, and offers examples.

import { X } from "lucide-react";
import { client } from "@/api/client";
import { usePolled } from "@/api/usePolled";
import { ItemPicker, type PickedItem } from "@/catalog/ItemPicker";
import { useExampleUsers } from "@/catalog/useExampleUsers";
import { pluralize } from "@/lib/format";
import { hrefTo } from "@/lib/route";
import { Card, SelectField, TextField } from "@/ui";
import { LIST_KINDS, type ListSubject } from "./listRequest";

const EXAMPLE_COUNT = 5;

const KINDS = Object.entries(LIST_KINDS).map(([kind, { label }]) => ({ value: kind as ListSubject["kind"], label }));

const WINDOWS = [
  { value: "", label: "Default" },
  { value: "1h", label: "Last hour" },
  { value: "1d", label: "Last day" },
  { value: "7d", label: "Last 7 days" },
  { value: "30d", label: "Last 30 days" },
  { value: "365d", label: "Last year" },
];

const ITEM_COUNTS = ["5", "10", "20", "50"].map((count) => ({ value: count, label: `${count} items` }));

interface SubjectProps {
  subject: ListSubject;
  onChange(subject: ListSubject): void;
}

export function SubjectCard({ subject, onChange }: SubjectProps) {
  const { inputs } = LIST_KINDS[subject.kind];
  const isBasket = inputs.includes("basket");
  const takesItems = isBasket || inputs.includes("item");
  const chosenItems = isBasket ? subject.items : subject.items.slice(-1);

  function chooseItem(item: PickedItem) {
    const keptItems = isBasket ? chosenItems.filter(({ id }) => id !== item.id) : [];
    onChange({ ...subject, items: [...keptItems, item] });
  }

  return (
    <Card>
      <div className="subject-form">
        <SelectField
          label="Kind of list"
          choices={KINDS}
          value={subject.kind}
          onChange={(kind) => onChange({ ...subject, kind })}
        />
        {inputs.includes("text") && (
          <TextField label="Text" value={subject.text ?? ""} onChange={(text) => onChange({ ...subject, text })} />
        )}
        {inputs.includes("user") && (
          <TextField label="User id" value={subject.userId} onChange={(userId) => onChange({ ...subject, userId })} />
        )}
        {takesItems && <ItemPicker onPick={chooseItem} />}
        {inputs.includes("window") && (
          <SelectField
            label="Period"
            choices={WINDOWS}
            value={subject.window}
            onChange={(window) => onChange({ ...subject, window })}
          />
        )}
        <SelectField
          label="Length"
          choices={ITEM_COUNTS}
          value={String(subject.itemCount)}
          onChange={(count) => onChange({ ...subject, itemCount: Number(count) })}
        />
      </div>
      {inputs.includes("user") && <UserExamples subject={subject} onChange={onChange} />}
      {takesItems && chosenItems.length === 0 && <ItemExamples onPick={chooseItem} />}
      {takesItems && chosenItems.length > 0 && (
        <ChosenItems items={chosenItems} onChange={(items) => onChange({ ...subject, items })} />
      )}
    </Card>
  );
}

function UserExamples({ subject, onChange }: SubjectProps) {
  const users = useExampleUsers().data?.slice(0, EXAMPLE_COUNT) ?? [];
  if (users.length === 0) {
    return null;
  }
  return (
    <div className="row small" role="group" aria-label="Examples">
      <span className="muted">Examples</span>
      {users.map(({ user_id, events }) => (
        <button
          key={user_id}
          type="button"
          className="chip"
          aria-pressed={user_id === subject.userId}
          onClick={() => onChange({ ...subject, userId: String(user_id) })}
        >
          <strong className="truncate">{user_id}</strong>
          <span className="muted nowrap">· {pluralize(events ?? 0, "event")}</span>
        </button>
      ))}
      {subject.userId !== "" && (
        <a className="history-link" href={hrefTo(["data", "users", subject.userId])}>
          This user’s history
        </a>
      )}
    </div>
  );
}

/** Offers popular items. */
function ItemExamples({ onPick }: { onPick(item: PickedItem): void }) {
  const request = { list: "popular", n: EXAMPLE_COUNT } as const;
  const popular = usePolled(["example-items"], (signal) => client.preview({ request }, { signal }), {
    intervalMs: false,
  });
  const examples = popular.data?.items ?? [];
  if (examples.length === 0) {
    return null;
  }
  return (
    <div className="row small" role="group" aria-label="Popular items">
      <span className="muted">Popular items</span>
      {examples.map(({ id, item }) => (
        <button key={id} type="button" className="chip" onClick={() => onPick({ id, title: item?.title })}>
          <span className="truncate">{item?.title || id}</span>
        </button>
      ))}
    </div>
  );
}

function ChosenItems({ items, onChange }: { items: PickedItem[]; onChange(items: PickedItem[]): void }) {
  return (
    <div className="row small" role="group" aria-label="Chosen">
      <span className="muted">Chosen</span>
      {items.map(({ id, title }) => (
        <button
          key={id}
          type="button"
          className="chip chosen"
          aria-label={`Remove ${title || id}`}
          onClick={() => onChange(items.filter((other) => other.id !== id))}
        >
          <span className="truncate">{title || id}</span>
          <X />
        </button>
      ))}
    </div>
  );
}
