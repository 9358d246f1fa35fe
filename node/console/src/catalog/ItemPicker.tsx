// A field that suggests items while the viewer types a title or an id.

import "./catalog.css";
import { type KeyboardEvent, useId, useState } from "react";
import { useIsAllowed } from "@/api/queries";
import { useDebounced } from "@/lib/useDebounced";
import { ApiText, TextField } from "@/ui";
import { useItemSearch } from "./useItemSearch";

const MAX_SUGGESTIONS = 8;

export interface PickedItem {
  id: string;
  title?: string | null;
}

/** The field is emptied after each choice, so the caller shows what was chosen. */
export function ItemPicker({ label = "Item", onPick }: { label?: string; onPick(item: PickedItem): void }) {
  const listId = useId();
  const canSearch = useIsAllowed("list_items");
  const [typedText, setTypedText] = useState("");
  const [activeIndex, setActiveIndex] = useState(0);
  const text = typedText.trim();
  const search = useItemSearch(useDebounced(text), MAX_SUGGESTIONS);
  const error = search.error ?? search.data?.titleError;
  const isCurrent = search.data?.text === text;
  const matches = search.data?.items.map(({ item_id, title }) => ({ id: String(item_id), title })) ?? [];
  // Without a search, the text can still be an id.
  const suggestions: PickedItem[] = canSearch && !search.error ? matches : [{ id: text }];
  const isExpanded = text !== "" && suggestions.length > 0;

  function changeText(newText: string) {
    setTypedText(newText);
    setActiveIndex(0);
  }

  function pick(item: PickedItem) {
    changeText("");
    onPick(item);
  }

  function handleKey(event: KeyboardEvent) {
    const activeItem = suggestions[activeIndex];
    if (event.key === "ArrowDown") {
      setActiveIndex(activeIndex + 1 < suggestions.length ? activeIndex + 1 : 0);
    } else if (event.key === "ArrowUp") {
      setActiveIndex(Math.max(activeIndex - 1, 0));
    } else if (event.key === "Escape") {
      changeText("");
    } else if (event.key === "Enter" && activeItem && (isCurrent || activeItem.id === text)) {
      pick(activeItem);
    } else {
      return;
    }
    event.preventDefault();
  }

  return (
    <div className="item-picker">
      <TextField
        label={label}
        placeholder={canSearch ? "Title or id" : "Id (titles need the role catalog)"}
        role="combobox"
        aria-autocomplete="list"
        aria-expanded={isExpanded}
        aria-controls={isExpanded ? listId : undefined}
        aria-activedescendant={isExpanded ? `${listId}-${activeIndex}` : undefined}
        value={typedText}
        onChange={changeText}
        onKeyDown={text === "" ? undefined : handleKey}
      />
      {text !== "" && (
        // A click must not take the focus from the field, which would hide the suggestions.
        <div className="item-suggestions" onMouseDown={(event) => event.preventDefault()}>
          <ul id={listId} className="plain-list" role="listbox" aria-label="Suggestions" hidden={!isExpanded}>
            {suggestions.map((item, index) => (
              <li
                key={item.id}
                id={`${listId}-${index}`}
                role="option"
                aria-selected={index === activeIndex}
                onClick={() => pick(item)}
              >
                <bdi>{item.title || item.id}</bdi> {item.title && <code className="truncate">{item.id}</code>}
              </li>
            ))}
          </ul>
          {(error || !isExpanded) && (
            <p className="muted small" role="status">
              <ApiText text={error?.message ?? (isCurrent ? "no item has such a title or id" : "searching…")} />
            </p>
          )}
        </div>
      )}
    </div>
  );
}
