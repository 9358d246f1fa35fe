// The forms for rules understand what people type, and say in their words what is wrong.

import assert from "node:assert/strict";
import { startPictureHost } from "../servers.mjs";
import { eventually } from "../suite.mjs";
import { CUSTOMER } from "./shop.mjs";

export function testRules(deployment) {
  deployment.test("a filter takes a decimal comma and a yes", async () => {
    await deployment.putScenarios({ cheap: { list: "popular", filter: "price < 5 and in_stock == false" } });
    const { tab, page, button } = await deployment.open("scenarios/cheap", { roles: ["catalog"] });
    tab.tolerate(/status of 400/);
    await page.getByRole("option", { name: "In stock" }).nth(1).waitFor({ state: "attached" });
    await page.getByLabel("Value").first().fill("9,50");
    await page.getByLabel("Value").last().fill("yes");
    await button("Save").click();
    const expected = "price < 9.50 and in_stock == true";
    await eventually(async () => assert.equal((await deployment.backend.scenarios.get("cheap")).filter, expected));
  });

  deployment.test("the server's objections are sentences about their field", async () => {
    await deployment.putScenarios({ long: { list: "popular", pins: [{ item_id: "p1", position: 1 }] } });
    const { tab, page } = await deployment.open("scenarios/long", { roles: ["catalog"] });
    tab.tolerate(/status of 400/);
    await page.getByLabel("Length").fill("5000");
    await page
      .getByText(/^The length .*1,?000/)
      .first()
      .waitFor();
    await page.getByLabel("Length").fill("4");
    await page.getByLabel("Position").fill("-1");
    await page
      .getByText(/^The position of pin 1 must be a whole number/)
      .first()
      .waitFor();
    assert.doesNotMatch(await page.getByRole("main").innerText(), /at line \d|\bu\d\d\b/);
    await page.getByLabel("Position").fill("5");
    await page.getByText("The row has only 4 places").waitFor();
  });

  deployment.test("a boost that has ended is marked wherever it appears", async () => {
    const boost = [{ filter: "price > 9", factor: 2, when: { until: "2020-01-01T00:00:00Z" } }];
    await deployment.putScenarios({ "old-sale": { list: "popular", boost } });
    const { page, go } = await deployment.open("scenarios");
    await page.getByRole("row", { name: "old-sale" }).getByText("1 ended rule").waitFor();
    await go("playground");
    await page.getByLabel("Start from a scenario").selectOption("old-sale");
    await page.getByRole("group", { name: "Boost 1" }).getByText("Ended").waitFor();
  });

  deployment.test("loading pictures keeps the playground's form and a scenario's unsaved changes", async () => {
    const image = `${await startPictureHost()}/mug.svg`;
    await deployment.backend.items.put("mug", { title: "Mug", attributes: { image } });
    await deployment.putScenarios({ mugs: { list: "popular", pins: [{ item_id: "mug", position: 1 }] } });
    // The proxy's policy allows no pictures from elsewhere.
    const { tab, page, button, go } = await deployment.open("scenarios/mugs", { url: `${deployment.cluster.url}/` });
    tab.tolerate(new RegExp(image));
    await page.getByLabel("Length").fill("2");
    await go("playground");
    await page.getByLabel("User id").fill(CUSTOMER);
    await page.getByLabel("Start from a scenario").selectOption("mugs");
    await button("Reload with pictures").click();
    await page.locator("img.item-picture").waitFor();
    assert.equal(await page.getByLabel("User id").inputValue(), CUSTOMER);
    await go("scenarios/mugs");
    await page.getByText("Unsaved changes").waitFor();
    assert.equal(await page.getByLabel("Length").inputValue(), "2");
  });
}
