// Converts zstd and Parquet to the text that a node reads in chunks. The client unpacks gzip by itself. Each decoder is
// loaded when the first file needs it.

/** The text is kept in memory, or in the browser's temporary files. */
const MAX_TEXT_GIB = 2;

/** A few bytes of zstd can stand for megabytes, so the limit is checked after small steps. */
const ZSTD_STEP_BYTES = 4 << 10;

/** A file is previewed after each change of its options, but is converted only once. */
const convertedFiles = new WeakMap<File, File>();

/** Returns the text of a file of zstd or Parquet under the same name, and any other file as it is. */
export async function toTextFile(file: File): Promise<File> {
  const converted = convertedFiles.get(file) ?? (await convert(file));
  convertedFiles.set(file, converted);
  return converted;
}

async function convert(file: File): Promise<File> {
  const magic = String.fromCharCode(...new Uint8Array(await file.slice(0, 4).arrayBuffer()));
  if (magic === "PAR1") {
    const { readAsJsonLines } = await import("./parquet");
    return collect(file, readAsJsonLines(file));
  }
  // The second pattern is a skippable frame, with which the files of pzstd begin.
  const isZstd = magic === "\x28\xb5\x2f\xfd" || magic.endsWith("\x2a\x4d\x18");
  return isZstd ? collect(file, decompressZstd(file)) : file;
}

async function* decompressZstd(file: File): AsyncGenerator<Blob> {
  const { Decompress } = await import("fzstd");
  const blocks: Blob[] = [];
  const decoder = new Decompress((block) => blocks.push(new Blob([block.slice()])));
  for (let start = 0; start < file.size; start += ZSTD_STEP_BYTES) {
    const end = start + ZSTD_STEP_BYTES;
    decoder.push(new Uint8Array(await file.slice(start, end).arrayBuffer()), end >= file.size);
    yield* blocks.splice(0);
  }
}

async function collect({ name, lastModified }: File, text: AsyncIterable<Blob>): Promise<File> {
  const parts = [];
  let bytes = 0;
  try {
    for await (const part of text) {
      bytes += part.size;
      if (bytes > MAX_TEXT_GIB * 2 ** 30) {
        throw new Error(`it has more than ${MAX_TEXT_GIB} GiB as text`);
      }
      parts.push(part);
    }
  } catch (cause) {
    throw new Error(`The browser cannot read ${name}: ${(cause as Error).message}. Try \`docent import\`.`, { cause });
  }
  return new File(parts, name, { lastModified });
}
