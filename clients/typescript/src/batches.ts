// Divides the entries of a bulk write into requests that a node accepts.

/** The most that one request may hold. */
export interface BatchLimits {
  maxCount: number;
  maxBytes: number;
}

/** A node accepts 10,000 entries and 8 MiB. Smaller requests are quicker to repeat. */
export const DEFAULT_BATCH_LIMITS: BatchLimits = { maxCount: 1000, maxBytes: 4 << 20 };

const encoder = new TextEncoder();

/** Returns the length of a text in UTF-8. */
export function countBytes(text: string): number {
  return encoder.encode(text).length;
}

/** Yields consecutive batches within `limits`. An entry that exceeds `maxBytes` by itself is a batch of its own. */
export function* splitIntoBatches<T>(
  entries: Iterable<T>,
  limits: BatchLimits,
  bytesOf: (entry: T) => number,
): Generator<T[], void> {
  let batch: T[] = [];
  let batchBytes = 0;
  for (const entry of entries) {
    // A comma follows each entry.
    const entryBytes = bytesOf(entry) + 1;
    if (batch.length >= limits.maxCount || (batch.length > 0 && batchBytes + entryBytes > limits.maxBytes)) {
      yield batch;
      batch = [];
      batchBytes = 0;
    }
    batch.push(entry);
    batchBytes += entryBytes;
  }
  if (batch.length > 0) {
    yield batch;
  }
}

/** Replaces the first index in the path of a field, such as the 3 in `events[3].user_id`. */
export function withIndex(field: string, index: number): string {
  return field.replace(/\[\d+\]/, `[${index}]`);
}

/** Returns the index of the entry that the path of a field names, if it names one. */
export function indexIn(field: string | undefined): number | undefined {
  const digits = /^\w+\[(\d+)\]/.exec(field ?? "")?.[1];
  return digits === undefined ? undefined : Number(digits);
}
