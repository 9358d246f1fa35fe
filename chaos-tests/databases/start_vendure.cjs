// Serves Vendure with its sample catalog. Usage: node start_vendure.cjs PORT DATABASE_PORT READY_FILE, with Vendure's
// packages in NODE_PATH and the database's password in PGPASSWORD.
const { writeFileSync } = require("node:fs");
const { join } = require("node:path");
const { bootstrap, dummyPaymentHandler, JobQueueService } = require("@vendure/core");
const { populate } = require("@vendure/core/cli");

const [port, databasePort, readyFile] = process.argv.slice(2);
const assets = join(process.env.NODE_PATH, "@vendure/create/assets");

async function startServer() {
  const app = await bootstrap({
    apiOptions: { hostname: "127.0.0.1", port: Number(port) },
    authOptions: {
      tokenMethod: "bearer",
      superadminCredentials: { identifier: "admin", password: process.env.PGPASSWORD },
    },
    dbConnectionOptions: {
      type: "postgres",
      host: "127.0.0.1",
      port: Number(databasePort),
      username: "docent",
      password: process.env.PGPASSWORD,
      database: "postgres",
      synchronize: true,
    },
    paymentOptions: { paymentMethodHandlers: [dummyPaymentHandler] },
    // There are no pictures here, so Vendure reports them as missing and imports the products without them.
    importExportOptions: { importAssetsDir: process.cwd() },
  });
  // Jobs put the products into their collections.
  await app.get(JobQueueService).start();
  return app;
}

populate(startServer, join(assets, "initial-data.json"), join(assets, "products.csv")).then(() =>
  writeFileSync(readyFile, ""),
);
