// Packs the client, installs the archive into `examples` as an application would, and compiles the examples against it.

import { execFileSync } from "node:child_process";
import { readFileSync, rmSync } from "node:fs";
import { dirname } from "node:path";

process.chdir(dirname(import.meta.dirname));
const { version } = JSON.parse(readFileSync("package.json", "utf8"));

function run(program, args, cwd = ".") {
  execFileSync(program, args, { cwd, stdio: "inherit" });
}

run("npm", ["pack", "--loglevel=error"]);
for (const folder of ["examples/dist", "examples/node_modules"]) {
  rmSync(folder, { recursive: true, force: true });
}
const flags = ["--offline", "--no-save", "--no-package-lock", "--no-audit", "--no-fund", "--loglevel=error"];
run("npm", ["install", "--prefix=.", ...flags, `../docent-client-${version}.tgz`], "examples");
run(process.execPath, ["node_modules/typescript/lib/tsc.js", "--strict", "--project", "examples"]);
