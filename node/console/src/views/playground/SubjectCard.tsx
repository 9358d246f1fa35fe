// Chooses whom or what the lists are for, and offers examples.

import { Plus, X } from "lucide-react";
import { type SyntheticEvent, useState } from "react";
import { client } from "@/api/client";
import { usePolled } from "@/api/usePolled";
import { useExampleUsers } from "@/catalog/useExampleUsers";
import { pluralize } from "@/lib/format";
import { hrefTo } from "@/lib/route";
import { Button, Card, SegmentedControl, SelectField, TextField } from "@/ui";
import { ItemIdField } from "./ItemIdField";
import type { ListSubject } from "./listRequest";

const EXAMPLE_COUNT = 5;

const KINDS = [
  { value: "user", label: "User" },
  { value: "item", label: "Item" },
  { value: "basket", label: "Basket" },
] as const;

const ITEM_COUNTS = ["5", "10", "20", "50"].map((count) => ({ value: count, label: `${count} items` }));

interface SubjectProps {
  subject: ListSubject;
  onChange(subject: ListSubject): void;
}

export function SubjectCard({ subject, onChange }: SubjectProps) {
  return (
    <Card>
      <div className="subject-form">
        <fieldset>
          <legend>Recommend for</legend>
          <SegmentedControl
            label="Recommend for"
            choices={KINDS}
            value={subject.kind}
            onChange={(kind) => onChange({ ...subject, kind })}
          />
        </fieldset>
        <div className="subject-id">
          {subject.kind === "user" && (
            <TextField label="User id" value={subject.userId} onChange={(userId) => onChange({ ...subject, userId })} />
          )}
          {subject.kind === "item" && (
            <ItemIdField value={subject.itemId} onChange={(itemId) => onChange({ ...subject, itemId })} />
          )}
          {subject.kind === "basket" && <BasketForm onAdd={(id) => onChange(withItemInBasket(subject, id))} />}
        </div>
        <SelectField
          label="Length"
          choices={ITEM_COUNTS}
          value={String(subject.itemCount)}
          onChange={(count) => onChange({ ...subject, itemCount: Number(count) })}
        />
      </div>
      {subject.kind === "user" ? (
        <UserExamples subject={subject} onChange={onChange} />
      ) : (
        <ItemExamples subject={subject} onChange={onChange} />
      )}
    </Card>
  );
}

function withItemInBasket(subject: ListSubject, id: string): ListSubject {
  return subject.basket.includes(id) ? subject : { ...subject, basket: [...subject.basket, id] };
}

function BasketForm({ onAdd }: { onAdd(id: string): void }) {
  const [id, setId] = useState("");

  function add(event: SyntheticEvent) {
    event.preventDefault();
    onAdd(id);
    setId("");
  }

  return (
    <form className="inline-form" onSubmit={add}>
      <ItemIdField value={id} onChange={setId} />
      <Button type="submit" icon={Plus} disabled={id === ""}>
        Add
      </Button>
    </form>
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

/** Offers popular items, and shows the contents of the basket. */
function ItemExamples({ subject, onChange }: SubjectProps) {
  const request = { list: "popular", n: EXAMPLE_COUNT } as const;
  const popular = usePolled(["example-items"], (signal) => client.preview({ request }, { signal }), {
    intervalMs: false,
  });
  const examples = popular.data?.items ?? [];
  const isBasket = subject.kind === "basket";

  function nameOf(id: string): string {
    return examples.find((example) => example.id === id)?.item?.title || id;
  }

  function choose(id: string) {
    onChange(isBasket ? withItemInBasket(subject, id) : { ...subject, itemId: id });
  }

  return (
    <>
      {isBasket && subject.basket.length > 0 && (
        <div className="row small" role="group" aria-label="Basket">
          <span className="muted">In the basket</span>
          {subject.basket.map((id) => (
            <button
              key={id}
              type="button"
              className="chip chosen"
              aria-label={`Remove ${nameOf(id)}`}
              onClick={() => onChange({ ...subject, basket: subject.basket.filter((other) => other !== id) })}
            >
              <span className="truncate">{nameOf(id)}</span>
              <X />
            </button>
          ))}
        </div>
      )}
      {examples.length > 0 && (
        <div className="row small" role="group" aria-label="Examples">
          <span className="muted">Examples</span>
          {examples.map(({ id }) => (
            <button
              key={id}
              type="button"
              className="chip"
              aria-pressed={isBasket ? undefined : id === subject.itemId}
              onClick={() => choose(id)}
            >
              <span className="truncate">{nameOf(id)}</span>
            </button>
          ))}
        </div>
      )}
    </>
  );
}
