// The calls that manage scenarios.

import type * as api from "../generated/openapi.js";
import { awaitDeletion, Resource } from "../routes.js";
import type { CallOptions } from "../transport/budget.js";

/** Business rules and re-ranking options that are stored under a name. */
export class ScenariosResource extends Resource {
  /** Returns all scenarios. */
  list(options?: CallOptions): Promise<api.ListScenariosResponse> {
    return this.routes.json("get", "/v1/scenarios", {}, options);
  }

  /** Returns one scenario. Throws `not_found` for an unknown name. */
  get(name: string, options?: CallOptions): Promise<api.Scenario> {
    return this.routes.json("get", "/v1/scenarios/{name}", { path: { name } }, options);
  }

  /** Returns the earlier revisions of a scenario, newest first. */
  history(name: string, options?: CallOptions): Promise<api.ScenarioHistory> {
    return this.routes.json("get", "/v1/scenarios/{name}/history", { path: { name } }, options);
  }

  /** Creates or replaces a scenario, and returns it as it is stored. */
  put(name: string, scenario: api.Scenario, options?: CallOptions): Promise<api.Scenario> {
    return this.routes.json("put", "/v1/scenarios/{name}", { path: { name }, body: scenario }, options);
  }

  /** Removes a scenario. */
  delete(name: string, options?: CallOptions): Promise<api.Empty> {
    return awaitDeletion(this.routes.json("delete", "/v1/scenarios/{name}", { path: { name } }, options), {});
  }
}
