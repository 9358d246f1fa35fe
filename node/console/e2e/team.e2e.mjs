// A shop's team works in the console as it would in production: on several nodes, each person with their own roles, and
// behind a proxy with TLS, a path prefix and a content security policy. The parts share one cluster.

import { describe } from "node:test";
import { setUpSuite } from "./suite.mjs";
import { Deployment } from "./team/deployment.mjs";
import { testFailures } from "./team/failures.mjs";
import { testKeys } from "./team/keys.mjs";
import { testLists } from "./team/lists.mjs";
import { testModels } from "./team/models.mjs";
import { testRecords } from "./team/records.mjs";
import { testRoles } from "./team/roles.mjs";
import { testRules } from "./team/rules.mjs";
import { testTag } from "./team/tag.mjs";

describe("a shop's team", () => {
  const deployment = new Deployment();
  setUpSuite(
    () => deployment.start(),
    () => deployment.stop(),
  );

  describe("lists", () => testLists(deployment));
  describe("the script tag", () => testTag(deployment));
  describe("rules", () => testRules(deployment));
  describe("models and experiments", () => testModels(deployment));
  describe("customers and items", () => testRecords(deployment));
  describe("roles", () => testRoles(deployment));
  describe("keys and collections", () => testKeys(deployment));
  // These leave the cluster damaged.
  describe("moves and failures", () => testFailures(deployment));
});
