// The life cycle of the web page in which the client runs, if it runs in one.

/** Returns whether the code runs in a web page, as opposed to a worker or a server. */
export function isPage(): boolean {
  return typeof document !== "undefined";
}

/** Returns whether the code runs in a page that the user cannot see. */
export function isPageHidden(): boolean {
  return isPage() && document.visibilityState === "hidden";
}

/** Calls `onHidden` whenever the page is hidden or left, until the returned function is called. */
export function watchPage(onHidden: () => void): () => void {
  const listeners = new AbortController();
  const { signal } = listeners;
  // Phones often end a hidden page without `pagehide`, and some browsers leave a page without `visibilitychange`.
  document.addEventListener("visibilitychange", () => isPageHidden() && onHidden(), { signal });
  addEventListener("pagehide", onHidden, { signal });
  return () => listeners.abort();
}
