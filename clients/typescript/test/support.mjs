// What the tests share: servers that follow a script, and programs that use the installed package.

import { execFile } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:http";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

/** The application into which `npm run install-examples` has installed the packed client. */
export const EXAMPLES_DIR = join(import.meta.dirname, "../examples");

/** The limit for any one wait. It is generous because the machine may be slow and busy. */
export const TIMEOUT_MS = 120_000;

/** An address at which connections are refused. Browsers do not even try some other low ports. */
export const DEAD_NODE = "http://127.0.0.1:2";

/**
 * Starts a server that lasts until the test `context` ends. `script` gets each request with its parsed `body`, and the
 * response. What it returns, unless that is undefined, is sent as JSON. `requests` lists all but the health checks.
 */
export async function startServer(context, script) {
  const requests = [];
  const server = createServer(async (request, response) => {
    const body = await text(request).catch(() => "");
    request.body = body ? JSON.parse(body) : undefined;
    request.isProbe = ["/healthz", "/readyz"].includes(request.url);
    if (!request.isProbe) {
      requests.push(request);
    }
    const answer = await script(request, response);
    if (answer !== undefined) {
      response.end(JSON.stringify(answer));
    }
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  context.after(() => {
    server.closeAllConnections();
    server.close();
  });
  return { url: `http://127.0.0.1:${server.address().port}`, requests };
}

/** Sets a response's status, and returns the body of a node's error. */
export function failWith(response, status, kind, details = {}) {
  response.statusCode = status;
  return { error: { kind, message: `scripted ${kind}`, ...details } };
}

/** Returns a node's response to a request all of whose events it has stored. */
export function acceptAll(request) {
  const { events, impressions = [] } = request.body;
  return { results: [...events, ...impressions].map(() => ({ outcome: "accepted" })), warnings: [] };
}

/** Runs Node.js in the application, and returns its exit code and its output. */
export function runNode(args, environment = {}) {
  const options = { cwd: EXAMPLES_DIR, env: { ...process.env, ...environment }, timeout: TIMEOUT_MS };
  return new Promise((resolve) => {
    execFile(process.execPath, args, options, (error, stdout, stderr) => {
      resolve({ code: error ? error.code : 0, stdout, stderr });
    });
  });
}

/** Repeats `check` until it does not throw. */
export async function eventually(check) {
  const deadlineMs = Date.now() + TIMEOUT_MS;
  for (;;) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadlineMs) {
        throw error;
      }
      await sleep(50);
    }
  }
}
