// Tests the package that `npm run install-examples` has packed and installed, and that the guides show its examples.

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { it } from "node:test";
import { EXAMPLES_DIR, runNode } from "./support.mjs";

const readText = (path) => readFileSync(join(EXAMPLES_DIR, path), "utf8");

it("the package has its licence and its README, and no sources or tests", () => {
  const names = readdirSync(join(EXAMPLES_DIR, "node_modules/@docent/client"));
  assert.deepEqual(names.sort(), ["LICENSE", "README.md", "dist", "package.json"]);
});

it("import and require give the same module, so that instanceof works across them", async () => {
  const program = `
    for (const name of ["@docent/client", "@docent/client/tokens", "@docent/client/tracker"]) {
      import(name).then((module) => assert.equal(require(name), module));
    }`;
  const { code, stderr } = await runNode(["--input-type=commonjs", "--eval", program]);
  assert.deepEqual([code, stderr], [0, ""]);
});

it("the guides show the examples as they are", () => {
  const documents = {
    "backend.ts": ["../README.md", "../../../docs/clients.md"],
    "login.cts": ["../../../docs/browsers.md"],
    "page.ts": ["../../../docs/browsers.md"],
  };
  for (const [example, paths] of Object.entries(documents)) {
    const withoutHeadComment = readText(example).replace(/^.*\n\n/, "");
    for (const path of paths) {
      assert.ok(readText(path).includes(withoutHeadComment), `${path} does not show examples/${example}`);
    }
  }
});
