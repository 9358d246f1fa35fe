// What differs between Node.js and other runtimes. This file implements it with the web's standard APIs, and
// `node/platform.ts` with Node's own modules, which therefore stay out of a browser's bundle.

import { isPage, watchPage } from "./page.js";
import { FetchHttpClient, type HttpClient } from "./transport/http.js";

/** The options that decide how connections are made. */
export interface ConnectionOptions {
  /**
   * In Node.js, the PEM text of the CAs to trust in place of the usual ones, as `docent secret ca` prints it.
   * Default: the content of the file that `DOCENT_CA_FILE` names.
   */
  ca?: string | Uint8Array | undefined;
  /** A `fetch` that makes all requests, for example one with tracing or a proxy. It cannot be combined with `ca`. */
  fetch?: typeof fetch | undefined;
}

/** Functions that are called when the program may be about to end. */
export interface ShutdownHooks {
  /** The page was hidden or is being left. No timer may ever fire again. */
  onPageHidden(): void;
  /** The process has nothing else to do, and will exit unless this starts more work. */
  onProcessIdle(): void;
  /** The process exits now. Only synchronous work is possible. */
  onProcessExit(): void;
}

/** The services that the client needs from its runtime. */
export interface Platform {
  /** Returns the value of an environment variable, unless it is empty or the runtime has none. */
  readVariable(name: string): string | undefined;
  createHttpClient(options: ConnectionOptions): HttpClient;
  /** Returns 32 random hexadecimal digits. */
  createId(): string;
  /** Starts a timer that does not keep a process alive. Returns a function that cancels it. */
  startBackgroundTimer(callback: () => void, delayMs: number): () => void;
  /** Calls the hooks until the returned function is called. */
  watchShutdown(hooks: ShutdownHooks): () => void;
}

/** Browsers, workers and every other runtime that has `fetch`. */
export const webPlatform: Platform = {
  readVariable: () => undefined,

  createHttpClient(options) {
    if (options.ca !== undefined) {
      throw new TypeError("the option ca needs Node.js; other runtimes trust the CAs of the system");
    }
    return new FetchHttpClient(options.fetch);
  },

  createId() {
    // `crypto.randomUUID` is missing on pages that are served without TLS.
    const bytes = crypto.getRandomValues(new Uint8Array(16));
    return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
  },

  startBackgroundTimer(callback, delayMs) {
    const timer = setTimeout(callback, delayMs);
    return () => clearTimeout(timer);
  },

  watchShutdown: (hooks) => (isPage() ? watchPage(hooks.onPageHidden) : () => {}),
};
