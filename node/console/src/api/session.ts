// The viewer's credential. It stays in this tab's session storage, so closing the tab signs the viewer out.

import { forgetKeptForms } from "@/lib/reload";
import { readStored, writeStored } from "@/lib/storage";
import { createStore } from "@/lib/store";
import { hasSignedOutSinceSignIn, markSignIn, markSignOut } from "./signOutMark";
import { discardTokens, hasTokens, reloadTokens, requireAuthentication } from "./tokens";

export interface Session {
  apiKey?: string;
  /** Set once the cluster has asked for a key. `refusal` says why it did not accept the previous one. */
  signIn?: { refusal?: string };
}

export const session = createStore<Session>({ apiKey: readStored("sessionStorage", "apiKey") });
session.subscribe(forgetKeptForms);

/** Returns true if the viewer has signed in, with a key or with single sign-on. */
export function hasCredential(): boolean {
  return session.get().apiKey !== undefined || hasTokens();
}

export function signIn(apiKey: string): void {
  if (hasTokens()) {
    requireAuthentication();
  }
  discardTokens();
  markSignIn();
  writeStored("sessionStorage", "apiKey", apiKey);
  session.set({ apiKey });
}

/** Ends the session in all tabs of this browser, at the viewer's request. */
export function signOut(): void {
  markSignOut();
  requireAuthentication();
  showSignInPage();
}

/** Forgets this tab's credential, and asks for another. */
export function showSignInPage(refusal?: string): void {
  discardTokens();
  writeStored("sessionStorage", "apiKey", undefined);
  session.set({ signIn: { refusal } });
}

/** Applies a sign-out that has happened elsewhere, now and whenever this page may have missed one. */
export function followSignOuts(): void {
  applySignOutElsewhere();
  addEventListener("storage", catchUpWithStorage);
  addEventListener("pageshow", (event) => event.persisted && catchUpWithStorage());
  document.addEventListener("visibilitychange", applySignOutElsewhere);
}

function applySignOutElsewhere(): void {
  if (hasCredential() && hasSignedOutSinceSignIn()) {
    // A later page of this tab may hold a newer refresh token, which is the one to revoke.
    reloadTokens();
    showSignInPage();
  }
}

/** A page from the back/forward cache still has the credential and the data that it had when the viewer left it. */
function catchUpWithStorage(): void {
  const isSamePerson = reloadTokens();
  const storedKey = readStored("sessionStorage", "apiKey");
  if (!isSamePerson || storedKey !== session.get().apiKey) {
    session.set({ signIn: {} });
    if (storedKey !== undefined || hasTokens()) {
      location.reload();
    }
    return;
  }
  applySignOutElsewhere();
}
