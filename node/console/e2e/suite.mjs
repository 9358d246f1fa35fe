// What the suites share: their start and end, and steps that build on each other.

import { after, before, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { TIMEOUT_MS } from "./console-page.mjs";

/** Playwright sets no limit on a script that it evaluates in a page, so a step has one of its own. */
const STEP_TIMEOUT_MS = 600_000;

/** Whether a step of the running suite has failed. Suites run one after the other. */
let hasFailed = false;

/** Declares how the enclosing suite starts and stops. `stop` also follows a start that fails halfway. */
export function setUpSuite(start, stop) {
  before(async () => {
    hasFailed = false;
    await start();
  });
  after(stop);
}

/** Returns a function that declares a step in the tab of `currentTab`. A step is skipped once another has failed. */
export function stepsIn(currentTab) {
  return (name, action) => {
    it(name, async (context) => {
      if (hasFailed) {
        context.skip("an earlier step failed");
        return;
      }
      try {
        await Promise.race([action(), failAfterTimeout()]);
      } catch (error) {
        hasFailed = true;
        console.log(await currentTab().describeState());
        throw error;
      }
      currentTab().assertNoProblems();
    });
  };
}

export async function failAfterTimeout() {
  await sleep(STEP_TIMEOUT_MS, undefined, { ref: false });
  throw new Error(`the step has not finished after ${STEP_TIMEOUT_MS / 1000} s`);
}

/** Repeats `attempt` until it no longer throws, and returns its result. */
export async function eventually(attempt) {
  const deadlineMs = Date.now() + TIMEOUT_MS;
  for (;;) {
    try {
      return await attempt();
    } catch (error) {
      if (Date.now() > deadlineMs) {
        throw error;
      }
      await sleep(250);
    }
  }
}
