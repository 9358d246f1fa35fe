// The calls that import files. A node keeps no state during an upload, so the client carries a cursor between chunks.

import { ApiError, ConnectionError, TimeoutError } from "../errors.js";
import type * as api from "../generated/openapi.js";
import { Resource } from "../routes.js";
import type { CallOptions } from "../transport.js";

/** The most that a preview accepts. Sending this much makes its sample that of `docent import`. */
const PREVIEW_BYTES = 4 << 20;

/** A chunk can have megabytes, which take long on a slow uplink. */
const DEFAULT_UPLOAD_TIMEOUT_MS = 120_000;

const MAX_CHUNK_ATTEMPTS = 8;
const RETRY_PAUSE_MS = 1000;

/** Imports of CSV and JSON Lines files. */
export class ImportsResource extends Resource {
  /** Returns the recorded imports. */
  list(options?: CallOptions): Promise<api.ListImportsResponse> {
    return this.routes.json("get", "/v1/imports", {}, options);
  }

  /** Returns how a file would be read, judging by its beginning. Nothing is stored. */
  async preview(file: File, reading: api.UploadOptions = {}, options?: CallOptions): Promise<api.ImportPreview> {
    const body = await describeFile(file, reading);
    return this.routes.json("post", "/v1/imports:preview", { body }, withUploadTimeout(options));
  }

  /**
   * Imports a file in chunks, and yields the progress after each. A chunk that fails for a passing reason is sent
   * again, which stores nothing twice. If the import ends early, the chunks before stay stored.
   *
   * @example
   * for await (const progress of client.imports.upload(file)) {
   *   console.log(progress.counts.accepted, progress.rejected);
   * }
   */
  async *upload(
    file: File,
    reading: api.UploadOptions = {},
    options?: CallOptions,
  ): AsyncGenerator<api.UploadProgress> {
    const callOptions = withUploadTimeout(options);
    const start = await describeFile(file, reading);
    let progress = await this.routes.json("post", "/v1/imports:start", { body: start }, callOptions);
    yield progress;
    while (progress.next) {
      const { cursor, offset, length } = progress.next;
      const body = { cursor, data: await toBase64(file.slice(offset, offset + length)) };
      progress = await withRetries(() => this.routes.json("post", "/v1/imports:upload", { body }, callOptions));
      yield progress;
    }
  }
}

function withUploadTimeout(options: CallOptions = {}): CallOptions {
  return { ...options, timeoutMs: options.timeoutMs ?? DEFAULT_UPLOAD_TIMEOUT_MS };
}

async function describeFile(file: File, options: api.UploadOptions) {
  return {
    file: { name: file.name, size_bytes: file.size, modified_ms: file.lastModified },
    data: await toBase64(file.slice(0, PREVIEW_BYTES)),
    options,
  };
}

async function toBase64(blob: Blob): Promise<string> {
  // The number of a function's arguments is limited, so the bytes are converted in pieces.
  const PIECE_BYTES = 8192;
  const bytes = new Uint8Array(await blob.arrayBuffer());
  const pieces = [];
  for (let start = 0; start < bytes.length; start += PIECE_BYTES) {
    pieces.push(String.fromCharCode(...bytes.subarray(start, start + PIECE_BYTES)));
  }
  return btoa(pieces.join(""));
}

async function withRetries<T>(call: () => Promise<T>): Promise<T> {
  for (let attempt = 1; ; attempt++) {
    try {
      return await call();
    } catch (error) {
      if (attempt === MAX_CHUNK_ATTEMPTS || !isTransient(error)) {
        throw error;
      }
      const requestedPauseMs = error instanceof ApiError ? error.retryAfterMs : undefined;
      await new Promise((resolve) => setTimeout(resolve, Math.max(requestedPauseMs ?? 0, attempt * RETRY_PAUSE_MS)));
    }
  }
}

function isTransient(error: unknown): boolean {
  if (error instanceof ApiError) {
    return [429, 502, 503, 504].includes(error.status);
  }
  return error instanceof ConnectionError || error instanceof TimeoutError;
}
