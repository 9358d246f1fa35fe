// Unsaved changes. They outlive a visit to another page and a new sign-in, and the browser asks before they are lost.

import type { Scenario } from "@docent/client";
import { DEFAULT_COLLECTION, NAMED_COLLECTION } from "@/api/collection";
import { useCaller } from "@/api/queries";
import { createStore, useStore } from "@/lib/store";
import { findChangedOptions } from "./changes";

export interface ScenarioDraft {
  /** The saved version with which the editing began. A save expects its revision. */
  base: Scenario;
  edited: Scenario;
}

type DraftsByName = ReadonlyMap<string, ScenarioDraft>;

/** The next key may belong to another collection, and must not see this one's rules. */
const draftsByCollection = createStore(new Map<string, DraftsByName>());

addEventListener("beforeunload", (event) => {
  if ([...draftsByCollection.get().values()].some((drafts) => drafts.size > 0)) {
    event.preventDefault();
  }
});

export function useDrafts() {
  const collection = useCaller().data?.collection ?? NAMED_COLLECTION ?? DEFAULT_COLLECTION;
  const drafts: DraftsByName = useStore(draftsByCollection).get(collection) ?? new Map();

  /** Keeps a draft, or drops it if it is undefined or changes nothing. */
  function setDraft(name: string, draft: ScenarioDraft | undefined) {
    const changed = new Map(draftsByCollection.get().get(collection));
    if (draft === undefined || findChangedOptions(draft.base, draft.edited).length === 0) {
      changed.delete(name);
    } else {
      changed.set(name, draft);
    }
    draftsByCollection.set(new Map(draftsByCollection.get()).set(collection, changed));
  }

  return { drafts, setDraft };
}
