// Runs `docent up` in a temporary directory, for the generator of the types and for the tests of client and console.

import { spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { mkdtemp, readFile, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";

export const BINARY = process.env.DOCENT_BINARY ?? join(import.meta.dirname, "../../../target/debug/docent");

/** Another process may hold one of the ports that were drawn, so a start is tried with several sets of ports. */
const MAX_START_ATTEMPTS = 5;

/** A cluster of real processes on loopback. */
export class LocalCluster {
  #process;
  #exited;
  #directory;
  #members;
  #log = "";

  /** The URL of each node, in the order of their names `node-1`, `node-2` and so on. */
  nodeUrls;
  /** For a secure cluster, the admin's API key and the certificate of the CA in PEM format. */
  adminKey;
  caCertificate;

  /**
   * Starts a cluster and waits until it is ready. With `isSecure` it requires TLS and API keys. `environment` has
   * further variables, such as settings.
   */
  static async start({ nodeCount, coordinatorCount = 1, isSecure = false, environment = {} }) {
    for (let attempt = 1; ; attempt++) {
      const cluster = new LocalCluster();
      try {
        await cluster.#launch({ nodeCount, coordinatorCount, isSecure, environment });
        return cluster;
      } catch (error) {
        await cluster.stop();
        if (attempt === MAX_START_ATTEMPTS || !error.message.includes("Address already in use")) {
          throw error;
        }
      }
    }
  }

  /** The URL of the first node. */
  get url() {
    return this.nodeUrls[0];
  }

  /** Kills a member, such as `node-3` or `coordinator-1`, with SIGKILL. */
  kill(name) {
    this.#signal(name, "SIGKILL");
  }

  /** Runs `action` while some members hang: they accept connections, and answer nothing. */
  async whilePaused(names, action) {
    for (const name of names) {
      this.#signal(name, "SIGSTOP");
    }
    try {
      return await action();
    } finally {
      for (const name of names) {
        this.#signal(name, "SIGCONT");
      }
    }
  }

  #signal(name, signal) {
    process.kill(this.#members.find((member) => member.name === name).pid, signal);
  }

  /** Returns all nodes' records from one file of the audit log, such as `refusals`. */
  async readAuditLog(category) {
    const lines = [];
    for (const { name } of this.#members.filter((member) => member.query)) {
      const path = join(this.#directory, "data", name, "data", "audit", `${category}.jsonl`);
      // A node creates the file with its first record.
      const text = existsSync(path) ? await readFile(path, "utf8") : "";
      lines.push(...text.split("\n").filter(Boolean));
    }
    return lines.map((line) => JSON.parse(line));
  }

  /** Stops all members and deletes their data. */
  async stop() {
    this.#process?.kill("SIGTERM");
    // The promise is rejected if the binary could not be started, which `start` reports.
    await this.#exited?.catch(() => {});
    await rm(this.#directory, { recursive: true, force: true });
  }

  async #launch({ nodeCount, coordinatorCount, isSecure, environment }) {
    this.#directory = await mkdtemp(join(tmpdir(), "docent-"));
    // Linux gives outgoing connections ports from 32768 upwards.
    const basePort = randomInt(10_000, 32_000);
    const flags = [
      `--nodes=${nodeCount}`,
      `--coordinators=${coordinatorCount}`,
      `--base-port=${basePort}`,
      `--data-dir=${join(this.#directory, "data")}`,
      "--wait-timeout=300",
      "--output=json",
      ...(isSecure ? ["--secure"] : []),
    ];
    const env = { ...process.env, ...environment };
    this.#process = spawn(BINARY, ["up", ...flags], { env, stdio: ["ignore", "pipe", "pipe"] });
    this.#exited = once(this.#process, "close");
    this.#process.stderr.on("data", (chunk) => (this.#log += chunk));
    process.once("exit", () => this.#process.kill("SIGTERM"));

    const description = await this.#readDescription();
    this.#members = description.members;
    const nodes = this.#members.filter((member) => member.query);
    this.nodeUrls = nodes.map((node) => `${isSecure ? "https" : "http"}://${node.query}`);
    if (isSecure) {
      this.adminKey = (await readFile(description.key_file, "utf8")).trim();
      this.caCertificate = await readFile(description.ca_file, "utf8");
    }
  }

  /** Waits for the JSON document that `docent up` prints when the cluster is ready. */
  #readDescription() {
    return new Promise((resolve, reject) => {
      let output = "";
      this.#process.stdout.on("data", (chunk) => {
        output += chunk;
        try {
          const description = JSON.parse(output);
          // A start that fails prints its error as JSON too.
          if (description.members) {
            resolve(description);
          }
        } catch {
          // The document is not complete yet.
        }
      });
      this.#exited.then(() => reject(new Error(`docent up exited:\n${output}${this.#log}`)), reject);
    });
  }
}
