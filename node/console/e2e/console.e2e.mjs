// Uses the console in Chromium as a new user would, against real processes and the bundle embedded in the binary.
// Every step also fails on the problems that `ConsolePage` records.

import assert from "node:assert/strict";
import { mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { describe } from "node:test";
import { gzipSync } from "node:zlib";
import { DocentClient } from "../../../clients/typescript/dist/node.js";
import { LocalCluster } from "../../../clients/typescript/scripts/local-cluster.mjs";
import { ConsolePage, launchChromium, TIMEOUT_MS } from "./console-page.mjs";
import { findOrGenerateMovieLens } from "./movielens.mjs";
import { generateOrders } from "./orders.mjs";
import { startPictureHost, startProxy } from "./servers.mjs";
import { eventually, setUpSuite, stepsIn } from "./suite.mjs";

const VIEWS = ["Overview", "Data", "Models", "Scenarios", "Playground", "Experiments", "Cluster", "API keys"];
const MARKUP_TITLE = '<img src=x onerror="alert(1)"><b>Bold</b> & co';

/** With the default deadline, a busy machine would cause incomplete lists. */
const LONG_DEADLINES = { DOCENT_NODE__GATEWAY__DEADLINE_MS_DEFAULT: "30000" };

/** The state of the running suite. Suites run one after the other. */
let browser;
let cluster;
let tab;
let page;

const step = stepsIn(() => tab);

async function openTab(allowedPrefixes) {
  browser = await launchChromium();
  tab = await ConsolePage.open(browser, allowedPrefixes);
  page = tab.page;
}

async function closeTabAndCluster() {
  await browser?.close();
  await cluster?.stop();
}

const button = (name, scope = page) => scope.getByRole("button", { name, exact: true });
const link = (name, scope = page) => scope.getByRole("link", { name, exact: true });
const region = (name) => page.getByRole("region", { name, exact: true });
const dialog = () => page.getByRole("dialog");
const chooseList = (label) => page.getByLabel("Kind of list").selectOption({ label });

/** Confirms the open dialog, and waits until its action has succeeded. */
async function confirm(label) {
  await button(label, dialog()).click();
  await dialog().waitFor({ state: "detached" });
}

/** Returns the ids of the items in a list of the playground. */
async function listedIds(listName) {
  const links = region(listName).getByRole("listitem").getByRole("link");
  const hrefs = await links.evaluateAll((elements) => elements.map((element) => element.hash));
  return hrefs.map((href) => decodeURIComponent(href.split("/").at(-1)));
}

describe("a new user on three nodes", () => {
  const COMEDIES = 'category == "Comedy"';
  const USER_ID = "1";
  let scratchDir;
  let movieLens;
  let client;

  async function start() {
    scratchDir = await mkdtemp(join(tmpdir(), "docent-console-"));
    movieLens = await findOrGenerateMovieLens(scratchDir);
    cluster = await LocalCluster.start({ nodeCount: 3, environment: LONG_DEADLINES });
    client = new DocentClient({ nodes: cluster.url, timeoutMs: TIMEOUT_MS });
    await openTab([`${cluster.url}/`]);
  }

  setUpSuite(start, async () => {
    await closeTabAndCluster();
    await rm(scratchDir, { recursive: true, force: true });
  });

  async function fetchBestItems() {
    return (await client.recommend({ user_id: USER_ID })).items;
  }

  async function waitForSameListAsApi(listName, request) {
    return eventually(async () => {
      const expected = await client.preview({ request: { user_id: USER_ID, ...request } });
      const ids = expected.items.map((item) => item.id);
      assert.equal(ids.length, 10);
      assert.deepEqual(await listedIds(listName), ids);
      return expected.items;
    });
  }

  async function openTrainingDialog() {
    await tab.openView("Models");
    await button("Train a model").click();
    await dialog().getByLabel("Algorithm").selectOption("ials");
    await dialog().getByText("Advanced settings").click();
    await dialog().getByLabel("dim", { exact: true }).fill("16");
    await dialog().getByLabel("epochs", { exact: true }).fill("4");
  }

  step("drops MovieLens on the console and checks the preview", async () => {
    await page.goto(cluster.url);
    await link("Import a file").click();
    await tab.drop(movieLens.folder, region("Drop files here"));

    const ratings = region("ratings.csv");
    assert.equal(await ratings.getByLabel("User id").inputValue(), "userId");
    assert.equal(await ratings.getByLabel("Item id").inputValue(), "movieId");
    await ratings.getByRole("cell", { name: "rating", exact: true }).first().waitFor();
    await region("movies.csv")
      .getByRole("cell", { name: /Comedy/ })
      .first()
      .waitFor();
    await region("links.csv").getByText("Skipped", { exact: true }).waitFor();
    await button("Import 2 files").waitFor();
    await tab.inspect("data-preview");
  });

  step("imports it", async () => {
    await button("Import 2 files").click();
    await page.getByText("Imported 2 files", { exact: true }).waitFor();
    await eventually(async () => {
      const { imports } = await client.imports.list();
      const ratings = imports.find(({ source }) => source.includes("ratings.csv"));
      assert.deepEqual([ratings.accepted + ratings.duplicate, ratings.rejected], [movieLens.ratingCount, 0]);
    });
  });

  step("maps the columns of an unknown file, and sees its rejected line", async () => {
    const path = join(scratchDir, "own.csv");
    await writeFile(path, "wer;was;timestamp\nada;1;1700000000\nada;2;yesterday\nada;3;1700000060\n");
    await page.locator("input[type=file]").setInputFiles(path);
    const file = region("own.csv");
    await file.getByText("Needs your input").waitFor();
    await file.getByLabel("The file holds").selectOption("events");
    await file.getByLabel("User id").selectOption("wer");
    await file.getByLabel("Item id").selectOption("was");
    await file.getByText("1 of 3 sampled rows would be rejected").waitFor();
    await button("Import 1 file").click();
    await page.getByText("Imported 3 files, with 1 rejected line").waitFor();
    await file.getByRole("table", { name: "Rejected lines" }).getByRole("cell", { name: "3", exact: true }).waitFor();
    const { events } = await client.users.events("ada");
    assert.deepEqual(events.map((event) => event.item_id).sort(), ["1", "3"]);
    await tab.inspect("data-imported");
  });

  step("looks at a user's history, the data quality and the schema", async () => {
    await link("Users").click();
    await page.getByRole("table", { name: "Users" }).waitFor();
    await tab.inspect("data-users");
    await page.getByLabel("User id").fill("ada");
    await button("Show history").click();
    const newestItem = await client.items.get("3");
    await link(newestItem.title, page.getByRole("table", { name: "History" }).getByRole("row").nth(1)).waitFor();
    await tab.inspect("data-user");

    await tab.openView("Data");
    await link("Quality").click();
    const { warnings, advice } = await client.dataQuality();
    const staleData = warnings.find(({ kind }) => kind === "no_recent_events");
    await page.getByText(staleData.fix.replaceAll("`", "")).waitFor();
    await page.getByText(advice[0].fix.replaceAll("`", "")).waitFor();
    await tab.inspect("data-quality");
    await link("Schema").click();
    await page.getByLabel("Find an event type").fill("rat");
    await page.getByRole("row", { name: /^rating .*0\.5 to 5/ }).waitFor();
    await tab.inspect("data-schema");
  });

  step("declares an event type after a preview of the effect", async () => {
    const { types } = await client.schema.get();
    await button("Declare a type").click();
    await dialog().getByLabel("Name").fill("trailer");
    await dialog().getByLabel("Meaning").selectOption("neutral");
    await button("Preview the effect").click();
    await dialog().getByText("No stored event changes its meaning").waitFor();
    await tab.inspect("data-event-type");
    await confirm("Apply");
    const expected = { ...types, trailer: { meaning: "neutral", hides: "never" } };
    await eventually(async () => assert.deepEqual((await client.schema.get()).types, expected));
  });

  step("trains two versions", async () => {
    await openTrainingDialog();
    await tab.inspect("models-train");
    await button("Start training").click();
    await page.getByText("Version 1 is live").waitFor();
    await tab.inspect("models-job");

    // With the same data and settings, the second version is as good as the first, so it is not held back.
    await openTrainingDialog();
    await button("Start training").click();
    await page.getByText("Version 2 is live").waitFor();
  });

  step("sees where a filter is wrong", async () => {
    await tab.openView("Playground");
    await page.getByLabel("User id").fill(USER_ID);
    await button("Compare").click();
    await waitForSameListAsApi("List B", {});
    await tab.expectingStatus(400, async () => {
      await region("List B").getByLabel("Filter").fill('category = "Comedy"');
      assert.equal(await region("List B").getByRole("mark").textContent(), "=");
      await tab.inspect("playground-mistake");
    });
  });

  step("tries a filter and diversity, and asks why an item is missing", async () => {
    const listB = region("List B");
    await listB.getByLabel("Filter").fill(COMEDIES);
    const comedies = await waitForSameListAsApi("List B", { filter: COMEDIES });
    assert.ok(comedies.every(({ item }) => item.categories.includes("Comedy")));
    await listB.getByLabel("Diversity").press("End");
    const diverse = await waitForSameListAsApi("List B", { filter: COMEDIES, diversity: 1 });
    assert.notDeepEqual(
      diverse.map(({ id }) => id),
      comedies.map(({ id }) => id),
    );
    await listB.getByText("Because of").first().waitFor();
    await tab.inspect("playground");

    const otherGenre = region("List A").getByRole("listitem").filter({ hasNotText: "Comedy" }).first();
    await button("Why not in List B?", otherGenre).click();
    await dialog().getByRole("region", { name: "List A" }).getByText("Recommended", { exact: true }).waitFor();
    await dialog().getByRole("region", { name: "List B" }).getByText("Filtered", { exact: true }).waitFor();
    await tab.inspect("playground-why-not");
    await page.keyboard.press("Escape");
  });

  step("compares with an earlier version, and gets lists for an item and a basket", async () => {
    await region("List A").getByLabel("Model").selectOption("1");
    await region("List A")
      .getByText(/^Version 1 ·/)
      .waitFor();
    await region("List B")
      .getByText(/^Version 2 ·/)
      .waitFor();
    await region("List A").getByLabel("Model").selectOption("");

    await chooseList("Similar items");
    await tab.pickItem("1", / 1$/);
    await waitForSameListAsApi("List A", { user_id: undefined, list: "similar", item_ids: ["1"] });
    await chooseList("For a basket");
    await tab.pickItem("6", / 6$/);
    await waitForSameListAsApi("List A", { user_id: undefined, item_ids: ["1", "6"] });
    await tab.inspect("playground-basket");
    await chooseList("For a user");
  });

  step("saves a scenario", async () => {
    await button("Save as scenario", region("List B")).click();
    await dialog().getByLabel("Name").fill("comedies");
    await tab.inspect("playground-save");
    await confirm("Save scenario");
    await eventually(async () => {
      const { filter, diversity } = await client.scenarios.get("comedies");
      assert.deepEqual({ filter, diversity }, { filter: COMEDIES, diversity: 1 });
    });
  });

  step("ends an experiment, in which the playground has taken no part", async () => {
    await client.experiments.start({ name: "everywhere", arms: [{ name: "a" }, { name: "b", scenario: "comedies" }] });
    await tab.openView("Experiments");
    await tab.openView("Playground");
    await waitForSameListAsApi("List A", {});
    await tab.openView("Experiments");
    await link("everywhere").click();
    await button("End").click();
    await confirm("End experiment");
    await button("Delete").waitFor();
    const { arms } = await client.experiments.get("everywhere");
    assert.equal(arms[0].users + arms[1].users, 0);
  });

  step("starts an experiment on one row", async () => {
    await client.scenarios.put("front-page", { n: 3 });
    await tab.openView("Experiments");
    await button("New experiment").click();
    await dialog().getByLabel("Name", { exact: true }).fill("more-comedies");
    await dialog().getByRole("group", { name: "Arm 2" }).getByLabel("Scenario").selectOption("comedies");
    await dialog().getByText("cannot be rolled out").waitFor();
    await dialog().getByLabel("Who takes part").selectOption("front-page");
    await dialog().getByText("too little data on clicks").waitFor();
    await tab.inspect("experiments-new");
    await confirm("Start experiment");
    await region("Verdict").getByRole("heading", { name: "No winner yet" }).waitFor();
    await tab.inspect("experiment-new");
  });

  step("reads the verdict once users have clicked, and rolls out the winner", async () => {
    const USER_COUNT = 240;
    await tab.openView("Experiments");
    await link("more-comedies").click();
    for (let index = 0; index < USER_COUNT; index++) {
      const user_id = String(2 + index);
      const { items, experiment, recommendation_id } = await client.recommend({ user_id, scenario: "front-page" });
      const hasClicked = index % 10 < (experiment.arm === "control" ? 2 : 8);
      const click = { user_id, item_id: items[0].id, recommendation_id, type: "click" };
      const purchase = { ...click, type: "purchase", value: 5 + (index % 7) };
      if (hasClicked) {
        await client.events.send(index % 10 === 0 ? [click, purchase] : [click]);
      }
    }
    await region("Verdict").getByRole("heading", { name: "“treatment” wins" }).waitFor();
    await region("Verdict").getByText(String(USER_COUNT), { exact: true }).waitFor();
    await page.getByRole("table", { name: "Clicks" }).getByText("Higher").waitFor();
    const armName = page.getByRole("table", { name: "Clicks" }).getByText("treatment", { exact: true });
    assert.equal(await tab.countLinesOnPhone(armName), 1);

    await button("Roll out the winner").click();
    await tab.inspect("experiment-roll-out");
    await confirm("Roll out");
    await button("Delete").waitFor();
    assert.equal((await client.scenarios.get("front-page")).filter, COMEDIES);
    const { arms } = await client.experiments.get("more-comedies");
    assert.equal(arms[0].users + arms[1].users, USER_COUNT);
    await tab.inspect("experiment");
    await tab.openView("Experiments");
    await page.getByRole("row", { name: /more-comedies.*Ended.*“treatment” wins/ }).waitFor();
    await tab.inspect("experiments");

    // The backend has now reported purchases with prices.
    await button("New experiment").click();
    await dialog().getByText("a difference in total revenue shows after").waitFor();
    await dialog().getByRole("table", { name: "Days for each metric" }).getByText("Which row earns more").waitFor();
    await tab.inspect("experiments-forecast");
    await dialog().getByRole("button", { name: "Cancel" }).click();
  });

  step("takes an item down and restores it", async () => {
    const [{ id, item }] = await fetchBestItems();
    await tab.openView("Data");
    await link("Items").click();
    await page.getByLabel("Find items").fill(id);
    await eventually(async () => {
      const ids = await page.getByRole("table", { name: "Items" }).getByRole("code").allTextContents();
      assert.equal(ids[0], id);
    });
    await tab.inspect("data-items");
    await link(item.title).first().click();
    await button("Take down").click();
    await confirm("Take down");
    await page.getByText("Taken down", { exact: true }).waitFor();
    assert.ok((await fetchBestItems()).every((other) => other.id !== id));
    await tab.inspect("data-item");

    await button("Restore").click();
    await page.getByText("Available", { exact: true }).waitFor();
    await eventually(async () => assert.equal((await fetchBestItems())[0].id, id));
  });

  step("rolls back", async () => {
    await tab.openView("Models");
    await button("Roll back").click();
    await confirm("Roll back");
    await page
      .getByRole("row", { name: /Version 1/ })
      .getByText("Live", { exact: true })
      .waitFor();
    assert.equal((await client.recommend({ user_id: USER_ID })).model.version, 1);
    await tab.inspect("models");
    await tab.openView("Overview");
    await tab.inspect("overview");
  });

  step("watches a killed node on the map", async () => {
    await tab.openView("Cluster");
    const nodes = page.getByRole("group", { name: /^Node \d+$/ });
    await eventually(async () => assert.equal(await nodes.getByText("Up", { exact: true }).count(), 3));
    await tab.inspect("cluster");

    const { node: killedId } = await new DocentClient({ nodes: cluster.nodeUrls[2] }).cluster.get();
    cluster.kill("node-3");
    await page
      .getByRole("group", { name: `Node ${killedId}` })
      .getByText("Down", { exact: true })
      .waitFor();
    await eventually(async () => assert.equal(await nodes.getByText("Up", { exact: true }).count(), 2));
    await tab.inspect("cluster-node-down");

    await eventually(async () => {
      const { nodes: members } = await client.cluster.get();
      assert.equal(members.find(({ id }) => id === killedId).is_alive, false);
    });
    await link(`Node ${killedId}`, page.getByRole("group", { name: `Node ${killedId}` })).click();
    await button(`Remove node ${killedId}…`).click();
    await dialog().getByText("add a node first").waitFor();
    await button("Not now").click();
  });

  step("loads every view and gets recommendations while the coordinators are down", async () => {
    // The shards that the killed node led have new leaders first.
    await eventually(async () =>
      assert.deepEqual((await client.recommend({ user_id: USER_ID })).coverage.degraded, []),
    );
    cluster.kill("coordinator-1");
    await tab.openView("Overview");
    await page.reload();
    await page
      .getByText(/coordinator.*unreachable/i)
      .first()
      .waitFor();
    await tab.inspect("overview-without-coordinators");
    for (const view of VIEWS) {
      await tab.openView(view);
      await tab.waitUntilLoaded();
    }
    await tab.openView("Playground");
    await page.getByLabel("User id").fill(USER_ID);
    await waitForSameListAsApi("List A", {});
  });
});

describe("a shop's files on one node", () => {
  const orders = generateOrders();
  let scratchDir;
  let client;

  async function start() {
    scratchDir = await mkdtemp(join(tmpdir(), "docent-console-"));
    cluster = await LocalCluster.start({ nodeCount: 1, environment: LONG_DEADLINES });
    client = new DocentClient({ nodes: cluster.url, timeoutMs: TIMEOUT_MS });
    await openTab([`${cluster.url}/`]);
    await page.goto(cluster.url);
  }

  setUpSuite(start, async () => {
    await closeTabAndCluster();
    await rm(scratchDir, { recursive: true, force: true });
  });

  /** Drops a new file on the heading of a view, and returns the file's card. */
  async function dropOn(view, name, content) {
    await writeFile(join(scratchDir, name), content);
    await tab.openView(view);
    await tab.drop(join(scratchDir, name), page.getByRole("heading", { level: 1 }));
    return region(name);
  }

  async function importFile(file) {
    await button("Import 1 file").click();
    await file.getByText("Imported", { exact: true }).waitFor();
  }

  async function enter(field, text) {
    await field.fill(text);
    await field.press("Enter");
  }

  async function undoImport(number) {
    await button(`Undo import ${number}`).click();
    await tab.inspect("data-undo");
    await button("Undo import", dialog()).click();
    await button("Done", dialog()).waitFor();
    const account = await dialog().innerText();
    await confirm("Done");
    await page.getByRole("row", { name: new RegExp(`^${number} .* Undone`) }).waitFor();
    return account;
  }

  step("drops compressed orders on the first page, and imports them without a correction", async () => {
    const file = await dropOn("Overview", "sales.csv.gz", gzipSync(orders.text));
    assert.equal(await file.getByLabel("The file holds").inputValue(), "orders");
    assert.equal(await file.getByLabel("Order id").inputValue(), "InvoiceNo");
    await tab.inspect("data-orders");
    await importFile(file);
    await file.getByText(`${orders.lineCount} stored`).waitFor();
    assert.equal((await client.items.get("P0")).title, "Blue teapot");
  });

  step("maps a column to an attribute and a constant to a field, and undoes that import", async () => {
    const file = await dropOn("Cluster", "makers.csv", "item_id,Maker\nP0,Leaf\nP1,Twig\n");
    await file.getByRole("status").getByText("items have no").waitFor();
    await file.getByLabel("Categories").selectOption({ label: "A constant…" });
    await enter(file.getByLabel("Categories of every row"), "Kitchen");
    await enter(file.getByLabel("Add an attribute"), "brand");
    await file.getByLabel("Attribute brand").selectOption("Maker");
    await file.getByRole("row", { name: /Kitchen.*brand: Leaf/ }).waitFor();
    await tab.inspect("data-attributes");
    await importFile(file);
    const { categories, attributes } = await client.items.get("P0");
    assert.deepEqual([categories, attributes.brand], [["Kitchen"], "Leaf"]);

    await undoImport(2);
    assert.equal((await client.items.get("P0")).attributes.brand, undefined);
  });

  step("recognizes stock, and asks about orders with unusual columns", async () => {
    const stock = await dropOn("Models", "levels.csv", "sku,stock\nP0,3\nP1,0\n");
    assert.equal(await stock.getByLabel("The file holds").inputValue(), "stock");
    await button("Remove levels.csv from this list").click();

    const file = await dropOn("Playground", "till.csv", "Bon,Ware\n7,P0\n7,P1\n");
    await file.getByText("What does this file hold?").waitFor();
    await file.getByLabel("The file holds").selectOption("orders");
    await file.getByLabel("Order id").selectOption("Bon");
    await file.getByLabel("SKU").selectOption("Ware");
    await file.getByRole("row", { name: /session:7 P0 purchase/ }).waitFor();
    await file.getByRole("status").getByText("override with the field “Timestamp”").waitFor();
    await button("Remove till.csv from this list").click();
  });

  step("reads Parquet with its exact numbers, and a shop's export in zstd", async () => {
    const parquet = await dropOn("Data", "item.parquet", await readFile(new URL("item.parquet", import.meta.url)));
    await parquet.getByRole("row", { name: /9007199254740993 .*Tea, Gifts.*price: 19\.99$/ }).waitFor();
    await button("Remove item.parquet from this list").click();

    // This is a frame of zstd with one block that is stored as it is.
    const text = Buffer.from("Handle,Title,Variant Price\ncosy,Tea cosy,9\ncosy,,7\n");
    const header = Buffer.from([0x28, 0xb5, 0x2f, 0xfd, 0x20, text.length, 0, 0, 0]);
    header.writeUInt16LE((text.length << 3) | 1, 6);
    const packed = await dropOn("Data", "products.csv.zst", Buffer.concat([header, text]));
    await packed.getByRole("row", { name: /Tea cosy.*price: 7/ }).waitFor();
    await tab.inspect("data-export");
    await button("Remove products.csv.zst from this list").click();
  });

  step("stops an upload, sees what it stored, and undoes it", async () => {
    const lines = Array.from({ length: 10_001 }, (_, index) => `visitor${index % 20},P${index % 9},${1.7e9 + index}`);
    const file = await dropOn("Data", "long.csv", ["user,item,time", ...lines].join("\n"));
    await file.getByLabel("User id").waitFor();
    assert.equal(await file.getByLabel("Order id").count(), 0);
    // Only the first chunk reaches the node.
    await page.route("**/imports:upload", () => {});
    await page.route("**/imports:upload", (route) => route.continue(), { times: 1 });
    await button("Import 1 file").click();
    await file.getByText("10,000 stored").waitFor();
    await button("Stop").click();
    await page.getByRole("row", { name: /long.csv Not finished 10,000/ }).waitFor();
    await page.reload();
    await page.getByRole("row", { name: /long.csv Not finished Not counted/ }).waitFor();

    assert.match(await undoImport(3), /10,000 events and 0 items deleted/);
    assert.deepEqual((await client.users.events("visitor0")).events, []);
  });

  step("sees one headline figure, with its interval and its baseline", async () => {
    const { quality } = await client.train({ sequence_budget: 0 });
    await tab.openView("Models");
    const figure = quality.value.toFixed(4);
    await page.getByRole("cell", { name: figure, exact: true }).waitFor();
    await link("Full report").click();
    await page.getByRole("table", { name: "Main metrics" }).waitFor();
    await page.getByText(`NDCG@20 is ${figure}`).waitFor();
    const { margin } = quality.headline;
    await page
      .getByText(margin === null ? "too few users for an interval" : `±${margin.toFixed(4)} (95% interval)`)
      .waitFor();
    const verdictCount = await page.getByText("Better than the baseline").count();
    assert.equal(verdictCount, quality.headline.verdict === "better" ? 1 : 0);
    assert.equal(await page.getByRole("cell", { name: /NDCG/i }).count(), 0);
  });

  step("finds an item by its title, while typing and despite a typing error", async () => {
    await tab.openView("Data");
    await link("Items").click();
    await page.getByLabel("Find items").fill("teapto blu");
    const titles = page.getByRole("table", { name: "Items" }).getByRole("link");
    await eventually(async () => assert.deepEqual(await titles.allTextContents(), ["Blue teapot"]));

    await tab.openView("Playground");
    await chooseList("Similar items");
    await page.getByRole("combobox", { name: "Item", exact: true }).fill("bleu teap");
    await page.getByRole("option", { name: "Blue teapot", selected: true }).waitFor();
    await tab.inspect("playground-picker");
    await page.keyboard.press("Enter");
    await button("Remove Blue teapot").waitFor();
  });

  step("gets every kind of list, in the upper half of the window", async () => {
    await chooseList("For a user");
    await page.getByLabel("User id").fill("c1");
    const requests = {
      "Buy again": { list: "buy_again", user_id: "c1" },
      "Bought together": { list: "bought_together", item_ids: ["P0"] },
      "Similar items": { list: "similar", item_ids: ["P0"] },
      "Recently viewed": { list: "recently_viewed", user_id: "c1" },
      Continue: { list: "continue", user_id: "c1" },
      "Because you viewed": { list: "because_you_viewed", user_id: "c1" },
      Latest: { list: "latest" },
      "For a user": { user_id: "c1" },
      Trending: { list: "trending" },
      Popular: { list: "popular" },
    };
    for (const [label, request] of Object.entries(requests)) {
      await chooseList(label);
      await eventually(async () => {
        const expectedIds = (await client.preview({ request })).items.map(({ id }) => id);
        assert.deepEqual(await listedIds("List A"), expectedIds, label);
      });
    }
    const { y } = await region("List A").getByRole("listitem").first().boundingBox();
    assert.ok(y < page.viewportSize().height / 2, `the list starts at ${y}`);

    await chooseList("Rows of a page");
    await page.getByRole("heading", { name: "Row 5: Popular" }).waitFor();
    const rows = ["Buy again", "Bought together", "Similar items", "For a user", "Popular"];
    const rowRequests = rows.map((label) => ({ ...requests[label], user_id: undefined }));
    const { results } = await client.recommendRows({ user_id: "c1", rows: rowRequests });
    const expectedTitles = results.flatMap(({ answer }) => answer.items.map(({ item }) => item.title));
    const titles = page.getByRole("list", { name: /^Items of/ }).getByRole("link");
    assert.deepEqual(await titles.allTextContents(), expectedTitles);
    await tab.inspect("playground-rows");
    await chooseList("To ask a new user about");
    await page.getByRole("list", { name: "Items of To ask a new user about" }).waitFor();
  });

  step("corrects a boost formula, sees its factor, and saves it", async () => {
    await chooseList("For a user");
    const formula = 'if(id == "P59", 500, 1)';
    await tab.expectingStatus(400, async () => {
      await page.getByLabel("Boost formula").fill("2 * / 3");
      assert.equal(await page.getByRole("mark").textContent(), "/");
      await page.getByLabel("Boost formula").fill(formula);
      await page.getByText("(formula ×500)").waitFor();
    });
    await tab.inspect("playground-formula");
    await button("Save as scenario").click();
    await dialog().getByLabel("Name").fill("lanterns");
    await confirm("Save scenario");
    assert.equal((await client.scenarios.get("lanterns")).boost_formula, formula);
  });

  step("sees the live version's figure with that scenario", async () => {
    await tab.openView("Scenarios");
    await link("lanterns").click();
    await page.getByRole("heading", { name: "Quality", exact: true }).waitFor();
    await page.getByText(/^Personal lists: \d\.\d{4}, /).waitFor();
  });

  step("sees where imported vectors come from, and that they may have seen the held-out events", async () => {
    const ids = Array.from({ length: 60 }, (_, index) => `P${index}`);
    const vectors = Float32Array.from(ids.flatMap((_, index) => [Math.cos(index / 10), Math.sin(index / 10)]));
    const { id } = await client.models.startUpload({ kind: "vectors", dim: 2, source: "color wheel" });
    await client.models.putChunk(id, { index: 0, ids, data: Buffer.from(vectors.buffer).toString("base64") });
    const job = await client.models.importUpload(id, { chunks: 1, settings: { activate: false } });
    const { version } = await client.jobs.wait(job.id);

    await tab.openView("Models");
    await link(`Compare version ${version}`).click();
    await page.getByText(`Version ${version} may have seen the held-out events`).waitFor();
    await page.goBack();
    await page
      .getByRole("row", { name: /imported vectors/ })
      .getByRole("link", { name: /warning/ })
      .click();
    await page.getByText("color wheel").waitFor();
    await page.getByText("imported model may have seen the held-out events").waitFor();
    await tab.inspect("models-imported");
  });
});

describe("a secure cluster behind a proxy with a path prefix", () => {
  let url;
  let allowedOrigin;
  let client;

  async function start() {
    allowedOrigin = await startPictureHost();
    const environment = {
      ...LONG_DEADLINES,
      DOCENT_NODE__GATEWAY__CONSOLE_IMAGE_ORIGINS: JSON.stringify([allowedOrigin]),
    };
    cluster = await LocalCluster.start({ nodeCount: 1, isSecure: true, environment });
    url = await startProxy(cluster, "/tools/docent/");
    client = new DocentClient({ nodes: url, apiKey: cluster.adminKey, timeoutMs: TIMEOUT_MS });
    await openTab([url, `${allowedOrigin}/`]);
  }

  setUpSuite(start, closeTabAndCluster);

  async function signIn(key) {
    await page.getByLabel("API key").fill(key);
    await button("Sign in").click();
  }

  step("asks for a key, and accepts only a valid one", async () => {
    await tab.expectingStatus(401, async () => {
      await page.goto(url);
      await signIn("wrong");
      await page.locator("[aria-invalid=true]").waitFor();
      await tab.inspect("sign-in");
      await signIn(cluster.adminKey);
      await page.getByRole("heading", { name: "Get started" }).waitFor();
    });
  });

  step("shows every view of an empty cluster", async () => {
    for (const view of VIEWS) {
      await tab.openView(view);
      await tab.inspect(`empty-${view.toLowerCase().replace(" ", "-")}`);
    }
  });

  step("shows markup as text, and pictures only from the allowed origin", async () => {
    const otherOrigin = await startPictureHost();
    await client.items.putMany([
      { item_id: "a/b?c", title: MARKUP_TITLE, attributes: { image: `${allowedOrigin}/a.svg` } },
      { item_id: "other", title: "Tracked", attributes: { image: `${otherOrigin}/b.svg` } },
    ]);
    await client.events.send(["a/b?c", "other"].map((item_id) => ({ user_id: "ada", item_id, type: "like" })));
    await eventually(async () => assert.equal((await client.recommend({ user_id: "ben" })).items.length, 2));

    await tab.openView("Playground");
    await page.getByLabel("User id").fill("ben");
    await link(MARKUP_TITLE, region("List A")).waitFor();
    await page.getByText(`Pictures from ${otherOrigin} are not loaded`).waitFor();
    const pictures = region("List A").locator("img");
    await pictures.scrollIntoViewIfNeeded();
    await eventually(async () => assert.ok(await pictures.evaluate((picture) => picture.naturalWidth > 0)));
    await tab.inspect("playground-pictures");

    await link(MARKUP_TITLE, region("List A")).click();
    await page.getByRole("heading", { name: MARKUP_TITLE }).waitFor();
    assert.equal(await page.locator("main b").count(), 0);
  });

  step("loads the other pictures for a viewer who asks for them", async () => {
    const otherPage = await page.context().browser().newPage();
    otherPage.setDefaultTimeout(TIMEOUT_MS);
    await otherPage.goto(`${url}#/data/items/other`);
    await otherPage.getByLabel("API key").fill(cluster.adminKey);
    await button("Sign in", otherPage).click();
    await button("Reload with pictures", otherPage).click();
    const picture = otherPage.locator("img.item-picture").first();
    await eventually(async () => assert.ok(await picture.evaluate(({ naturalWidth }) => naturalWidth > 0)));
    await otherPage.close();
  });

  step("copies a request as curl with the prefix and without the key", async () => {
    await tab.openView("Playground");
    await button("Copy as curl", region("List A")).click();
    const command = await dialog().locator("pre").textContent();
    assert.ok(command.includes(`${url}v1/recommend`) && command.includes("$DOCENT_KEY"), command);
    assert.ok(!command.includes(cluster.adminKey));
    await tab.inspect("playground-curl");
    await page.keyboard.press("Escape");
  });

  step("creates, limits, drops and undrops a collection, and shows only its data", async () => {
    const switcher = page.getByRole("combobox", { name: "Collection" });
    assert.equal(await switcher.count(), 0);
    await tab.openView("Cluster");
    await link("Collections").click();
    await button("Create collection").click();
    await dialog().getByLabel("Name").fill("shop");
    await button("Create", dialog()).click();
    await button("Limits: shop").click();
    await dialog().getByLabel("Stored data").fill("512");
    await button("Save limits").click();
    await page.getByText("512.0 MiB stored").waitFor();
    await button("Drop: shop").click();
    assert.ok(await button("Drop collection").isDisabled());
    await dialog().getByLabel("Type shop").fill("shop");
    await button("Drop collection").click();
    await button("Undrop: shop").click();
    await button("Undrop collection").click();
    await button("Drop: shop").waitFor();
    await tab.inspect("collections");
    await tab.openView("Cluster");
    await tab.inspect("collections-cluster");

    const shop = new DocentClient({ nodes: url, apiKey: cluster.adminKey, collection: "shop" });
    await shop.items.put("other", { title: "Lamp of the shop" });
    const { secret } = await shop.keys.create({ name: "shop-admin", roles: ["admin"] });
    await tab.openView("API keys");
    await page.getByRole("row", { name: "shop-admin" }).getByRole("cell", { name: "shop", exact: true }).waitFor();
    await page.goto(`${url}#/data/items`);
    await link("Tracked").waitFor();
    await switcher.selectOption("shop");
    await page.waitForURL(/collection=shop/);
    await link("Items").click();
    await link("Lamp of the shop").waitFor();
    assert.equal(await link("Tracked").count(), 0);

    await button("Sign out").click();
    await signIn(secret);
    for (const view of VIEWS) {
      await tab.openView(view);
      await tab.waitUntilLoaded();
    }
    assert.equal(await switcher.count(), 0);
    await tab.openView("Cluster");
    await link("Usage and limits").click();
    await page.getByText("512.0 MiB stored").waitFor();
    await tab.inspect("collections-own-key");
    await tab.expectingStatus(403, async () => {
      await page.goto(`${url}?collection=default`);
      await link("Leave this collection").click();
      await page.getByRole("heading", { level: 1, name: "Overview" }).waitFor();
    });
  });

  step("shows a collection's results to a key with only the role catalog, and downloads them", async () => {
    const shop = new DocentClient({ nodes: url, apiKey: cluster.adminKey, collection: "shop", timeoutMs: TIMEOUT_MS });
    const results = region("Results");
    await results.getByText("No lists were served in this period").waitFor();
    await shop.items.put("other", { title: MARKUP_TITLE, attributes: { image: `${allowedOrigin}/a.svg` } });
    await shop.scenarios.put("home", { n: 1 });
    const request = { user_id: "ada", candidates: ["other"] };
    await eventually(async () => assert.equal((await shop.recommend(request)).items.length, 1));
    const { recommendation_id } = await shop.recommend({ ...request, scenario: "home" });
    const event = { user_id: "ada", item_id: "other" };
    await shop.events.send(["impression", "click"].map((type) => ({ ...event, type, recommendation_id })));
    const purchase = { ...event, type: "purchase", value: 12.5 };
    await shop.events.send([purchase, { ...purchase, user_id: "ben", value: 37.5 }]);
    await eventually(async () => {
      const { total } = await shop.results({ scenario: "home" });
      assert.deepEqual([total.lists, total.revenue, total.shop_revenue], [1, 12.5, 50]);
    });

    // The key belongs to the whole cluster, so only the address selects the collection.
    const { secret } = await client.keys.create({ name: "merchandiser", roles: ["catalog"] });
    await page.goto(`${url}?collection=shop`);
    await link(MARKUP_TITLE, results).waitFor();
    await button("Sign out").click();
    await signIn(secret);
    await results.getByText("25.0% of the shop’s 50.00").waitFor();
    await results.getByRole("row", { name: "home Personal picks 1 1 100.00% 1 1 12.50" }).waitFor();
    await results.getByRole("row", { name: MARKUP_TITLE }).locator("img").waitFor();
    await results.getByRole("img", { name: "Revenue by day" }).waitFor();
    await results.getByRole("combobox", { name: "Period" }).selectOption("custom");
    await tab.inspect("results");

    await results.getByRole("combobox", { name: "Scenario" }).selectOption("home");
    const [download] = await Promise.all([page.waitForEvent("download"), button("Download CSV by scenario").click()]);
    const csv = await readFile(await download.path(), "utf8");
    assert.deepEqual(csv.trim().split("\n").slice(1), [",home,recommendations,,1,1,1,1,1,12.5,2,50,"]);

    await results.getByLabel("First day").fill("2020-01-01");
    await results.getByLabel("Last day").fill("2020-01-31");
    await button("Show", results).click();
    await results.getByText("“home” served no lists in this period").waitFor();
  });
});
