// The pages of models and experiments state their figures exactly, and offer the next step.

import assert from "node:assert/strict";
import { eventually } from "../suite.mjs";
import { generatePurchases } from "./shop.mjs";

export function testModels(deployment) {
  deployment.test("a held-back version's notice has no second figure for the live version", async () => {
    const { backend } = deployment;
    await backend.events.send(generatePurchases("later", 90, 0));
    const job = await backend.jobs.start({ algorithm: "ials", dim: 2, epochs: 2 });
    await backend.jobs.wait(job.id);
    const { page } = await deployment.open("models", { roles: ["train"] });
    const notice = page.getByRole("row", { name: /^Version 2/ }).getByText("since version 1 was trained");
    assert.match(await notice.innerText(), /^Its ndcg@20 is \d\.\d+ below that of version 1 /);
  });

  deployment.test("a retired version can be activated, and a schedule takes days", async () => {
    const { backend } = deployment;
    await eventually(() => backend.models.activate(2, { force: true }));
    await deployment.waitOnAllNodes(async (client) => assert.equal((await client.cluster.get()).live_version, 2));
    const { page, button, dialog, confirm, go } = await deployment.open("models", { roles: ["train"] });
    await button("Activate version 1").click();
    await confirm("Activate");
    await page.getByText("Live model: version 1").waitFor();

    await go("models/schedules");
    await button("Add a schedule").first().click();
    await dialog.getByLabel("Name", { exact: true }).fill("weekly");
    await dialog.getByLabel("Train every").fill("7d");
    await confirm("Add schedule");
    await eventually(async () => assert.equal((await backend.schedules.list()).schedules[0]?.every, "168h"));
    await backend.schedules.delete("weekly");
  });

  deployment.test("an experiment shows revenue with its cents, and its scenarios warn of it", async () => {
    const { backend } = deployment;
    await deployment.putScenarios({ home: { list: "popular" }, short: { n: 2 } });
    const arms = [{ name: "control" }, { name: "short", scenario: "short" }];
    await backend.experiments.start({ name: "length", scenario: "home", arms, metric: "total_revenue" });
    await backend.recommend({ user_id: "eve", scenario: "home" });
    await backend.events.send([{ user_id: "eve", item_id: "p5", type: "purchase", value: 2.45 }]);
    const { page, go } = await deployment.open("experiments/length");
    const revenue = page.getByRole("table", { name: "Total revenue" });
    await revenue.getByRole("row", { name: /^\w+ 2\.45 2\.45/ }).waitFor();

    await go("scenarios/short");
    await page.getByText("The running experiment length uses this scenario").waitFor();
    await backend.experiments.end("length");
  });

  deployment.test("no two arms get the same name", async () => {
    const { button, dialog } = await deployment.open("experiments", { roles: ["train"] });
    await button("New experiment").first().click();
    for (const name of ["Add an arm", "Add an arm", "Remove arm 3", "Add an arm"]) {
      await button(name).click();
    }
    const fields = dialog.getByLabel("Arm name");
    assert.equal(new Set(await fields.evaluateAll((inputs) => inputs.map(({ value }) => value))).size, 4);
    await fields.last().fill("control");
    await dialog.getByText("Another arm has this name.").waitFor();
  });
}
