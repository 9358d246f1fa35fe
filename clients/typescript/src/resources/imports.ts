// The calls that import files.

import type * as api from '../generated/openapi.js';
import { Resource } from '../routes.js';
import type { CallOptions } from '../transport.js';

/** Imports of files. */
export class ImportsResource extends Resource {
  /** Returns the recorded imports. */
  list(options?: CallOptions): Promise<api.ListImportsResponse> {
    return this.routes.json('get', '/v1/imports', {}, options);
  }
}
