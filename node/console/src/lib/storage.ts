// Access to the browser's storage. Where the user has blocked it, values last only until the page is reloaded.

type StorageArea = "localStorage" | "sessionStorage";

export function readStored(area: StorageArea, name: string): string | undefined {
  try {
    return window[area].getItem(`docent.${name}`) ?? undefined;
  } catch {
    return undefined;
  }
}

/** Stores a value, or removes it if `value` is undefined. */
export function writeStored(area: StorageArea, name: string, value: string | undefined): void {
  try {
    if (value === undefined) {
      window[area].removeItem(`docent.${name}`);
    } else {
      window[area].setItem(`docent.${name}`, value);
    }
  } catch {
    // The caller keeps the value in memory too.
  }
}
