// The servers that stand beside a cluster in the test: a reverse proxy and a host of item pictures.

import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:http";
import { Agent, createServer as createTlsServer, request as requestOverTls } from "node:https";

const PICTURE = `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 8 8" width="80" height="80">
  <path fill="#3d55d6" d="M0 0h8v8H0z"/><circle cx="4" cy="4" r="2" fill="#f2a54a"/></svg>`;

/** Returns a new key and its self-signed certificate, in one text. */
function createCertificate() {
  const key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-keyout", "-"];
  return execFileSync("openssl", ["req", "-x509", ...key, "-subj", "/CN=localhost"], { stdio: "pipe" });
}

/** Starts a server on loopback. Returns its origin. */
export async function listen(handler, { hasTls = false } = {}) {
  const pem = hasTls ? createCertificate() : undefined;
  const server = hasTls ? createTlsServer({ key: pem, cert: pem }, handler) : createServer(handler);
  server.listen(0, "127.0.0.1");
  // The server must not keep the test's process alive.
  server.unref();
  await once(server, "listening");
  return `${hasTls ? "https" : "http"}://127.0.0.1:${server.address().port}`;
}

/**
 * Serves a secure cluster's nodes in turn under `prefix`, which begins and ends with a slash. Returns the full URL.
 * `policy` is a content security policy that applies beside the node's own.
 */
export async function startProxy(cluster, prefix, { hasTls = false, policy } = {}) {
  const agent = new Agent({ ca: cluster.caCertificate });
  let requestCount = 0;
  function forward(request, response) {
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
      agent,
    });
    forwarded.on("response", (answer) => {
      const policies = [answer.headers["content-security-policy"], policy].filter(Boolean);
      answer.pipe(response.writeHead(answer.statusCode, { ...answer.headers, "content-security-policy": policies }));
    });
    forwarded.on("error", () => response.destroy());
    request.pipe(forwarded);
  }
  return (await listen(forward, { hasTls })) + prefix;
}

/** Serves one picture at every path. Returns the origin. */
export function startPictureHost() {
  return listen((_, response) => response.writeHead(200, { "Content-Type": "image/svg+xml" }).end(PICTURE));
}
