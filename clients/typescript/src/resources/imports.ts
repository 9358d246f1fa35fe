// The calls that import files. A node keeps no state during an upload, so the client carries a cursor between chunks.

import { ApiError } from "../errors.js";
import type * as api from "../generated/openapi.js";
import { compress, unpack } from "../gzip.js";
import { Resource } from "../routes.js";
import type { CallOptions } from "../transport/budget.js";

/** The most that a preview accepts. Sending this much makes its sample that of `docent import`. */
const PREVIEW_BYTES = 4 << 20;

/** The most text that a node takes out of a compressed file. */
const MAX_WHOLE_FILE_BYTES = 32 << 20;

/** A chunk can have megabytes, which take long on a slow uplink. */
export const UPLOAD_POLICY = { attemptTimeoutMs: 120_000 };
const DEFAULT_UPLOAD_TIMEOUT_MS = 300_000;

/** With the pauses between them, these attempts outlast the restart of a node. */
const DEFAULT_CHUNK_ATTEMPTS = 25;

/** Imports of CSV, JSON Lines and the exports of shops, which may be compressed. */
export class ImportsResource extends Resource {
  /** Returns the recorded imports. */
  list(options?: CallOptions): Promise<api.ListImportsResponse> {
    return this.routes.json("get", "/v1/imports", {}, options);
  }

  /**
   * Deletes the events that an import added and reverts its changes to orders, items and the schema. It yields the
   * counts so far after each step, and with the last the notes on what stays. If it ends early, call it again.
   */
  async *undo(
    number: number,
    { dryRun = false, ...options }: CallOptions & { dryRun?: boolean } = {},
  ): AsyncGenerator<api.UndoCounts & { notes: string[] }> {
    const stepOptions = { ...withUploadTimeout(options), maxAttempts: options.maxAttempts ?? DEFAULT_CHUNK_ATTEMPTS };
    const body: api.UndoImportRequest = { number, dry_run: dryRun };
    do {
      const progress = await this.routes.json("post", "/v1/imports:undo", { body }, stepOptions, UPLOAD_POLICY);
      body.cursor = progress.next_cursor ?? null;
      yield { ...progress.counts, notes: progress.notes };
    } while (body.cursor);
  }

  /** Returns how a file would be read, judging by its beginning. Nothing is stored. */
  async preview(file: File, reading: api.UploadOptions = {}, options?: CallOptions): Promise<api.ImportPreview> {
    const { response } = await sendHead(file, reading, (body) =>
      this.routes.json("post", "/v1/imports:preview", { body }, withUploadTimeout(options), UPLOAD_POLICY),
    );
    return response;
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
    const chunkOptions = { ...callOptions, maxAttempts: callOptions.maxAttempts ?? DEFAULT_CHUNK_ATTEMPTS };
    const { content, response } = await sendHead(file, reading, (body) =>
      this.routes.json("post", "/v1/imports:start", { body }, callOptions),
    );
    let progress = response;
    yield progress;
    while (progress.next) {
      const { cursor, offset, length } = progress.next;
      const body = { cursor, data: await toBase64(content.slice(offset, offset + length)) };
      progress = await this.routes.json("post", "/v1/imports:upload", { body }, chunkOptions, UPLOAD_POLICY);
      yield progress;
    }
  }
}

export function withUploadTimeout(options: CallOptions = {}): CallOptions {
  return { ...options, timeoutMs: options.timeoutMs ?? DEFAULT_UPLOAD_TIMEOUT_MS };
}

/** Sends the start of a file. Returns the response, and the content from which the node will ask for chunks. */
async function sendHead<T>(file: File, options: api.UploadOptions, send: (body: api.UploadRequest) => Promise<T>) {
  const text = await unpack(file);
  try {
    return { content: text, response: await send(await describeFile(file, text, options)) };
  } catch (error) {
    // The node needs this file in one request, into which it may fit once it is compressed.
    const isNeededWhole = error instanceof ApiError && error.field === "file.size_bytes";
    const content = isNeededWhole && text.size <= MAX_WHOLE_FILE_BYTES ? await compress(text) : undefined;
    if (content === undefined || content.size > PREVIEW_BYTES) {
      throw error;
    }
    return { content, response: await send(await describeFile(file, content, options)) };
  }
}

async function describeFile(file: File, content: Blob, options: api.UploadOptions) {
  return {
    file: { name: file.name, size_bytes: content.size, modified_ms: file.lastModified },
    data: await toBase64(content.slice(0, PREVIEW_BYTES)),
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
