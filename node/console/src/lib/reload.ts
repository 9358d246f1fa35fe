// Reloads the page without losing what the viewer has entered.

import { readStored, writeStored } from "./storage";
import { createStore, type Store } from "./store";

/** The values that the page before this one has left. They are in the tab's storage only during the reload. */
const keptValues: Record<string, unknown> = JSON.parse(readStored("sessionStorage", "keptForms") ?? "{}");
writeStored("sessionStorage", "keptForms", undefined);

const keptStores = new Map<string, Store<unknown>>();
let isReloading = false;

/** Creates a store that outlasts `reloadKeepingForms`. JSON must be able to hold its value. */
export function createKeptStore<T>(name: string, initialValue: T): Store<T> {
  const store = createStore((keptValues[name] as T | undefined) ?? initialValue);
  keptStores.set(name, store);
  return store;
}

export function reloadKeepingForms(): void {
  // The store of a view that has not been opened since the last reload does not exist yet.
  const values = { ...keptValues };
  for (const [name, store] of keptStores) {
    values[name] = store.get();
  }
  writeStored("sessionStorage", "keptForms", JSON.stringify(values));
  isReloading = true;
  location.reload();
  // The viewer may cancel the reload, as during an import.
  setTimeout(() => (isReloading = false), 1000);
}

/** Returns true if the page is being left by `reloadKeepingForms`. */
export function areFormsBeingKept(): boolean {
  return isReloading;
}

/** Drops the values that no view has asked for yet, so that the next viewer does not get them. */
export function forgetKeptForms(): void {
  for (const name of Object.keys(keptValues)) {
    delete keptValues[name];
  }
  writeStored("sessionStorage", "keptForms", undefined);
}
