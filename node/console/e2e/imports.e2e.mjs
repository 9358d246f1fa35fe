// Imports ratings, orders, workbooks and archives in the console, answers its questions, and undoes mistakes.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { describe } from "node:test";
import { promisify } from "node:util";
import { DocentClient } from "../../../clients/typescript/dist/node.js";
import { BINARY, LocalCluster } from "../../../clients/typescript/scripts/local-cluster.mjs";
import { ConsolePage, launchChromium, TIMEOUT_MS } from "./console-page.mjs";
import { eventually, setUpSuite, stepsIn } from "./suite.mjs";
import { ods, xlsx, zip } from "./workbooks.mjs";

const ORDER_HEADER = "order_id,customer_id,sku,quantity,price,currency,status,created_at";

describe("a shop's tables", () => {
  let browser;
  let cluster;
  let client;
  let scratchDir;
  let tab;
  let page;

  const step = stepsIn(() => tab);
  const button = (name, scope = page) => scope.getByRole("button", { name, exact: true });
  const region = (name) => page.getByRole("region", { name, exact: true });
  const dialog = () => page.getByRole("dialog");
  const ratingScale = async () => (await client.schema.get()).types.rating.scale;

  async function start() {
    scratchDir = await mkdtemp(join(tmpdir(), "docent-console-"));
    const environment = { DOCENT_NODE__GATEWAY__DEADLINE_MS_DEFAULT: "30000" };
    cluster = await LocalCluster.start({ nodeCount: 1, environment });
    client = new DocentClient({ nodes: cluster.url, timeoutMs: TIMEOUT_MS });
    browser = await launchChromium();
    tab = await ConsolePage.open(browser, [`${cluster.url}/`]);
    page = tab.page;
  }

  setUpSuite(start, async () => {
    await browser?.close();
    await cluster?.stop();
    await rm(scratchDir, { recursive: true, force: true });
  });

  /** Adds a file to an empty queue, and returns its card. */
  async function choose(name, content) {
    await writeFile(join(scratchDir, name), content);
    await page.goto(`${cluster.url}/#/data/import`);
    await page.reload();
    await region("Drop files here").locator("input").setInputFiles(join(scratchDir, name));
    return region(name);
  }

  async function importFiles(count = 1) {
    const files = count === 1 ? "1 file" : `${count} files`;
    await page.locator("[aria-busy=true]").first().waitFor({ state: "detached" });
    await button(`Import ${files}`).click();
    await page.getByText(`Imported ${files}`, { exact: true }).waitFor();
    return (await client.imports.list()).imports.at(-1).number;
  }

  /** Confirms the open dialog of an undo, and returns its account. */
  async function confirmUndo() {
    await dialog().getByText("What the undo would do").waitFor();
    await button("Undo import", dialog()).click();
    await button("Done", dialog()).waitFor();
    const account = await dialog().innerText();
    await tab.inspect("data-undone");
    await button("Done", dialog()).click();
    return account;
  }

  async function undo(number) {
    await button(`Undo import ${number}`).click();
    return confirmUndo();
  }

  async function openSchema() {
    await page.goto(`${cluster.url}/#/data/schema`);
    await page.reload();
  }

  async function runCommand(...words) {
    const flags = ["--node", new URL(cluster.url).host, "--output", "json"];
    const { stdout } = await promisify(execFile)(BINARY, [...flags, ...words], { cwd: scratchDir });
    return JSON.parse(stdout);
  }

  function ratings(values) {
    const lines = values.map((value, index) => `ann,film${index},${value},${1.7e9 + index},bob`);
    return ["user_id,item_id,rating,timestamp,friend", ...lines].join("\n");
  }

  step("keeps a rating scale while an import relies on it, and restores it with the last undo", async () => {
    await choose("stars.csv", ratings([0.5, 3, 5]));
    const first = await importFiles();
    await choose("stars.csv", ratings([0.5, 3, 5, 4]));
    await page.getByText(`A file of this name was imported as no. ${first}`).waitFor();
    const second = await importFiles();

    const account = await undo(first);
    assert.match(account, /0 events and 0 items deleted/);
    assert.match(account, new RegExp(`Import ${second} skipped 3 duplicates.*stay until`));
    assert.match(account, new RegExp(`import ${second} relies on it`));
    assert.deepEqual(await ratingScale(), [0.5, 5]);
    assert.match(await undo(second), /4 events.*The schema is restored: rating/s);
    assert.equal(await ratingScale(), undefined);
  });

  step("advises to undo an import before it is repeated with another column", async () => {
    const file = await choose("points.csv", ratings([1, 4, 10]));
    const number = await importFiles();
    await button("Preview of points.csv").click();
    await file.getByLabel("User id").selectOption("friend");
    await file.getByText(`This file was imported as no. ${number}`).waitFor();
    await tab.inspect("data-undo-first");
    await button("Undo it first").click();
    await confirmUndo();
    await file.getByLabel("Import points.csv").check();
    await importFiles();
    assert.deepEqual((await client.users.events("ann")).events, []);
    assert.equal((await client.users.events("bob")).events.length, 3);
  });

  step("shows the scale in the schema, and an undo keeps a scale that was changed there", async () => {
    await openSchema();
    await page.getByLabel("Find an event type").fill("rating");
    await button("Change rating").click();
    assert.equal(await dialog().getByLabel("Highest rating").inputValue(), "10");
    await dialog().getByLabel("Highest rating").fill("20");
    await tab.inspect("data-scale");
    await button("Preview the effect").click();
    await button("Apply").click();
    await dialog().waitFor({ state: "detached" });

    await page.getByRole("link", { name: "Import", exact: true }).click();
    assert.match(await undo((await client.imports.list()).imports.at(-1).number), /changed since/);
    assert.deepEqual(await ratingScale(), [1, 20]);
  });

  const time = new Date().toISOString();

  function orders(factor) {
    const lines = [
      `1,kim,mug,2,${10 * factor},EUR,Completed,${time}`,
      `2,lee,cap,1,${15 * factor},EUR,Completed,${time}`,
      `3,lee,sofa,1,900,EUR,Stage 7,${time}`,
      `4,mia,mug,1,1600,JPY,Completed,${time}`,
    ];
    return [ORDER_HEADER, ...lines].join("\n");
  }

  async function storedValues(userId) {
    const { events } = await client.users.events(userId);
    return events.filter((event) => event.type === "purchase").map((event) => event.value);
  }

  step("adds up orders, and stores none until it knows what a status means", async () => {
    const file = await choose("orders.csv", orders(1));
    await file.getByRole("row", { name: "Completed A sale 2 35.00 EUR" }).waitFor();
    await file.getByRole("row", { name: "Completed A sale 1 1,600.00 JPY" }).waitFor();
    await file.getByRole("row", { name: "Stage 7 Needs your answer 1 900.00 EUR" }).waitFor();
    assert.ok(await button("Import").isDisabled());
    await tab.inspect("data-order-questions");
    await file.getByLabel("The status “Stage 7” means").selectOption("unpaid");
    await file.getByRole("row", { name: /Stage 7 Not paid/ }).waitFor();
    await importFiles();
    assert.deepEqual(await storedValues("lee"), [15]);
  });

  step("says how many stored orders a file changes, and an undo restores them", async () => {
    const file = await choose("pence.csv", orders(100));
    await file.getByText("This import changes 2 stored orders").waitFor();
    await tab.inspect("data-order-changes");
    const number = await importFiles();
    assert.deepEqual(await storedValues("kim"), [2000]);
    assert.match(await undo(number), /2 orders restored/);
    assert.deepEqual(await storedValues("kim"), [20]);
  });

  step("finds a question at the end of a file that is larger than a preview", async () => {
    const note = "x".repeat(1000);
    const line = (index, status) => `${100 + index},c${index},mug,1,2,EUR,${status},2024-05-11T10:00:00Z,${note}`;
    const lines = Array.from({ length: 4500 }, (_, index) => line(index, "Completed"));
    const file = await choose("long.csv", [`${ORDER_HEADER},note`, ...lines, line(4500, "Stage 9")].join("\n"));
    await file.getByLabel("The status “Stage 9” means").waitFor();
    await file.getByRole("row", { name: "Completed A sale 4,500 9,000.00 EUR" }).waitFor();
    assert.deepEqual(await storedValues("c0"), []);
  });

  step("shows what the arms of an experiment have sold in each currency", async () => {
    await client.scenarios.put("home", { list: "popular" });
    await client.scenarios.put("short", { n: 2 });
    const arms = [{ name: "control" }, { name: "short", scenario: "short" }];
    await client.experiments.start({ name: "length", scenario: "home", arms, metric: "total_revenue" });
    for (const [user_id, currency] of Object.entries({ eve: "EUR", jun: "JPY" })) {
      await client.recommend({ user_id, scenario: "home" });
      await client.orders.send({
        user_id,
        order_id: `web-${user_id}`,
        timestamp: new Date(),
        currency,
        lines: [{ item_id: "mug", paid: 160 }],
      });
    }
    await page.goto(`${cluster.url}/#/experiments/length`);
    const revenue = page.getByRole("table", { name: "Total revenue" });
    await revenue.getByRole("columnheader", { name: "Paid in JPY" }).waitFor();
    assert.equal(await revenue.getByRole("cell", { name: "160.00" }).count(), 2);
    await page.getByText("Not comparable without rates").first().waitFor();
    await tab.inspect("experiment-currencies");
  });

  step("shows each currency, and adds them once the schema has a rate", async () => {
    const currencies = page.getByRole("table", { name: "Results by currency" });
    await tab.openView("Overview");
    await currencies.getByRole("row", { name: "JPY Shown apart 0.00 1,760.00" }).waitFor();
    await page.getByText("of the shop’s 195.00").waitFor();
    await tab.inspect("results-currencies");

    await openSchema();
    await button("Change the settings of orders").click();
    assert.equal(
      await dialog()
        .getByLabel(/Status “stage 7”/i)
        .inputValue(),
      "unpaid",
    );
    await dialog().getByLabel("Time zone").selectOption("Europe/Berlin");
    await dialog().getByLabel("Currency of results").fill("eur");
    await button("Add a rate").click();
    await dialog().getByLabel("Other currency").fill("JPY");
    await dialog().getByLabel("1 JPY in EUR").fill("0.00625");
    await tab.inspect("data-order-settings");
    await button("Save").click();
    await page.getByText("0.00625 EUR").waitFor();
    assert.equal((await client.schema.get()).time_zone, "Europe/Berlin");
    await tab.inspect("data-schema-orders");

    await tab.openView("Overview");
    await currencies.getByRole("row", { name: "JPY Converted 0.00 1,760.00" }).waitFor();
    await page.getByText("of the shop’s 206.00").waitFor();
  });

  step("imports on the first click after an option was typed, and leaves a guessed column out", async () => {
    const file = await choose("days.csv", "user_id,item_id,type,date,amount\nola,oat,view,03/04/2024,7\n");
    await file.getByLabel("Value", { exact: true }).selectOption({ label: "No column" });
    await file.getByText("More options", { exact: true }).click();
    await page.locator("[aria-busy=true]").waitFor({ state: "detached" });
    await file.getByLabel("Format of dates").fill("%d/%m/%Y");
    // Unlike a locator, the mouse does not wait for the button to be enabled.
    await button("Import").scrollIntoViewIfNeeded();
    const { x, y } = await button("Import").boundingBox();
    await page.mouse.click(x + 10, y + 10);
    await page.getByText("Imported 1 file", { exact: true }).waitFor();
    const [event] = (await client.users.events("ola")).events;
    assert.deepEqual([new Date(event.timestamp).toISOString(), event.value], ["2024-04-03T00:00:00.000Z", undefined]);
  });

  step("does not ask for a catalog that was dropped with its orders, whose preview has no internal keys", async () => {
    const file = await choose("june.csv", `${ORDER_HEADER},updated_at\n9001,pia,pot,1,8,EUR,Completed,${time},${time}`);
    await file.getByText("Most products will have no title").waitFor();
    assert.doesNotMatch(await file.innerText(), /docent\./);
    await writeFile(join(scratchDir, "pots.csv"), "item_id,title,categories\npot,Pot,Kitchen\n");
    await region("Drop files here").locator("input").setInputFiles(join(scratchDir, "pots.csv"));
    await file.getByText("The file of items is imported first").waitFor();
    assert.equal(await file.getByText("Most products will have no title").count(), 0);
  });

  step("imports each sheet of a workbook, as the command line does", async () => {
    const products = [["Spring range"], [], ["item_id", "title", "price"], ["tea", "Tea", 1.299], ["jam", "Jam", 12.5]];
    const views = [
      ["user_id", "item_id", "type", "timestamp"],
      ...["tea", "jam"].map((id) => ["ida", id, "view", 1.7e9]),
    ];
    await choose("shop.xlsx", xlsx({ Products: products, Views: views }));
    await region("shop.xlsx › Products")
      .getByRole("row", { name: /Tea.*price: 1\.299/ })
      .waitFor();
    await region("shop.xlsx › Views")
      .getByRole("row", { name: /ida jam view/ })
      .waitFor();
    await tab.inspect("data-workbook");
    await importFiles(2);

    const read = async () => [await client.items.get("tea"), await client.users.events("ida")];
    // An item's events are counted in the background.
    await eventually(async () => assert.equal((await client.items.get("tea")).events, 1));
    const uploaded = await read();
    assert.equal(uploaded[1].events.length, 2);
    await runCommand("import", "shop.xlsx");
    assert.deepEqual(await read(), uploaded);
  });

  step("imports the tables of an archive, and skips its other files", async () => {
    const files = {
      "README.txt": "Exported by the till.\n",
      "products.ods": ods([
        ["item_id", "title"],
        ["rye", "Rye bread"],
      ]),
      "views.csv": "Views of May\n\nuser_id;item_id;type;timestamp\numa;rye;view;2024-05-11T10:00:00Z\n",
    };
    await choose("export.zip", zip(files));
    await region("export.zip › views.csv")
      .getByRole("row", { name: /uma rye view/ })
      .waitFor();
    await importFiles(2);
    assert.equal((await client.items.get("rye")).title, "Rye bread");
    assert.equal((await client.users.events("uma")).events.length, 1);
  });
});
