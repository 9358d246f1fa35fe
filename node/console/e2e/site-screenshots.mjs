// Takes the pictures of the console and the shop in docs/images, from `docent demo --keep` of the binary
// `DOCENT_BINARY`. The demo's ports must be free, and pngquant must be installed.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { BINARY } from "../../../clients/typescript/scripts/local-cluster.mjs";
import { ConsolePage, launchChromium } from "./console-page.mjs";

const SHOP_URL = "http://127.0.0.1:7500/";
const CONSOLE_URL = "http://127.0.0.1:7501/";
/** The time in which the demo's invented visitors fill the results and the experiment. */
const VISITING_MS = 120_000;
/** Previews and charts follow a view's first paint. */
const SETTLING_MS = 4_000;

const browser = await launchChromium();
const tab = await ConsolePage.open(browser, [SHOP_URL, CONSOLE_URL]);
const { page } = tab;
const scratchDir = await mkdtemp(join(tmpdir(), "docent-screenshots-"));
const dataDir = join(scratchDir, "demo");
const demo = spawn(BINARY, ["demo", "--keep", "--data-dir", dataDir]);
const demoExit = once(demo, "exit");
try {
  await waitForShop();
  await startExperiment();
  await sleep(VISITING_MS);
  await takePictures();
} finally {
  demo.kill("SIGINT");
  await browser.close();
  await demoExit;
  await rm(scratchDir, { recursive: true });
}

async function waitForShop() {
  let printed = "";
  for (const stream of [demo.stdout, demo.stderr]) {
    stream.on("data", (text) => (printed += text));
  }
  while (!printed.includes("The shop is open")) {
    assert.equal(demo.exitCode ?? demo.signalCode, null, printed);
    await sleep(100);
  }
}

async function startExperiment() {
  const arms = ["--arm=best-sellers:scenario=best-sellers", "--arm=personal"];
  docent("experiments", "start", "personal-row", "--scenario=for-you", "--metric=clicks", ...arms);
  const path = join(scratchDir, "scenario.toml");
  await writeFile(path, '[gifts]\nlist = "popular"\nn = 6\nfilter = "price < 40"\ncaps = [{by = "category", max = 2}]');
  docent("scenario", "apply", path);
}

function docent(...args) {
  execFileSync(BINARY, [...args, "--node=127.0.0.1:7501"]);
}

async function takePictures() {
  await page.setViewportSize({ width: 1280, height: 800 });
  const routes = {
    playground: "playground?user=ada",
    scenarios: "scenarios/gifts",
    models: "models/jobs/1",
    experiment: "experiments/personal-row",
    overview: "",
  };
  for (const [name, route] of Object.entries(routes)) {
    await page.goto(`${CONSOLE_URL}#/${route}`);
    await save(`console-${name}`, page);
  }
  await save("console-results", page.getByRole("region", { name: "Results", exact: true }));
  await save("console-revenue", page.getByRole("region", { name: "By scenario" }));

  await tab.drop(join(dataDir, "orders.csv"), page.getByRole("heading", { level: 1 }));
  await page.getByLabel("The file holds").waitFor();
  await save("console-import", page);

  await page.goto(`${SHOP_URL}products/two-person-tent`);
  await page.addStyleTag({ content: "docent-row { padding: 1rem; margin: 0 -1rem; }" });
  await save("shop-row", page.locator('docent-row[data-scenario="similar"][data-state="ready"]'));
}

/** Saves a picture of the page or of one element, with a small palette. */
async function save(name, subject) {
  await sleep(SETTLING_MS);
  await tab.waitUntilLoaded();
  const input = await subject.screenshot({ caret: "initial" });
  const reduced = execFileSync("pngquant", ["--nofs", "--strip", "--speed=1", "96", "-"], { input });
  await writeFile(new URL(`../../../docs/images/${name}.png`, import.meta.url), reduced);
}
