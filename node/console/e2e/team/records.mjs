// A support agent handles a customer's requests, and a merchandiser corrects an item.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";

const AGENT = { roles: ["personal-data"] };
const MERCHANDISER = { roles: ["catalog"] };

export function testRecords(deployment) {
  deployment.test("an agent changes a customer's consent, exports their data and erases them", async () => {
    const { backend } = deployment;
    await backend.events.send(["p1", "p2"].map((item_id) => ({ user_id: "ada", item_id, type: "like" })));
    const { tab, page, button, dialog, confirm } = await deployment.open("data", AGENT);
    await page.getByLabel("User id").fill(" ada ");
    await button("Show history").click();

    await button("Change the consent").click();
    await dialog.getByLabel("Training").uncheck();
    // The customer refuses something else in the shop meanwhile.
    await backend.users.change("ada", { consent: { recommend: false } });
    await confirm("Save consent");
    await page.getByText("Refused").nth(1).waitFor();
    assert.deepEqual(await backend.users.consent("ada"), { collect: true, recommend: false, train: false });
    await tab.inspect("data-customer");

    const [download] = await Promise.all([page.waitForEvent("download"), button("Export").click()]);
    const exported = JSON.parse(await readFile(await download.path(), "utf8"));
    assert.deepEqual(exported.events, (await backend.users.export("ada")).events);
    assert.equal(exported.events.length, 2);

    tab.tolerate(/status of 404/);
    await button("Erase").click();
    assert.ok(await button("Erase user").isDisabled());
    await dialog.getByLabel("Type ada to confirm").fill("ada");
    await confirm("Erase user");
    await page.getByText("There is no such user").waitFor();
    const receiptId = await page.getByRole("main").locator("pre").innerText();
    assert.equal((await backend.users.erasureReceipt(receiptId)).receipt_id, receiptId);
    assert.deepEqual((await backend.users.events("ada")).events, []);
    await tab.inspect("data-erased");
  });

  deployment.test("a merchandiser edits an item, and keeps what others have changed", async () => {
    const { backend } = deployment;
    const attributes = { price: 13.5, brand: "Leaf", color: "red" };
    await backend.items.put("jug", { title: "Jug", categories: ["Jugs, large"], attributes });
    const { tab, page, button, dialog, confirm } = await deployment.open("data/items/jug", MERCHANDISER);
    tab.tolerate(/status of 400/);
    await button("Edit").click();
    await dialog.getByLabel("Title").fill("Milk jug");
    await button("Remove color").click();
    await button("Add an attribute").click();
    await dialog.getByLabel("Name of attribute 3").fill("in_stock");
    await dialog.getByLabel("Value of in_stock").fill("yes");
    await dialog.getByLabel("Value of price").fill("cheap");
    await button("Save item").click();
    await dialog
      .getByRole("alert")
      .getByText(/attribute price/)
      .waitFor();
    await tab.inspect("data-edit-item");
    await dialog.getByLabel("Value of price").fill("12,50");
    await backend.items.change("jug", { attributes: { brand: "Twig" } });
    await confirm("Save item");
    await page.getByRole("heading", { name: "Milk jug" }).waitFor();
    const { categories, attributes: stored } = await backend.items.get("jug");
    assert.deepEqual([categories, stored], [["Jugs, large"], { price: 12.5, brand: "Twig", in_stock: true }]);

    await button("Edit").click();
    await dialog.getByLabel("Title").fill("Cream jug");
    await backend.items.change("jug", { title: "Water jug" });
    await button("Save item").click();
    await dialog.getByText("Somebody else has changed title meanwhile").waitFor();
    assert.equal((await backend.items.get("jug")).title, "Water jug");
  });

  deployment.test("an edit overwrites nothing that is changed while it is being saved", async () => {
    const { items } = deployment.backend;
    await items.put("pot", { title: "Pot" });
    const { tab, page, button, dialog, confirm } = await deployment.open("data/items/pot", MERCHANDISER);
    tab.tolerate(/status of 412/);
    const otherChanges = [];
    await page.route(/\/v1\/items/, async (route) => {
      if (route.request().method() === "PATCH" && otherChanges.length > 0) {
        await items.change("pot", otherChanges.pop());
      }
      await route.continue();
    });

    await button("Edit").click();
    await dialog.getByLabel("Title").fill("Tea pot");
    otherChanges.push({ description: "Holds a litre" });
    await confirm("Save item");
    await page.getByRole("heading", { name: "Tea pot" }).waitFor();
    assert.equal((await items.get("pot")).description, "Holds a litre");

    await button("Edit").click();
    await dialog.getByLabel("Title").fill("Coffee pot");
    otherChanges.push({ title: "Flower pot" });
    await button("Save item").click();
    await dialog.getByText("Somebody else has changed title meanwhile").waitFor();
    assert.equal((await items.get("pot")).title, "Flower pot");
  });

  deployment.test("a user or an item that was removed elsewhere is not shown again", async () => {
    const { backend } = deployment;
    await backend.users.put("ben", { attributes: {} });
    await backend.items.put("vase", { title: "Vase" });
    const { tab, page, go } = await deployment.open("data/users/ben");
    tab.tolerate(/status of 404/);
    await page.getByText("Blocked items").waitFor();
    await go("data/items/vase");
    await page.getByRole("heading", { name: "Vase" }).waitFor();

    await backend.users.erase("ben");
    await backend.items.delete("vase");
    await page.getByText("There is no such item").waitFor();
    assert.equal(await page.getByText("Vase", { exact: true }).count(), 0);
    await go("data/users/ben");
    await page.getByText("There is no such user").waitFor();
  });

  deployment.test("a customer's orders show none of Docent's own keys", async () => {
    const order = { user_id: "kim", order_id: "web-1", timestamp: new Date(), currency: "EUR", store: "north" };
    await deployment.backend.orders.send({ ...order, updated_at: new Date(), lines: [{ item_id: "p1", paid: 9 }] });
    const { page } = await deployment.open("data/users/kim", AGENT);
    const line = page.getByRole("table", { name: "History" }).getByRole("row", { name: "purchase" });
    assert.match(await line.innerText(), /currency: EUR/);
    assert.doesNotMatch(await line.innerText(), /docent\./);
  });

  deployment.test(
    "an item's page has its date and price as written, also for the id `..`, and Back keeps the search",
    async () => {
      await deployment.backend.items.putMany([
        { item_id: "..", title: "Dots", published: "2026-03-01T00:00:00Z", attributes: { price: 13.5 } },
      ]);
      const { page, button, dialog, confirm } = await deployment.open("data/items", {
        ...MERCHANDISER,
        timezoneId: "America/Los_Angeles",
      });
      await page.getByLabel("Find items").fill("..");
      await page.getByRole("link", { name: "Dots" }).click();
      await page.getByText("Mar 1, 2026", { exact: true }).waitFor();
      await page.getByText("13.50", { exact: true }).waitFor();
      await button("Edit").click();
      await dialog.getByLabel("Title").fill("Two dots");
      await confirm("Save item");
      await page.getByRole("heading", { name: "Two dots" }).waitFor();
      await page.goBack();
      assert.equal(await page.getByLabel("Find items").inputValue(), "..");
    },
  );
}
