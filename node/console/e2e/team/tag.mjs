// The console's snippets work in Firefox, on a shop's page with TLS and a strict content security policy.

import assert from "node:assert/strict";
import puppeteer from "puppeteer-core";
import { findBrowser, TIMEOUT_MS } from "../console-page.mjs";
import { listen } from "../servers.mjs";
import { eventually } from "../suite.mjs";
import { listedIds } from "./lists.mjs";
import { TEAPOT } from "./shop.mjs";

const LINKS = "docent-row[data-state=ready] >>> a";

/** Playwright needs its own build of Firefox, whereas Puppeteer drives Debian's. */
function launchFirefox() {
  const executablePath = findBrowser("firefox-esr");
  return puppeteer.launch({ browser: "firefox", executablePath, acceptInsecureCerts: true, timeout: TIMEOUT_MS });
}

export function testTag(deployment) {
  /** Creates a scenario's snippet, which the console withholds until the field `label` has a value. */
  async function createSnippet(scenario, shopOrigin, label, value) {
    const { dialog, button } = await deployment.open(`scenarios/${scenario}`);
    await button("Put on a page").click();
    await dialog.getByLabel("Address of your shop").fill(shopOrigin);
    await button("Create snippet").click();
    await dialog.getByText("This row needs the product of the page or the cart").waitFor();
    assert.equal(await dialog.getByText("<script").count(), 0);
    await dialog.getByLabel(label).fill(value);
    await dialog.getByLabel("Heading").fill(scenario);
    const snippet = await dialog.getByText("<script").innerText();
    const isKnown = ({ name }) => name === scenario;
    await deployment.waitOnAllNodes(async (client) => assert.ok((await client.keys.list()).keys.some(isKnown)));
    return snippet;
  }

  deployment.test("a snippet needs its product or cart, and its row in Firefox is the playground's", async () => {
    const { backend, url } = deployment;
    const rules = { fallback: "popular", n: 3 };
    await deployment.putScenarios({
      product: { list: "similar", ...rules },
      cart: { list: "bought_together", ...rules },
    });
    const pages = new Map();
    function servePage(request, response) {
      const policy = `default-src 'none'; script-src ${url}; connect-src ${url}`;
      response.writeHead(200, { "Content-Type": "text/html; charset=utf-8", "Content-Security-Policy": policy });
      response.end(`<!doctype html><html lang="en"><title>Shop</title><main>${pages.get(request.url) ?? ""}</main>`);
    }
    const shopOrigin = (await listen(servePage, { hasTls: true })).replace("127.0.0.1", "localhost");
    pages.set("/product", await createSnippet("product", shopOrigin, "Product of the page", TEAPOT.id));
    pages.set("/cart", await createSnippet("cart", shopOrigin, "Products in the cart", "p10, p11"));

    await using firefox = await launchFirefox();
    const page = await firefox.newPage();
    page.setDefaultTimeout(TIMEOUT_MS);
    const requests = [
      { scenario: "cart", item_ids: ["p10", "p11"] },
      { scenario: "product", item_id: TEAPOT.id },
    ];
    let shownIds;
    for (const request of requests) {
      await page.goto(`${shopOrigin}/${request.scenario}`);
      await page.waitForSelector(LINKS);
      const ids = await page.$$eval(LINKS, (links) => links.map((link) => link.pathname.split("/").at(-1)));
      const { items, fallback } = await backend.preview({ request, as_browser: true });
      assert.equal(fallback, undefined);
      assert.deepEqual(
        ids,
        items.map(({ id }) => id),
      );
      shownIds = ids;
    }
    assert.equal(await page.evaluate("document.cookie"), "");

    const playground = await deployment.open(`playground?item=${TEAPOT.id}`);
    await playground.page.getByLabel("Start from a scenario").selectOption("product");
    await playground.page.getByLabel("As the script tag gets it").check();
    await eventually(async () => assert.deepEqual(await listedIds(playground.region("List A")), shownIds));
    await playground.page.close();

    // With consent the row reports the page's view, what is seen, and a click that leaves the page.
    await page.evaluate('document.documentElement.dataset.docentConsent = "granted"');
    const visitorId = /docent_visitor=(\w+)/.exec(await page.evaluate("document.cookie"))[1];
    async function expectEvent(type) {
      await eventually(async () => {
        const { events } = await backend.users.events(`publishable:${visitorId}`);
        assert.ok(
          events.some((event) => event.type === type),
          type,
        );
      });
    }
    await expectEvent("view");
    await expectEvent("impression");
    await page.locator(LINKS).click();
    await expectEvent("click");
  });
}
