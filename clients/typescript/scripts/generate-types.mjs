// Writes src/generated/openapi.ts from the server's OpenAPI document.
//
// Usage: node scripts/generate-types.mjs [--from FILE_OR_URL]. Without `--from`, it starts a cluster to ask.

import { readFile, writeFile } from "node:fs/promises";
import { parseArgs } from "node:util";
import { LocalCluster } from "./local-cluster.mjs";
import { GENERATED_FILE, renderTypes } from "./render-types.mjs";

async function readDocument(source) {
  const text = /^https?:/.test(source) ? await (await fetch(source)).text() : await readFile(source, "utf8");
  return JSON.parse(text);
}

async function readDocumentFromNewCluster() {
  const cluster = await LocalCluster.start({ nodeCount: 1 });
  try {
    return await readDocument(`${cluster.url}/v1/openapi.json`);
  } finally {
    await cluster.stop();
  }
}

const { values } = parseArgs({ options: { from: { type: "string" } } });
const document = values.from ? await readDocument(values.from) : await readDocumentFromNewCluster();
await writeFile(GENERATED_FILE, await renderTypes(document));
