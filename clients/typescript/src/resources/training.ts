// The calls that train models and choose the one that serves.

import type * as api from "../generated/openapi.js";
import { Resource, type QueryOf } from "../routes.js";
import type { CallOptions } from "../transport.js";

/** Training jobs. */
export class JobsResource extends Resource {
  /** Returns one page of jobs. */
  list(query: QueryOf<"get", "/v1/jobs"> = {}, options?: CallOptions): Promise<api.ListJobsResponse> {
    return this.routes.json("get", "/v1/jobs", { query }, options);
  }

  /** Returns a job with its progress. */
  get(job: number, options?: CallOptions): Promise<api.Job> {
    return this.routes.json("get", "/v1/jobs/{job}", { path: { job } }, options);
  }

  /** Queues a job and returns at once. Settings that are left out have their defaults. */
  start(settings: api.TrainSettings = {}, options?: CallOptions): Promise<api.Job> {
    return this.routes.json("post", "/v1/jobs", { body: settings }, options);
  }

  /** Cancels a job that is queued or running. */
  cancel(job: number, options?: CallOptions): Promise<api.Job> {
    return this.routes.json("post", "/v1/jobs/{job}:cancel", { path: { job } }, options);
  }
}

/** Model versions. */
export class ModelsResource extends Resource {
  /** Returns the model versions that the cluster keeps. */
  list(options?: CallOptions): Promise<api.ListModelsResponse> {
    return this.routes.json("get", "/v1/models", {}, options);
  }

  /** Makes a version the live one on every node. */
  activate(
    version: number,
    query: QueryOf<"post", "/v1/models/{version}:activate"> = {},
    options?: CallOptions,
  ): Promise<api.ActivateModelResponse> {
    return this.routes.json("post", "/v1/models/{version}:activate", { path: { version }, query }, options);
  }

  /** Makes the previous version the live one again. */
  rollBack(options?: CallOptions): Promise<api.ActivateModelResponse> {
    return this.routes.json("post", "/v1/models:rollback", {}, options);
  }
}

/** Schedules, which queue training jobs by themselves. */
export class SchedulesResource extends Resource {
  /** Returns all schedules. */
  list(options?: CallOptions): Promise<api.ListSchedulesResponse> {
    return this.routes.json("get", "/v1/schedules", {}, options);
  }

  /** Creates or replaces a schedule. */
  put(name: string, schedule: api.SetScheduleRequest, options?: CallOptions): Promise<api.Schedule> {
    return this.routes.json("put", "/v1/schedules/{name}", { path: { name }, body: schedule }, options);
  }

  /** Removes a schedule. */
  delete(name: string, options?: CallOptions): Promise<api.Empty> {
    return this.routes.json("delete", "/v1/schedules/{name}", { path: { name } }, options);
  }
}

/** Studies, which search for the best training settings. */
export class StudiesResource extends Resource {
  /** Returns all studies with their trials. */
  list(options?: CallOptions): Promise<api.ListStudiesResponse> {
    return this.routes.json("get", "/v1/studies", {}, options);
  }
}
