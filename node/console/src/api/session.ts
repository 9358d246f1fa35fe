// The viewer's credential. It stays in this tab's session storage, so closing the tab signs the viewer out.

import { readStored, writeStored } from "@/lib/storage";
import { createStore } from "@/lib/store";
import { discardTokens, hasTokens } from "./tokens";

export interface Session {
  apiKey?: string;
  /** Set once the cluster has asked for a key. `refusal` says why it did not accept the previous one. */
  signIn?: { refusal?: string };
}

export const session = createStore<Session>({ apiKey: readStored("sessionStorage", "apiKey") });

/** Returns true if the viewer has signed in, with a key or with single sign-on. */
export function hasCredential(): boolean {
  return session.get().apiKey !== undefined || hasTokens();
}

export function signIn(apiKey: string): void {
  discardTokens({ isRequested: true });
  writeStored("sessionStorage", "apiKey", apiKey);
  session.set({ apiKey });
}

/** Forgets the credential and shows the sign-in page. */
export function signOut(refusal?: string): void {
  discardTokens({ isRequested: refusal === undefined });
  writeStored("sessionStorage", "apiKey", undefined);
  session.set({ signIn: { refusal } });
}
