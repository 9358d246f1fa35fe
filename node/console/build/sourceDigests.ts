// Writes `dist/sources.sha256`, with which a Rust test detects a stale bundle without Node.js.

import { createHash } from "node:crypto";
import { readdirSync, readFileSync, statSync } from "node:fs";
import { join, resolve } from "node:path";
import type { Plugin } from "vite";

const REPOSITORY_ROOT = resolve(import.meta.dirname, "../../..");

/** The files and folders from which the bundle is built, relative to the repository. */
const INPUTS = [
  "clients/typescript/src",
  "node/console/build",
  "node/console/index.html",
  "node/console/package-lock.json",
  "node/console/package.json",
  "node/console/public",
  "node/console/src",
  "node/console/tsconfig.json",
  "node/console/vite.config.ts",
];

/** Returns a plugin that emits the digest of every input, in the format of `sha256sum`. */
export function sourceDigests(): Plugin {
  return {
    name: "source-digests",
    generateBundle() {
      const paths = INPUTS.flatMap(listFiles).sort();
      this.emitFile({ type: "asset", fileName: "sources.sha256", source: paths.map(digestLine).join("") });
    },
  };
}

function listFiles(path: string): string[] {
  const absolutePath = join(REPOSITORY_ROOT, path);
  if (!statSync(absolutePath).isDirectory()) {
    return [path];
  }
  const inputNames = readdirSync(absolutePath).filter((name) => !name.startsWith(".") && !name.includes(".test."));
  return inputNames.flatMap((name) => listFiles(`${path}/${name}`));
}

function digestLine(path: string): string {
  const contents = readFileSync(join(REPOSITORY_ROOT, path));
  return `${createHash("sha256").update(contents).digest("hex")}  ${path}\n`;
}
