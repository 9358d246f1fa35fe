// Writes the rows of a Parquet file as JSON Lines, with the values that `node/ingest/src/parquet/values.rs` gives.

import {
  asyncBufferFromBlob,
  type Compressors,
  parquetMetadataAsync,
  parquetReadObjects,
  parquetSchema,
  type SchemaTree,
} from "hyparquet";
import {
  decompressBrotli,
  decompressGzip,
  decompressLz4,
  decompressLz4Raw,
  decompressZstd,
} from "hyparquet-compressors";

/** A row group is decoded at once, and a tab that runs out of memory shows no error. */
const MAX_GROUP_VALUES = 30_000_000;
const MAX_GROUP_BYTES = 2 ** 30;
const PART_CHARACTERS = 2 ** 20;
/** The library turns a decimal into a double, of which this many digits are right. */
const DECIMAL_DIGITS = 15;
const DAY_MS = 86_400_000;

/** Docent's own exports have these columns as times, but their JSON keys hold numbers. */
const EXPORTED_TIME_COLUMNS = ["published_ms", "available_from_ms", "expires_ms", "last_erased_ms"];

const compressors: Compressors = {
  BROTLI: decompressBrotli,
  GZIP: decompressGzip,
  LZ4: decompressLz4,
  LZ4_RAW: decompressLz4Raw,
  ZSTD: (input) => decompressZstd(input),
};

// Replacing invalid bytes would merge different binary ids.
const strictDecoder = new TextDecoder("utf-8", { fatal: true });

const parsers = {
  dateFromDays: (days: number) => new Date(days * DAY_MS).toISOString().split("T")[0],
  stringFromBytes: (bytes?: Uint8Array) => bytes && decodeText(bytes),
};

function decodeText(bytes: Uint8Array): string {
  try {
    return strictDecoder.decode(bytes);
  } catch (cause) {
    throw new Error("it has a binary column that is not text", { cause });
  }
}

export async function* readAsJsonLines(blob: Blob): AsyncGenerator<Blob> {
  const file = asyncBufferFromBlob(blob);
  const metadata = await parquetMetadataAsync(file);
  const schema = parquetSchema(metadata);
  let rowStart = 0;
  for (const group of metadata.row_groups) {
    const valueCount = group.columns.reduce((sum, column) => sum + Number(column.meta_data?.num_values ?? 0), 0);
    if (Math.max(valueCount, Number(group.num_rows)) > MAX_GROUP_VALUES || group.total_byte_size > MAX_GROUP_BYTES) {
      throw new Error("its row groups are too large");
    }
    const rowEnd = rowStart + Number(group.num_rows);
    const rows = await parquetReadObjects({ file, metadata, compressors, parsers, rowStart, rowEnd });
    let text = "";
    for (const row of rows) {
      text += `${toJson(row, schema)}\n`;
      if (text.length >= PART_CHARACTERS) {
        yield new Blob([text]);
        text = "";
      }
    }
    yield new Blob([text]);
    rowStart = rowEnd;
  }
}

/** Unlike `JSON.stringify`, this writes 64-bit integers, and knows the precision of a number from its column. */
function toJson(value: unknown, column: SchemaTree): string {
  if (typeof value === "bigint") {
    return String(value);
  }
  if (typeof value === "number") {
    return numberToJson(value, column);
  }
  if (value instanceof Date) {
    const isNumber = EXPORTED_TIME_COLUMNS.includes(column.element.name);
    return JSON.stringify(isNumber ? value.getTime() : value.toISOString().replace(/\.?0*Z$/, "Z"));
  }
  if (value instanceof Uint8Array) {
    return JSON.stringify(decodeText(value));
  }
  if (Array.isArray(value)) {
    return `[${value.map((element) => toJson(element, column)).join(",")}]`;
  }
  if (typeof value === "object" && value !== null) {
    const members = Object.entries(value).map(([key, member]) => {
      const memberColumn = column.children.find((child) => child.element.name === key) ?? column;
      return `${JSON.stringify(key)}:${toJson(member, memberColumn)}`;
    });
    return `{${members.join(",")}}`;
  }
  return JSON.stringify(value ?? null);
}

function numberToJson(value: number, { element, children }: SchemaTree): string {
  // The elements of a list are described by its only child.
  if (children.length === 1) {
    return numberToJson(value, children[0]!);
  }
  if (element.converted_type === "DECIMAL") {
    if (Math.abs(value) >= 10 ** DECIMAL_DIGITS) {
      throw new Error(`the decimals of the column ${element.name} have too many digits`);
    }
    return JSON.stringify(Number(value.toPrecision(DECIMAL_DIGITS)));
  }
  // The shortest digits of a 32-bit number are 19.99, and not 19.989999771118164.
  for (let digits = 6; element.type === "FLOAT" && digits <= 9; digits++) {
    const rounded = Number(value.toPrecision(digits));
    if (Math.fround(rounded) === value) {
      return JSON.stringify(rounded);
    }
  }
  return JSON.stringify(value);
}
