// Unsaved changes. They outlive a visit to another page and a new sign-in, and the browser asks before they are lost.

import type { Scenario } from "@docent/client";
import { DEFAULT_COLLECTION, NAMED_COLLECTION } from "@/api/collection";
import { useCaller } from "@/api/queries";
import { areFormsBeingKept, createKeptStore } from "@/lib/reload";
import { useStore } from "@/lib/store";
import { findChangedOptions } from "./changes";

export interface ScenarioDraft {
  /** The saved version with which the editing began. A save expects its revision. */
  base: Scenario;
  edited: Scenario;
}

type StoredDrafts = Record<string, [name: string, ScenarioDraft][]>;

/** The next key may belong to another collection, and must not see this one's rules. */
const draftsByCollection = createKeptStore<StoredDrafts>("scenarioDrafts", {});

addEventListener("beforeunload", (event) => {
  if (!areFormsBeingKept() && Object.values(draftsByCollection.get()).some((drafts) => drafts.length > 0)) {
    event.preventDefault();
  }
});

function readDrafts(stored: StoredDrafts, collection: string): Map<string, ScenarioDraft> {
  return new Map(Object.hasOwn(stored, collection) ? stored[collection] : []);
}

export function useDrafts() {
  const collection = useCaller().data?.collection ?? NAMED_COLLECTION ?? DEFAULT_COLLECTION;
  const drafts = readDrafts(useStore(draftsByCollection), collection);

  /** Keeps a draft, or drops it if it is undefined or changes nothing. */
  function setDraft(name: string, draft: ScenarioDraft | undefined) {
    const changed = readDrafts(draftsByCollection.get(), collection);
    if (draft === undefined || findChangedOptions(draft.base, draft.edited).length === 0) {
      changed.delete(name);
    } else {
      changed.set(name, draft);
    }
    draftsByCollection.set({ ...draftsByCollection.get(), [collection]: [...changed] });
  }

  return { drafts, setDraft };
}
