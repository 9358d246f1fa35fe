// Tests the documentation site in target/site, from a folder of a web server and from the disk.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readdir, readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { extname } from "node:path";
import { after, before, describe, it } from "node:test";
import { launchChromium, TIMEOUT_MS } from "./console-page.mjs";

const SITE_DIR = new URL("../../../target/site/", import.meta.url);
const CONTENT_TYPES = { ".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml" };
/** Queries, and the page that must be among the first three results of each. */
const EXPECTED_PAGES = {
  PostgreSQL: "recipes/database.html",
  MySQL: "databases.html",
  Java: "clients.html",
  macOS: "index.html",
  "you may also like": "recipes/product-page.html",
  "frequently bought together": "recipes/cart.html",
  backup: "backups.html",
};

const readSiteFile = (path) => readFile(new URL(path, SITE_DIR), "utf8");

async function serveFile(request, response) {
  const path = new URL(request.url, "http://localhost").pathname;
  const content = await readFile(new URL(`..${path}`, SITE_DIR)).catch(() => undefined);
  response.writeHead(content ? 200 : 404, { "Content-Type": CONTENT_TYPES[extname(path)] ?? "text/plain" });
  response.end(content);
}

describe("the site", () => {
  const problems = [];
  let siteUrl;
  let browser;
  let page;

  before(async () => {
    const server = createServer(serveFile).listen(0, "127.0.0.1").unref();
    await once(server, "listening");
    siteUrl = `http://127.0.0.1:${server.address().port}/site/`;
    browser = await launchChromium();
    page = await browser.newPage();
    page.setDefaultTimeout(TIMEOUT_MS);
    page.on("pageerror", (error) => problems.push(`${page.url()}: ${error.message}`));
    page.on("response", (response) => {
      if (response.status() >= 400) {
        problems.push(`${response.url()} is missing`);
      }
    });
    const isOutside = (url) => url.protocol !== "file:" && !url.href.startsWith(siteUrl);
    await page.route(isOutside, (route) => {
      problems.push(`${route.request().url()} is outside the site`);
      return route.abort();
    });
    // The theme draws diagrams in closed shadow roots, into which a test could not look.
    await page.addInitScript(() => {
      const { attachShadow } = Element.prototype;
      Element.prototype.attachShadow = function () {
        return attachShadow.call(this, { mode: "open" });
      };
    });
  });

  after(() => browser?.close());

  /** Returns the paths of the first pages that the search shows. */
  async function search(baseUrl, query) {
    await page.goto(`${baseUrl}index.html?q=${encodeURIComponent(query)}`);
    const results = page.locator(".md-search-result__item > a:first-child");
    await results.first().waitFor();
    const urls = await results.evaluateAll((links) => links.map((link) => link.href));
    return urls.map((url) => url.slice(baseUrl.length).split("#")[0]);
  }

  for (const [query, expected] of Object.entries(EXPECTED_PAGES)) {
    it(`finds ${query}`, async () => {
      const paths = await search(siteUrl, query);
      assert.ok(paths.slice(0, 3).includes(expected), paths.join(" "));
    });
  }

  it("searches without a web server", async () => {
    assert.ok((await search(SITE_DIR.href, "Kafka")).includes("kafka.html"));
  });

  it("draws every diagram", async () => {
    const paths = await readdir(SITE_DIR, { recursive: true });
    let total = 0;
    for (const path of paths.filter((path) => path.endsWith(".html"))) {
      const count = (await readSiteFile(path)).split('<pre class="mermaid">').length - 1;
      if (count > 0) {
        await page.goto(siteUrl + path);
        const drawings = page.locator('.mermaid svg[aria-roledescription]:not([aria-roledescription="error"])');
        await assert.doesNotReject(drawings.nth(count - 1).waitFor(), `a diagram of ${path} was not drawn`);
        total += count;
      }
    }
    assert.ok(total > 0, "the site has no diagrams");
  });

  it("shows the operations of the API with their fields", async () => {
    for (const baseUrl of [siteUrl, SITE_DIR.href]) {
      await page.goto(`${baseUrl}index.html`);
      await page.getByLabel("Tabs").getByRole("link", { name: "HTTP API" }).click();
      await page.locator('.opblock-post [data-path="/v1/events"]').click();
      await page.locator(".opblock-body").getByText("event_id").first().waitFor();
      assert.deepEqual(await page.locator(".errors-wrapper").allInnerTexts(), []);
    }
  });

  it("had no error, and requested nothing from elsewhere", () => {
    assert.deepEqual(problems, []);
  });
});
