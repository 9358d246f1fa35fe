// Builds what the package contains: ES modules in `dist`, which `require` loads too, and a copy of the licence.

import { spawnSync } from "node:child_process";
import { copyFileSync, rmSync } from "node:fs";
import { dirname } from "node:path";

process.chdir(dirname(import.meta.dirname));

rmSync("dist", { recursive: true, force: true });
const compiler = spawnSync(process.execPath, ["node_modules/typescript/lib/tsc.js"], { stdio: "inherit" });
if (compiler.status !== 0) {
  process.exit(1);
}
copyFileSync("../../LICENSE", "LICENSE");
