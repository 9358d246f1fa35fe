// The viewer's API key. It stays in this tab's session storage, so closing the tab signs the viewer out.

import { readStored, writeStored } from "@/lib/storage";
import { createStore } from "@/lib/store";

export interface Session {
  apiKey?: string;
  /** Set once the cluster has asked for a key. `refusal` says why it did not accept the previous one. */
  signIn?: { refusal?: string };
}

export const session = createStore<Session>({ apiKey: readStored("sessionStorage", "apiKey") });

export function signIn(apiKey: string): void {
  writeStored("sessionStorage", "apiKey", apiKey);
  session.set({ apiKey });
}

/** Forgets the key and shows the sign-in page. */
export function signOut(refusal?: string): void {
  writeStored("sessionStorage", "apiKey", undefined);
  session.set({ signIn: { refusal } });
}
