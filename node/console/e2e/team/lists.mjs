// The playground, a scenario's preview and "Why not" show what the API serves.

import assert from "node:assert/strict";
import { eventually } from "../suite.mjs";
import { CUSTOMER, RARE_PAIR, TEAPOT } from "./shop.mjs";

/** Returns the ids of the items that a list links to. */
export async function listedIds(list) {
  const hrefs = await list
    .getByRole("listitem")
    .getByRole("link")
    .evaluateAll((links) => links.map((link) => link.href));
  return hrefs.map((href) => decodeURIComponent(href.split("/").at(-1)));
}

export function testLists(deployment) {
  async function servedIds(request) {
    const { items } = await deployment.backend.recommend({ ...request, shown: false });
    return items.map(({ id }) => id);
  }

  async function expectServedList(list, request, length) {
    await eventually(async () => {
      const expected = await servedIds(request);
      assert.equal(expected.length, length, `the length of ${request.scenario}`);
      assert.deepEqual(await listedIds(list), expected, request.scenario);
    });
  }

  /** Reads the kinds from the API's own document, so that a new one cannot be left out. */
  async function fetchListKinds({ page }) {
    const headers = { Authorization: `Bearer ${deployment.cluster.adminKey}` };
    const response = await page.request.get(`${deployment.url}v1/openapi.json`, { headers });
    // The double negation hides the enumeration from generators of clients.
    return (await response.json()).components.schemas.ListKind.not.not.enum;
  }

  deployment.test("for every kind of list, the playground and the preview show what the scenario serves", async () => {
    const { tab, page, region, go, button } = await deployment.open("playground");
    const kinds = await fetchListKinds({ page });
    const rules = { n: 3, include_seen: true, filter: 'id != "p1"', pins: [{ item_id: "p22", position: 2 }] };
    await deployment.putScenarios(Object.fromEntries(kinds.map((list) => [list, { list, ...rules }])));
    const requestFor = (scenario) => ({ scenario, user_id: CUSTOMER, item_id: TEAPOT.id });
    const lengthOf = (kind) => (kind === "none" ? 0 : 3);

    await page.reload();
    await page.getByLabel("User id").fill(` ${CUSTOMER} `);
    await page.getByLabel("Kind of list").selectOption("similar");
    await tab.pickItem(TEAPOT.title, TEAPOT.title);
    for (const kind of kinds) {
      await page.getByLabel("Start from a scenario").selectOption(kind);
      await expectServedList(region("List A"), requestFor(kind), lengthOf(kind));
    }

    for (const kind of kinds) {
      await go(`scenarios/${kind}`);
      await page.getByRole("heading", { level: 1, name: kind, exact: true }).waitFor();
      await page.getByLabel("For the user").fill(CUSTOMER);
      if (kind === "similar" || kind === "bought_together") {
        await button("Choose another product", page.getByRole("group", { name: "On the page of" })).click();
      }
      await tab.pickItem(TEAPOT.title, TEAPOT.title, "On the page of");
      await expectServedList(region("Saved row"), requestFor(kind), lengthOf(kind));
    }
  });

  deployment.test("the playground shows a scenario's fallback, and a command that gets the same list", async () => {
    await deployment.putScenarios({ alike: { list: "similar", fallback: "latest", n: 7 } });
    const { tab, page, region, button, dialog } = await deployment.open("playground", { roles: ["reasons"] });
    await page.getByLabel("Start from a scenario").selectOption("alike");
    await expectServedList(region("List A"), { scenario: "alike" }, 7);
    await page.getByText("This is the fallback, Latest, because no product is chosen.").waitFor();
    await tab.inspect("playground-fallback");
    await button("Copy as curl").click();
    await dialog.getByText(`-d '{"scenario":"alike"}'`).waitFor();
  });

  deployment.test("the first item of the best sellers is explained as recommended", async () => {
    await deployment.putScenarios({ "best-sellers": { list: "popular", n: 4, include_seen: true } });
    const { tab, page, button, dialog } = await deployment.open("playground");
    await page.getByLabel("User id").fill(CUSTOMER);
    await page.getByLabel("Start from a scenario").selectOption("best-sellers");
    const [first] = await servedIds({ scenario: "best-sellers", user_id: CUSTOMER });
    await button("Why not…").click();
    await tab.pickItem(first, new RegExp(` ${first}$`), "Item", dialog);
    await dialog.getByText(/position 1\b/).waitFor();
  });

  deployment.test("a list's own product is explained as that, and not as seen", async () => {
    const { tab, page, button, dialog } = await deployment.open(`playground?item=${TEAPOT.id}`);
    async function expectExplanation(text) {
      await button("Why not…").click();
      await tab.pickItem(TEAPOT.title, TEAPOT.title, "Item", dialog);
      await dialog.getByText(text).waitFor();
      await button("Close", dialog).click();
    }
    await expectExplanation("It is the item of the page");
    await page.getByLabel("Kind of list").selectOption("bought_together");
    await tab.pickItem("Green plate", "Green plate");
    await expectExplanation("It is in the cart");
  });

  deployment.test("a reason does not call one shared order often", async () => {
    const [whisk, sieve] = RARE_PAIR;
    const { page, region } = await deployment.open(`playground?item=${whisk.item_id}`);
    await page.getByLabel("Kind of list").selectOption("bought_together");
    const row = region("List A")
      .getByRole("listitem")
      .filter({ hasText: sieve.title })
      .filter({ hasText: /bought/i });
    assert.doesNotMatch(await row.innerText(), /often/i);
  });

  deployment.test("the questions for a new user count in no results", async () => {
    const { backend } = deployment;
    const { page } = await deployment.open("playground", { url: `${deployment.cluster.url}/` });
    await page.getByLabel("Kind of list").selectOption("onboarding");
    await page.getByRole("list", { name: "Items of To ask a new user about" }).waitFor();
    // A node counts its lists in order, so the questions would be there before this one.
    await deployment.putScenarios({ marker: { list: "popular" } });
    await backend.recommend({ scenario: "marker" });
    await eventually(async () => assert.equal((await backend.results({ scenario: "marker" })).total.lists, 1));
    assert.doesNotMatch(JSON.stringify(await backend.results({ by: "scenario" })), /onboarding/);
  });

  deployment.test("a saved scenario has the chosen kind of list and length", async () => {
    const { page, region, button, dialog, confirm } = await deployment.open(`playground?item=${TEAPOT.id}`);
    await page.getByLabel("Length").focus();
    await page.keyboard.type("5");
    await button("Save as scenario").click();
    await dialog.getByLabel("Name").fill("five-alike");
    await confirm("Save scenario");
    const saved = await eventually(() => deployment.backend.scenarios.get("five-alike"));
    assert.deepEqual(saved, { list: "similar", n: 5, revision: 1 });
    await expectServedList(region("List A"), { scenario: "five-alike", item_id: TEAPOT.id }, 5);
  });
}
