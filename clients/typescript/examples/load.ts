// Sends events and queries at steady rates until its input ends: `node load.js EVENTS_PER_S QUERIES_PER_S`.
// `chaos-tests/tests/it/client_faults.rs` runs it while nodes fail, and describes its events and its reports.

import { DocentClient } from "@docent/client";
import { once } from "node:events";
import { createInterface } from "node:readline";

const TICK_MS = 10;
const USER_COUNT = 100;
const ITEM_COUNT = 400;

const eventsPerSecond = Number(process.argv[2]);
const queriesPerSecond = Number(process.argv[3]);
const report = { events: 0, queries: 0, errors: [] as string[] };
const client = new DocentClient({ onError: (error) => report.errors.push(String(error)) });
const queries: Promise<void>[] = [];
const startedMs = performance.now();

async function query(number: number): Promise<void> {
  try {
    await client.recommend({ user_id: `u${number % USER_COUNT}`, n: 10 });
    report.queries++;
  } catch (error) {
    report.errors.push(String(error));
  }
}

function sendWhatIsDue(): void {
  const seconds = (performance.now() - startedMs) / 1000;
  while (report.events < seconds * eventsPerSecond) {
    const value = report.events++;
    client.events.track({ user_id: `u${value % USER_COUNT}`, item_id: `i${value % ITEM_COUNT}`, type: "click", value });
  }
  while (queries.length < seconds * queriesPerSecond) {
    queries.push(query(queries.length));
  }
}

function printReport(): void {
  console.log(JSON.stringify(report));
}

const timer = setInterval(sendWhatIsDue, TICK_MS);
await once(createInterface(process.stdin).on("line", printReport), "close");
clearInterval(timer);
await Promise.all(queries);
await client.close();
printReport();
