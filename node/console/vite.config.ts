// Builds the console into `dist`, which the node embeds. `npm run dev` serves it against a running cluster.

import { defineConfig } from "vite";
import { firstLoadBudget } from "./build/firstLoadBudget.ts";
import { sourceDigests } from "./build/sourceDigests.ts";

const NODE_URL = process.env.DOCENT_URL ?? "http://127.0.0.1:7501";

export default defineConfig({
  // Relative URLs let the console work under any path prefix.
  base: "./",
  resolve: { tsconfigPaths: true },
  plugins: [sourceDigests(), firstLoadBudget()],
  build: {
    license: { fileName: "licenses.txt" },
    // The content security policy allows no `data:` URLs.
    assetsInlineLimit: 0,
    modulePreload: { polyfill: false },
    reportCompressedSize: false,
    rolldownOptions: {
      // Libraries mark their modules with "use client", which matters only for rendering on a server.
      checks: { moduleLevelDirective: false },
      // This call in hyparquet-compressors is unused, and loads WebAssembly, which the content security policy forbids.
      treeshake: { manualPureFunctions: ["snappyUncompressor"] },
      // Libraries change rarely. In files of their own, they stay in browsers' caches and out of most commits.
      output: {
        codeSplitting: {
          groups: [
            { name: "charts", test: /node_modules\/uplot\// },
            { name: "framework", test: /node_modules\/(react|react-dom|scheduler|@tanstack)\// },
          ],
        },
      },
    },
  },
  server: {
    // A node refuses requests that name another origin, so the proxy names the node's own.
    proxy: { "/v1": { target: NODE_URL, changeOrigin: true, headers: { origin: NODE_URL } } },
  },
});
