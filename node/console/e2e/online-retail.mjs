// Drops the data set Online Retail on the console's first page, and goes on to trained lists without a correction.
//
// It reads `online-retail/transactions.csv.gz` in the folder `DOCENT_DATASETS`, runs the binary `DOCENT_BINARY`, and
// saves each view in the folder `DOCENT_SCREENSHOTS`.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtemp, readFile, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { promisify } from "node:util";
import { gunzipSync } from "node:zlib";
import { BINARY, LocalCluster } from "../../../clients/typescript/scripts/local-cluster.mjs";
import { ConsolePage, launchChromium } from "./console-page.mjs";

const LONG_WAIT = { timeout: 3_600_000 };
const LIST_KINDS = ["For a user", "Buy again", "Similar items", "Bought together", "Popular", "Rows of a page"];

assert.ok(process.env.DOCENT_DATASETS, "set DOCENT_DATASETS to the folder that has online-retail");
const path = resolve(process.env.DOCENT_DATASETS, "online-retail/transactions.csv.gz");
const scratchDir = await mkdtemp(join(tmpdir(), "docent-console-"));
const cluster = await LocalCluster.start({ nodeCount: 1 });
const browser = await launchChromium();
const tab = await ConsolePage.open(browser, [`${cluster.url}/`]);
const { page } = tab;
try {
  for (const step of [importFile, checkStoredEvents, train, lookAtLists]) {
    console.time(step.name);
    await step();
    console.timeEnd(step.name);
  }
  tab.assertNoProblems();
} catch (error) {
  console.log(await tab.describeState());
  throw error;
} finally {
  await browser.close();
  await cluster.stop();
  await rm(scratchDir, { recursive: true });
}

async function importFile() {
  await page.goto(cluster.url);
  await tab.drop(path, page.getByRole("heading", { name: "Get started" }));
  assert.equal(await page.getByLabel("The file holds").inputValue(), "orders");
  await tab.inspect("retail-preview");
  await page.getByRole("button", { name: "Import 1 file" }).click();
  const outcome = await page.getByText(/^(Imported 1 file|Failed)/).textContent(LONG_WAIT);
  assert.equal(outcome, "Imported 1 file");
  await page.getByText("Finished", { exact: true }).waitFor();
  await tab.inspect("retail-imported");
}

/** Compares an export of the cluster with counts that are taken from the file itself. */
async function checkStoredEvents() {
  const expected = { events: 0, guests: 0, returns: 0 };
  const [, ...lines] = gunzipSync(await readFile(path))
    .toString()
    .trimEnd()
    .split("\n");
  for (const line of lines) {
    // Only the description, which precedes these columns, can have commas.
    const [quantity, , price, customer] = line.split(",").slice(-5);
    expected.events += 1;
    expected.guests += Number(customer === "");
    expected.returns += Number(Number(quantity) < 0 || Number(price) < 0);
  }

  const exportPath = join(scratchDir, "events.jsonl");
  await promisify(execFile)(BINARY, ["export", "events", "--node", cluster.url, "--out", exportPath]);
  const stored = { events: 0, guests: 0, returns: 0 };
  for (const line of (await readFile(exportPath, "utf8")).trimEnd().split("\n")) {
    const event = JSON.parse(line);
    stored.events += 1;
    stored.guests += Number(event.user_id.startsWith("session:"));
    stored.returns += Number(event.type === "return");
  }
  console.table({ expected, stored });
  assert.deepEqual(stored, expected);
}

async function train() {
  await page.getByRole("link", { name: "Train a model" }).click();
  await page.getByRole("button", { name: "Start training" }).click();
  const outcome = page.getByText(/^(Version 1 (is live|was held back|cannot be used)|The job failed)$/).first();
  assert.equal(await outcome.textContent(LONG_WAIT), "Version 1 is live");
  await tab.inspect("retail-report");
  for (const view of ["Models", "Overview"]) {
    await tab.openView(view);
    await tab.inspect(`retail-${view.toLowerCase()}`);
  }
}

async function lookAtLists() {
  await tab.openView("Playground");
  const kindField = page.getByLabel("Kind of list");
  await page.getByRole("group", { name: "Examples" }).getByRole("button").first().click();
  await kindField.selectOption({ label: "Similar items" });
  await tab.pickItem("regancy cakest", "REGENCY CAKESTAND 3 TIER");
  for (const label of LIST_KINDS) {
    // A list stays on the page until the next one arrives, unless the view is opened again.
    await kindField.selectOption({ label });
    await tab.openView("Data");
    await tab.openView("Playground");
    const links = page.getByRole("list", { name: /^Items of/ }).getByRole("link");
    await links.first().waitFor();
    await tab.inspect(`retail-list-${label.toLowerCase().replaceAll(" ", "-")}`);
    const items = await links.evaluateAll((all) => all.map((link) => ({ title: link.textContent, href: link.hash })));
    console.log(`${label}: ${items.map(({ title }) => title).join("; ")}`);
    const untitledItems = items.filter(({ title, href }) => href.endsWith(`/${encodeURIComponent(title)}`));
    assert.deepEqual(untitledItems, []);
  }
}
