// Carries a sign-out to the browser's other tabs, including those that are asleep, closed or on another site just now.
//
// Each sign-out leaves a new mark in the storage that all tabs share. A tab's credential counts only for as long as the
// mark is the one that the tab saw when it signed in.

import { readStored, writeStored } from "@/lib/storage";

export function markSignOut(): void {
  writeStored("localStorage", "lastSignOut", crypto.getRandomValues(new Uint32Array(2)).join("-"));
}

export function markSignIn(): void {
  writeStored("sessionStorage", "signedInAfter", readStored("localStorage", "lastSignOut"));
}

export function hasSignedOutSinceSignIn(): boolean {
  return readStored("localStorage", "lastSignOut") !== readStored("sessionStorage", "signedInAfter");
}
