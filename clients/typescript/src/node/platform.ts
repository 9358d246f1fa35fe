// The client's runtime in Node.js: environment variables, private CAs, and the end of the process.

import { Buffer } from "node:buffer";
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import * as timers from "node:timers";
import type { ConnectionOptions, Platform, ShutdownHooks } from "../platform.js";
import { FetchHttpClient, type HttpClient } from "../transport/http.js";
import { NodeHttpClient } from "./http.js";

/** The hooks of all clients share two listeners, because Node.js warns about more than ten. */
const watchedHooks = new Set<ShutdownHooks>();

export const nodePlatform: Platform = {
  readVariable,
  createHttpClient,
  createId: () => randomUUID().replaceAll("-", ""),
  startBackgroundTimer,
  watchShutdown,
};

function readVariable(name: string): string | undefined {
  return process.env[name] || undefined;
}

function createHttpClient(options: ConnectionOptions): HttpClient {
  if (options.fetch) {
    if (options.ca !== undefined) {
      throw new TypeError("set either ca or fetch, not both; a fetch of your own must trust the CA by itself");
    }
    return new FetchHttpClient(options.fetch);
  }
  const caFile = readVariable("DOCENT_CA_FILE");
  const ca = options.ca ?? (caFile && readFileSync(caFile));
  const pem = ca === undefined ? undefined : Buffer.from(ca).toString();
  // Node.js would accept any text, and then trust nothing.
  if (pem !== undefined && !pem.includes("-----BEGIN CERTIFICATE-----")) {
    throw new TypeError(
      "the CA holds no certificate; ca must be the content of a PEM file, and DOCENT_CA_FILE its path",
    );
  }
  return new NodeHttpClient(pem);
}

function startBackgroundTimer(callback: () => void, delayMs: number): () => void {
  const timer = timers.setTimeout(callback, delayMs).unref();
  return () => timers.clearTimeout(timer);
}

function watchShutdown(hooks: ShutdownHooks): () => void {
  if (watchedHooks.size === 0) {
    process.on("beforeExit", notifyOfIdleProcess).on("exit", notifyOfExit);
  }
  watchedHooks.add(hooks);
  return () => {
    watchedHooks.delete(hooks);
    if (watchedHooks.size === 0) {
      process.off("beforeExit", notifyOfIdleProcess).off("exit", notifyOfExit);
    }
  };
}

function notifyOfIdleProcess(): void {
  for (const hooks of [...watchedHooks]) {
    hooks.onProcessIdle();
  }
}

function notifyOfExit(): void {
  for (const hooks of [...watchedHooks]) {
    hooks.onProcessExit();
  }
}
