// Builds what the package contains: ES modules in `dist`, CommonJS modules in `dist/cjs`, and a copy of the licence.

import { spawnSync } from "node:child_process";
import { copyFileSync, rmSync, writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";

process.chdir(fileURLToPath(new URL("..", import.meta.url)));

function compile(...flags) {
  const compiler = spawnSync(process.execPath, ["node_modules/typescript/lib/tsc.js", ...flags], { stdio: "inherit" });
  if (compiler.status !== 0) {
    process.exit(1);
  }
}

rmSync("dist", { recursive: true, force: true });
compile();
// The first run has checked the types.
compile("--project", "tsconfig.cjs.json", "--noCheck");
writeFileSync("dist/cjs/package.json", '{ "type": "commonjs", "sideEffects": false }\n');
copyFileSync("../../LICENSE", "LICENSE");
