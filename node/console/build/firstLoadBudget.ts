// Fails the build if the console has grown too large to load quickly.

import { gzipSync } from "node:zlib";
import type { Plugin } from "vite";

const MAX_COMPRESSED_KIB = 300;
/** No view loads this file before somebody drops a Parquet file. */
const PARQUET_READER = "assets/parquet-";

/** Returns a plugin that limits the compressed size of all views together, which no first load can exceed. */
export function firstLoadBudget(): Plugin {
  return {
    name: "first-load-budget",
    writeBundle(_options, bundle) {
      let compressedBytes = 0;
      for (const file of Object.values(bundle)) {
        if (/\.(html|js|css|svg)$/.test(file.fileName) && !file.fileName.startsWith(PARQUET_READER)) {
          compressedBytes += gzipSync(file.type === "chunk" ? file.code : file.source).length;
        }
      }
      const compressedKib = Math.ceil(compressedBytes / 1024);
      const summary = `all views take ${compressedKib} KiB with gzip; the limit is ${MAX_COMPRESSED_KIB} KiB`;
      if (compressedKib > MAX_COMPRESSED_KIB) {
        this.error(summary);
      }
      this.info(summary);
    },
  };
}
