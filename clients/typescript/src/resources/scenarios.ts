// The calls that manage scenarios.

import type * as api from "../generated/openapi.js";
import { awaitDeletion, Resource } from "../routes.js";
import type { CallOptions } from "../transport/budget.js";

/** The options of a call that changes a scenario. */
export interface ScenarioEditOptions extends CallOptions {
  /** The revision that the scenario must have, or 0 if it must not exist. Otherwise the call throws `conflict`. */
  ifRevision?: number;
}

function revisionQuery(options: ScenarioEditOptions | undefined): { if_revision?: number } {
  return options?.ifRevision === undefined ? {} : { if_revision: options.ifRevision };
}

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
  put(name: string, scenario: api.Scenario, options?: ScenarioEditOptions): Promise<api.Scenario> {
    const query = revisionQuery(options);
    return this.routes.json("put", "/v1/scenarios/{name}", { path: { name }, query, body: scenario }, options);
  }

  /** Removes a scenario. */
  delete(name: string, options?: ScenarioEditOptions): Promise<api.Empty> {
    const query = revisionQuery(options);
    return awaitDeletion(this.routes.json("delete", "/v1/scenarios/{name}", { path: { name }, query }, options), {});
  }
}
