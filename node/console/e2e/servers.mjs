// The servers that stand beside a cluster in the test: a reverse proxy and a host of item pictures.

import { once } from "node:events";
import { createServer } from "node:http";
import { request as requestOverTls } from "node:https";

const PICTURE = `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 8 8" width="80" height="80">
  <path fill="#3d55d6" d="M0 0h8v8H0z"/><circle cx="4" cy="4" r="2" fill="#f2a54a"/></svg>`;

/** Starts a server on loopback. Returns its origin. */
export async function listen(handler) {
  const server = createServer(handler).listen(0, "127.0.0.1");
  // The server must not keep the test's process alive.
  server.unref();
  await once(server, "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

/** Serves a secure cluster's nodes in turn under `prefix`, which begins and ends with a slash. Returns the full URL. */
export async function startProxy(cluster, prefix) {
  let requestCount = 0;
  const origin = await listen((request, response) => {
    if (!request.url.startsWith(prefix)) {
      response.writeHead(404).end();
      return;
    }
    const upstream = new URL(cluster.nodeUrls[requestCount % cluster.nodeUrls.length]);
    requestCount += 1;
    // Like nginx by default, this proxy replaces the host and passes the other headers on.
    const forwarded = requestOverTls({
      host: upstream.hostname,
      port: upstream.port,
      method: request.method,
      path: request.url.slice(prefix.length - 1),
      headers: { ...request.headers, host: upstream.host },
      ca: cluster.caCertificate,
      agent: false,
    });
    forwarded.on("response", (answer) => answer.pipe(response.writeHead(answer.statusCode, answer.headers)));
    forwarded.on("error", () => response.destroy());
    request.pipe(forwarded);
  });
  return origin + prefix;
}

/** Serves one picture at every path. Returns the origin. */
export function startPictureHost() {
  return listen((_, response) => response.writeHead(200, { "Content-Type": "image/svg+xml" }).end(PICTURE));
}
