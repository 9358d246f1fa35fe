// A field for an item's id that suggests the items whose ids begin with the text.

import { useId } from "react";
import { client } from "@/api/client";
import { useIsAllowed } from "@/api/queries";
import { usePolled } from "@/api/usePolled";
import { useDebounced } from "@/lib/useDebounced";
import { TextField } from "@/ui";

const MAX_SUGGESTIONS = 8;

export function ItemIdField({ value, onChange }: { value: string; onChange(id: string): void }) {
  const listId = useId();
  const prefix = useDebounced(value);
  const query = { prefix, limit: MAX_SUGGESTIONS };
  const suggestions = usePolled(["items", query], (signal) => client.items.list(query, { signal }), {
    intervalMs: false,
    isEnabled: useIsAllowed("list_items") && prefix !== "",
  });
  return (
    <>
      <TextField label="Item id" list={listId} value={value} onChange={onChange} />
      <datalist id={listId}>
        {suggestions.data?.items.map((item) => (
          <option key={item.item_id} value={String(item.item_id)}>
            {item.title}
          </option>
        ))}
      </datalist>
    </>
  );
}
