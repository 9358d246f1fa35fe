// Chooses the kind of the lists and whom or what they are for, and offers examples.

import { X } from "lucide-react";
import { client } from "@/api/client";
import { useIsAllowed } from "@/api/queries";
import { usePolled } from "@/api/usePolled";
import { ItemPicker, type PickedItem } from "@/catalog/ItemPicker";
import { useExampleUsers } from "@/catalog/useExampleUsers";
import { pluralize } from "@/lib/format";
import { hrefTo } from "@/lib/route";
import { Card, SelectField, TextField } from "@/ui";
import { NumberField } from "@/views/scenarios/inputs";
import { findListChoice, LIST_LABELS, type ListChoice, listInputs } from "./listRequest";
import { changeSharedRules, changeSubject, chooseList, type PlaygroundForm, takesPeriod } from "./playgroundForm";

const EXAMPLE_COUNT = 5;

const KINDS = Object.entries(LIST_LABELS).map(([choice, label]) => ({ value: choice as ListChoice, label }));

const WINDOWS = [
  { value: "", label: "Default" },
  { value: "1h", label: "Last hour" },
  { value: "1d", label: "Last day" },
  { value: "7d", label: "Last 7 days" },
  { value: "30d", label: "Last 30 days" },
  { value: "365d", label: "Last year" },
];

/** The kind, the period and the length are shown as List A has them, and a change applies to both lists. */
export function SubjectCard({ form: { subject, settingsA, settingsB } }: { form: PlaygroundForm }) {
  const { rules } = settingsA;
  const choice = findListChoice(subject, rules);
  const inputs = [...listInputs(subject, settingsA), ...(settingsB ? listInputs(subject, settingsB) : [])];
  const isBasket = inputs.includes("cart");
  const takesItems = isBasket || inputs.includes("item");
  const chosenItems = isBasket ? subject.items : subject.items.slice(-1);
  const period = rules.window ?? "";
  const isListedPeriod = WINDOWS.some(({ value }) => value === period);

  function chooseItem(item: PickedItem) {
    const keptItems = isBasket ? chosenItems.filter(({ id }) => id !== item.id) : [];
    changeSubject({ items: [...keptItems, item] });
  }

  return (
    <Card>
      <div className="subject-form">
        <SelectField
          label="Kind of list"
          choices={KINDS.filter(({ value }) => value !== "none" || choice === "none")}
          value={choice}
          onChange={chooseList}
        />
        {inputs.includes("text") && (
          <TextField label="Text" value={subject.text} onChange={(text) => changeSubject({ text })} />
        )}
        {inputs.includes("user") && (
          <TextField label="User id" value={subject.userId} onChange={(userId) => changeSubject({ userId })} />
        )}
        {takesItems && <ItemPicker onPick={chooseItem} />}
        {takesPeriod(choice) && (
          <SelectField
            label="Period"
            choices={isListedPeriod ? WINDOWS : [...WINDOWS, { value: period, label: `Last ${period}` }]}
            value={period}
            onChange={(window) => changeSharedRules({ window: window || undefined })}
          />
        )}
        <NumberField
          label="Length"
          path="n"
          placeholder="10"
          value={rules.n}
          onChange={(n) => changeSharedRules({ n })}
        />
      </div>
      {inputs.includes("user") && <UserExamples userId={subject.userId.trim()} />}
      {takesItems && chosenItems.length === 0 && <ItemExamples onPick={chooseItem} />}
      {takesItems && chosenItems.length > 0 && (
        <ChosenItems items={chosenItems} onChange={(items) => changeSubject({ items })} />
      )}
    </Card>
  );
}

function UserExamples({ userId }: { userId: string }) {
  const canReadUsers = useIsAllowed("get_user");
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
          aria-pressed={user_id === userId}
          onClick={() => changeSubject({ userId: String(user_id) })}
        >
          <strong className="truncate">{user_id}</strong>
          <span className="muted nowrap">· {pluralize(events ?? 0, "event")}</span>
        </button>
      ))}
      {canReadUsers && userId !== "" && (
        <a className="history-link" href={hrefTo(["data", "users", userId])}>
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
