// A merchandiser makes a row, steers it, puts it on a page and reads what it earned, all in the browser.

import assert from "node:assert/strict";
import { describe } from "node:test";
import axe from "axe-core";
import { DocentClient } from "../../../clients/typescript/dist/node.js";
import { LocalCluster } from "../../../clients/typescript/scripts/local-cluster.mjs";
import { eventually } from "../../../clients/typescript/test/support.mjs";
import { ConsolePage, launchChromium, TIMEOUT_MS } from "./console-page.mjs";
import { importKitchenShop, startProductPictures } from "./kitchen-shop.mjs";
import { listen, startProxy } from "./servers.mjs";
import { setUpSuite, stepsIn } from "./suite.mjs";

const NAME = "product-page";
const KETTLE = "Gooseneck kettle";

describe("a merchandiser's row", () => {
  let cluster;
  let backend;
  let browser;
  let tab;
  let page;

  async function start() {
    const pictureOrigin = await startProductPictures();
    const environment = {
      DOCENT_NODE__GATEWAY__DEADLINE_MS_DEFAULT: "30000",
      DOCENT_NODE__GATEWAY__CONSOLE_IMAGE_ORIGINS: JSON.stringify([pictureOrigin]),
    };
    cluster = await LocalCluster.start({ nodeCount: 1, isSecure: true, environment });
    const url = await startProxy(cluster, "/docent/");
    backend = new DocentClient({ nodes: url, apiKey: cluster.adminKey, timeoutMs: TIMEOUT_MS });
    const n = await importKitchenShop(backend, pictureOrigin);
    await eventually(async () => {
      const { items } = await backend.preview({ request: { list: "popular", n } });
      assert.deepEqual([items.length, items[0]?.id, items.at(-1)?.id], [n, "twine", "kettles"]);
    });

    browser = await launchChromium();
    tab = await ConsolePage.open(browser, [url, pictureOrigin]);
    page = tab.page;
    const { secret } = await backend.keys.create({ roles: ["catalog"] });
    await tab.expectingStatus(401, async () => {
      await page.goto(`${url}#/scenarios`);
      await signIn(secret);
    });
  }

  async function stop() {
    await browser?.close();
    await cluster?.stop();
  }

  setUpSuite(start, stop);

  const step = stepsIn(() => tab);
  const button = (name, scope = page) => scope.getByRole("button", { name, exact: true });
  const group = (name) => page.getByRole("group", { name, exact: true });
  const region = (name) => page.getByRole("region", { name, exact: true });
  const dialog = () => page.getByRole("dialog");

  async function signIn(key) {
    await page.getByLabel("API key").fill(key);
    await button("Sign in").click();
    await button("Sign out").waitFor();
  }

  async function confirm(label) {
    await button(label, dialog()).click();
    await dialog().waitFor({ state: "detached" });
  }

  async function save() {
    await button("Save").click();
    await page.getByText("All changes saved").waitFor();
  }

  async function readRules() {
    const { revision, ...rules } = await backend.scenarios.get(NAME);
    return rules;
  }

  function waitForFirstItem(list, title) {
    return region(list).getByRole("listitem").first().getByRole("link", { name: title }).waitFor();
  }

  step("makes a scenario with the role catalog", async () => {
    await button("New scenario").click();
    await dialog().getByLabel("Name").fill("Product page");
    await dialog().getByLabel("Kind of list").selectOption({ label: "Best sellers" });
    await confirm("Create scenario");
    await page.getByLabel("Length").fill("6");
    await save();
    assert.deepEqual(await readRules(), { list: "popular", n: 6 });
    assert.ok(await page.getByLabel("For the user").isDisabled());
  });

  step("marks and unmarks a fee", async () => {
    await waitForFirstItem("Saved row", "Gift wrapping");
    await tab.pickItem("gift", "Gift wrapping", "Mark an item as a fee");
    await waitForFirstItem("Saved row", "House espresso beans");
    await button("Unmark").click();
    await waitForFirstItem("Saved row", "Gift wrapping");
    await tab.pickItem("gift", "Gift wrapping", "Mark an item as a fee");
    await waitForFirstItem("Saved row", "House espresso beans");
  });

  step("pins an item until tomorrow on one product's page, and previews that", async () => {
    await tab.pickItem("gooseneck", KETTLE, "Pin an item");
    await waitForFirstItem("After", KETTLE);
    await waitForFirstItem("Before", "House espresso beans");
    await button("Dates and pages").click();
    await button("Until tomorrow").click();
    // The preview of an incomplete rule is refused.
    await tab.expectingStatus(400, async () => {
      await button("On one product’s page").click();
      await group("Pin 1").getByText("Choose a value.").waitFor();
      await tab.pickItem("ceramic", "Ceramic dripper", "Product");
      await waitForFirstItem("After", "House espresso beans");
    });
    await tab.pickItem("ceramic", "Ceramic dripper", "On the page of");
    await waitForFirstItem("After", KETTLE);
    assert.equal(await region("After").locator("img").count(), 6);
    await tab.inspect("scenario-pin");

    const inTwoDays = new Date(Date.now() + 2 * 86_400_000);
    await page.getByLabel("On another date").fill(inTwoDays.toISOString().slice(0, 16));
    await waitForFirstItem("After", "House espresso beans");
    assert.equal((await readRules()).pins, undefined);
  });

  step("keeps unsaved changes on another page, and a colleague's change when saving", async () => {
    await tab.openView("Scenarios");
    await page.getByRole("row", { name: NAME }).getByText("Unsaved changes").waitFor();
    await tab.inspect("scenarios");
    assert.equal(await page.evaluate(() => dispatchEvent(new Event("beforeunload", { cancelable: true }))), false);
    await page.getByRole("link", { name: NAME }).click();

    // The colleague saves just before the request arrives, so that only its revision can reveal the change.
    async function saveAsColleague(route) {
      await backend.scenarios.put(NAME, { list: "popular", n: 6, include_seen: true });
      await route.continue();
    }
    await page.route(/if_revision/, saveAsColleague, { times: 1 });
    await tab.expectingStatus(409, async () => {
      await button("Save").click();
      await button("Keep my changes").click();
    });
    await page.getByRole("status").filter({ hasText: "Saving keeps" }).getByText("Include seen").waitFor();
    const until = await group("Pin 1").getByLabel("Until", { exact: true }).inputValue();
    await save();
    const { pins, include_seen } = await readRules();
    assert.equal(include_seen, true);
    assert.equal(pins[0].when.condition, 'item.id == "drippers"');
    assert.equal(Date.parse(pins[0].when.until), Date.parse(`${until}Z`));
  });

  step("adds the other kinds of rule, sees a mistake at its field, and undoes the save", async () => {
    const earlierRules = await readRules();
    await tab.expectingStatus(400, async () => {
      const filter = group("Always show only items where");
      await button("Add a comparison", filter).click();
      await filter.getByLabel("Attribute").selectOption("price");
      await filter.getByLabel("Value").fill("100");
      await button("Add a conditional filter").click();
      await group("Conditional filter 1").getByLabel("Attribute").selectOption("title");
      await group("Conditional filter 1").getByLabel("Operator").selectOption("not contains");
      await group("Conditional filter 1").getByLabel("Value").fill("flour");
      await button("Add a boost").click();
      await group("Boost 1").getByLabel("Attribute").selectOption("brand");
      await group("Boost 1").locator('datalist option[value="Hearth"]').waitFor({ state: "attached" });
      await group("Boost 1").getByLabel("Value").fill("Hearth");
      await button("Add a reserve").click();
      await group("Reserve 1").getByLabel("Value").fill("Outdoors");
      await button("Add a cap").click();
      await group("Cap 1").getByLabel("Of each").fill("brand");

      const formula = page.getByLabel("Formula");
      await formula.fill("sqrt(price");
      await formula.and(page.locator('[aria-invalid="true"]')).waitFor();
      await formula.fill("sqrt(price)");
      await region("After").getByText("Insulated flask").waitFor();
    });
    await tab.inspect("scenario-rules");
    await save();
    assert.deepEqual(await readRules(), {
      ...earlierRules,
      filter: "price < 100",
      filters: [{ filter: 'title not contains "flour"' }],
      boost: [{ filter: 'brand == "Hearth"', factor: 2 }],
      reserve: [{ filter: 'category == "Outdoors"', count: 1 }],
      caps: [{ by: "brand", max: 2 }],
      boost_formula: "sqrt(price)",
    });

    await page.getByText("At most 2 of each brand").waitFor();
    await button("Undo last save").click();
    await dialog().getByText("At most 2 of each brand").waitFor();
    await tab.inspect("scenario-undo");
    await confirm("Restore");
    assert.deepEqual(await readRules(), earlierRules);
  });

  step("undoes a deletion", async () => {
    const earlierRules = await readRules();
    await button("Delete").click();
    await confirm("Delete");
    await button("Undo deletion").click();
    await confirm("Restore");
    assert.deepEqual(await readRules(), earlierRules);
  });

  step("pastes the snippet into a shop of another origin, where a visitor clicks and orders", async () => {
    await button("Put on a page").click();
    await dialog().getByText("This needs the role admin").waitFor();
    await confirm("Close");
    await button("Sign out").click();
    await signIn(cluster.adminKey);

    let snippet;
    const address = await listen((request, response) => {
      response.writeHead(200, { "Content-Type": "text/html; charset=utf-8" });
      response.end(`<!doctype html><html lang="en"><title>Shop</title>
        <main><h1>Shop</h1>${request.url === "/products/drippers" ? snippet : ""}</main>`);
    });
    const productUrl = `${address.replace("127.0.0.1", "localhost")}/products/drippers`;
    await button("Put on a page").click();
    await dialog().getByLabel("Address of your shop").fill(productUrl);
    await button("Create snippet").click();
    await dialog().getByLabel("Product of the page").fill("drippers");
    await dialog().getByLabel("only with the visitor's consent").check();
    snippet = await dialog().getByText('data-consent="granted"').innerText();
    await tab.inspect("scenario-snippet");
    await confirm("Close");
    const key = (await backend.keys.list()).keys.find(({ name }) => name === NAME);
    assert.deepEqual([key.origins, key.scenarios], [[new URL(productUrl).origin], [NAME]]);

    const shop = await browser.newPage();
    shop.setDefaultTimeout(TIMEOUT_MS);
    await shop.goto(productUrl);
    const firstLink = shop.getByRole("region", { name: "You may also like" }).getByRole("link").first();
    await firstLink.getByText(KETTLE).waitFor();
    await shop.evaluate(axe.source);
    assert.deepEqual((await shop.evaluate("axe.run({ preload: false })")).violations, []);
    await firstLink.click();
    await shop.waitForURL("**/products/kettles");

    const [cookie] = await shop.context().cookies(productUrl);
    const user_id = `publishable:${cookie.value}`;
    await eventually(async () => {
      const { events } = await backend.users.events(user_id);
      assert.ok(events.some(({ type }) => type === "click"));
    });
    await backend.events.send([{ user_id, item_id: "kettles", type: "purchase", value: 59 }]);
    await shop.close();
  });

  step("sees the click and the order in the results", async () => {
    await tab.openView("Overview");
    const row = region("Results").getByRole("row").filter({ hasText: NAME });
    await row
      .getByRole("cell", { name: /^\D*59\b/ })
      .first()
      .waitFor();
    const headers = await row.locator("xpath=ancestor::table").getByRole("columnheader").allTextContents();
    const cells = await row.getByRole("cell").allTextContents();
    for (const header of ["Clicks", "Orders"]) {
      assert.equal(cells[headers.indexOf(header)], "1", `${header} in ${headers}: ${cells}`);
    }
    await tab.inspect("scenario-results");
  });

  step("compares the row with best sellers or with no row", async () => {
    await tab.openView("Experiments");
    await button("New experiment").first().click();
    await dialog().getByLabel("Name", { exact: true }).fill("worth");
    await dialog().getByLabel("Who takes part").selectOption(NAME);
    for (const baseline of ["best-sellers", "no-row"]) {
      await button(`Compare with ${baseline.replace("-", " ")}`).click();
      await eventually(async () => assert.equal(await group("Arm 1").getByLabel("Arm name").inputValue(), baseline));
    }
    await confirm("Start experiment");
    const { arms } = await backend.experiments.get("worth");
    assert.equal((await backend.scenarios.get(arms[0].scenario)).list, "none");
    assert.deepEqual(await backend.scenarios.get(`${NAME}-best-sellers`), { list: "popular", n: 6, revision: 1 });
  });

  step("previews a row that needs a product on the page of the best seller", async () => {
    await backend.scenarios.put("alike", { list: "similar" });
    await tab.openView("Scenarios");
    await page.getByRole("link", { name: "alike" }).click();
    await button("Choose another product", group("On the page of")).click();
    await page.getByText("Choose a product to see this row.").waitFor();
  });
});
