// The calls that run experiments and read their results.

import type * as api from "../generated/openapi.js";
import { awaitDeletion, type QueryOf, Resource } from "../routes.js";
import type { CallOptions } from "../transport/budget.js";

/** Experiments, which split users between scenarios or model versions. */
export class ExperimentsResource extends Resource {
  /** Returns all experiments with their current results but without their history, newest first. */
  list(options?: CallOptions): Promise<api.ListExperimentsResponse> {
    return this.routes.json("get", "/v1/experiments", {}, options);
  }

  /** Returns an experiment with its verdict and the history of its intervals. */
  get(name: string, options?: CallOptions): Promise<api.Experiment> {
    return this.routes.json("get", "/v1/experiments/{name}", { path: { name } }, options);
  }

  /** Estimates from recent traffic how long an experiment would need, and suggests what it should count. */
  plan(request: api.StartExperimentRequest, options?: CallOptions): Promise<api.ExperimentPlan> {
    return this.routes.json("post", "/v1/experiments:plan", { body: request }, options);
  }

  /** Starts an experiment. Its first arm is the control. Throws `conflict` if it overlaps with a running one. */
  start(request: api.StartExperimentRequest, options?: CallOptions): Promise<api.Experiment> {
    return this.routes.json("post", "/v1/experiments", { body: request }, options);
  }

  /** Ends an experiment, and keeps its results. */
  end(name: string, options?: CallOptions): Promise<api.Experiment> {
    return this.routes.json("post", "/v1/experiments/{name}/end", { path: { name } }, options);
  }

  /**
   * Gives all users the scenario and the version of `arm`, by default the winner, and ends the experiment. Throws
   * `conflict` if the arm no longer has `if_fingerprint` or, without `force`, if it has `untested_scenarios`.
   */
  rollOut(
    name: string,
    query: QueryOf<"post", "/v1/experiments/{name}/roll-out"> = {},
    options?: CallOptions,
  ): Promise<api.Experiment> {
    return this.routes.json("post", "/v1/experiments/{name}/roll-out", { path: { name }, query }, options);
  }

  /** Removes an experiment that has ended, with its results. */
  delete(name: string, options?: CallOptions): Promise<api.Empty> {
    return awaitDeletion(this.routes.json("delete", "/v1/experiments/{name}", { path: { name } }, options), {});
  }
}
