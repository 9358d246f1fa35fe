// Each limited role gets exactly the controls that it may use. No page makes a call that the cluster refuses, because
// a tab records every response with an error status.

import assert from "node:assert/strict";
import { CUSTOMER, TEAPOT } from "./shop.mjs";

/** The routes, each with the buttons that change something there. */
const CONTROLS = {
  "": [],
  "data/import": ["Choose files"],
  "data/items": [],
  [`data/items/${TEAPOT.id}`]: ["Edit", "Take down"],
  "data/users": [],
  [`data/users/${CUSTOMER}`]: ["Change the consent", "Export", "Erase"],
  "data/quality": [],
  "data/schema": ["Declare a type"],
  models: ["Train a model"],
  scenarios: ["New scenario"],
  "scenarios/for-roles": ["Delete"],
  [`playground?item=${TEAPOT.id}`]: ["Copy as curl", "Save as scenario", "Why not…"],
  experiments: ["New experiment"],
  cluster: [],
  "cluster/collections": ["Create collection"],
  keys: ["Create key"],
};

const EXPECTED_CONTROLS = {
  ingest: ["Choose files"],
  query: [],
  catalog: ["Choose files", "Edit", "Take down", "Declare a type", "New scenario", "Delete"],
  train: ["Train a model", "Copy as curl", "New experiment"],
  operate: ["Declare a type", "New scenario", "Delete", "Copy as curl", "Save as scenario", "Create collection"],
  metrics: [],
  reasons: ["Copy as curl", "Why not…"],
  "personal-data": ["Change the consent", "Export", "Erase"],
};

export function testRoles(deployment) {
  for (const [role, expected] of Object.entries(EXPECTED_CONTROLS)) {
    deployment.test(`the role ${role} gets its controls, and is refused nothing`, async () => {
      await deployment.putScenarios({ "for-roles": { list: "similar" } });
      const { tab, page, button, go } = await deployment.open("", { roles: [role] });
      await button("Sign out").waitFor();
      for (const [route, controls] of Object.entries(CONTROLS)) {
        await go(route);
        for (const name of controls.filter((control) => expected.includes(control))) {
          await button(name).first().waitFor();
        }
        // The playground asks for its list after a delay, and offers some controls only with it.
        if (controls.includes("Copy as curl") && expected.includes("Copy as curl")) {
          await page.getByRole("list", { name: "Items of List A" }).waitFor();
        }
        await tab.waitUntilQuiet();
        for (const name of controls.filter((control) => !expected.includes(control))) {
          assert.equal(await button(name).count(), 0, `${name} at ${route}`);
        }
      }
    });
  }
}
