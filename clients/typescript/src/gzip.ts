// Unpacks and compresses the files of uploads with the platform's own gzip.

import { DocentError } from "./errors.js";

/** The unpacked text is kept in memory, or in the browser's temporary files. */
const MAX_UNPACKED_GIB = 2;

/** A file is previewed after each change of its options, but is unpacked only once. */
const unpackedFiles = new WeakMap<File, Blob>();

/** Returns the content of a file, unpacked if it is compressed with gzip. */
export async function unpack(file: File): Promise<Blob> {
  const magic = new Uint8Array(await file.slice(0, 2).arrayBuffer());
  if (magic[0] !== 0x1f || magic[1] !== 0x8b) {
    return file;
  }
  try {
    const text = unpackedFiles.get(file) ?? (await transform(file, new DecompressionStream("gzip")));
    unpackedFiles.set(file, text);
    return text;
  } catch (cause) {
    const reasons = `it is damaged, has several parts, or has more than ${MAX_UNPACKED_GIB} GiB`;
    throw new DocentError(`${file.name} cannot be unpacked, because ${reasons}; unpack it first`, { cause });
  }
}

export function compress(text: Blob): Promise<Blob> {
  return transform(text, new CompressionStream("gzip"));
}

function transform(input: Blob, codec: GenericTransformStream): Promise<Blob> {
  let bytes = 0;
  const limit = new TransformStream<Uint8Array, Uint8Array>({
    transform(chunk, output) {
      bytes += chunk.length;
      if (bytes > MAX_UNPACKED_GIB * 2 ** 30) {
        throw new RangeError("the result is too large");
      }
      output.enqueue(chunk);
    },
  });
  return new Response(input.stream().pipeThrough(codec).pipeThrough(limit)).blob();
}
