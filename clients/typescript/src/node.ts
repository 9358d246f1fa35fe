// The package's entry point in Node.js. It has the same interface as `index.ts`, whose client it replaces.

import { DocentClient as PortableClient, type ClientOptions } from "./client.js";
import { nodePlatform } from "./node/platform.js";

export * from "./index.js";

/**
 * A client for one Docent cluster. Options that are left out come from `DOCENT_NODES`, `DOCENT_KEY` and
 * `DOCENT_CA_FILE`. Create one for the whole process, and `close` it at the end.
 */
export class DocentClient extends PortableClient {
  /** Makes no request. Throws a `TypeError` or a `RangeError` for an invalid option. */
  constructor(options: ClientOptions = {}) {
    super(options, nodePlatform);
  }
}
