// Builds `dist/row.js`, after the console. It is one classic script that shares no file with the console.

import { defineConfig } from "vite";

export default defineConfig({
  resolve: { tsconfigPaths: true },
  publicDir: false,
  build: {
    emptyOutDir: false,
    target: "es2022",
    lib: { entry: "src/row/main.ts", formats: ["iife"], name: "DocentRow", fileName: () => "row.js" },
  },
});
