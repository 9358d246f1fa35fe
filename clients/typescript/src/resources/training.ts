// The calls that train models and choose the one that serves.

import { ApiError, DocentError, TimeoutError } from "../errors.js";
import type * as api from "../generated/openapi.js";
import { awaitDeletion, Resource, type QueryOf } from "../routes.js";
import { sleep, type CallOptions } from "../transport/budget.js";
import { UPLOAD_POLICY, withUploadTimeout } from "./imports.js";

const POLL_INTERVAL_MS = 250;
/** The options of a rollback. If one of these versions differs, the call throws `conflict`. */
export interface RollbackOptions extends CallOptions {
  /** The version that must be live. */
  ifLive?: number;
  /** The version that must have been live before. */
  to?: number;
}

/** For this long, a node may not know a job that another node has just queued. */
const MAX_METADATA_LAG_MS = 10_000;

/** The options of a call that waits for a training job. */
export interface WaitOptions {
  /** Ends the wait, but not the job. */
  signal?: AbortSignal | undefined;
  /** The limit for the whole wait, in milliseconds. By default there is none. */
  timeoutMs?: number | undefined;
  /** Receives the job after each poll. */
  onProgress?: ((job: api.Job) => void) | undefined;
}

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

  /**
   * Waits until a job's model is live, and returns the model. It is `staged` instead if the settings have
   * `activate: false`, or if it is worse than the live one, as `held_back` then explains.
   *
   * Throws a `DocentError` if the job fails or is cancelled, and a `TimeoutError` if the time is up first.
   */
  async wait(jobId: number, { signal, timeoutMs = Infinity, onProgress }: WaitOptions = {}): Promise<api.Model> {
    const budget = this.routes.startCall({ timeoutMs });
    const startedMs = performance.now();
    while (budget.remainingMs > 0) {
      const mayBeUnknown = performance.now() - startedMs < MAX_METADATA_LAG_MS;
      const job = await this.#find(jobId, mayBeUnknown, signal);
      if (job) {
        onProgress?.(job);
        const model = await this.#finishedModel(job, signal);
        if (model) {
          return model;
        }
      }
      await sleep(Math.min(POLL_INTERVAL_MS, budget.remainingMs), signal);
    }
    throw new TimeoutError(`job ${jobId} has not finished within ${timeoutMs} ms; it goes on unless you cancel it`);
  }

  async #find(jobId: number, mayBeUnknown: boolean, signal: AbortSignal | undefined): Promise<api.Job | undefined> {
    try {
      return await this.get(jobId, { signal });
    } catch (error) {
      if (mayBeUnknown && error instanceof ApiError && error.kind === "not_found") {
        return undefined;
      }
      throw error;
    }
  }

  /** Returns the job's model if its state will not change by itself any more. */
  async #finishedModel(job: api.Job, signal: AbortSignal | undefined): Promise<api.Model | undefined> {
    if (job.state === "failed" || job.state === "cancelled") {
      throw new DocentError(`job ${job.id} ${job.state === "failed" ? `failed: ${job.error}` : "was cancelled"}`);
    }
    if (job.state !== "succeeded") {
      return undefined;
    }
    const { models } = await this.routes.json("get", "/v1/models", {}, { signal });
    const model = models.find(({ version }) => version === job.version);
    if (!model) {
      // Either this node has not heard of the version yet, or newer ones have replaced it.
      if (models.some(({ version }) => version > (job.version ?? 0))) {
        throw new DocentError(`version ${job.version} of job ${job.id} is no longer kept`);
      }
      return undefined;
    }
    if (model.state === "failed") {
      throw new DocentError(`version ${model.version} of job ${job.id} failed: ${model.error}`);
    }
    const staysStaged = job.settings.activate === false || Boolean(model.held_back);
    const isPending = model.state === "validated" || (model.state === "staged" && !staysStaged);
    return isPending ? undefined : model;
  }

  /** Returns one page of the ranker's examples, from a job that has set `keep_examples`. */
  examples(
    job: number,
    query: QueryOf<"get", "/v1/jobs/{job}/examples"> = {},
    options?: CallOptions,
  ): Promise<api.ExamplePage> {
    return this.routes.json("get", "/v1/jobs/{job}/examples", { path: { job }, query }, options);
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

  /** Makes the previous version the live one again. Automatic updates pause until you make a newer one live. */
  rollBack(options?: RollbackOptions): Promise<api.ActivateModelResponse> {
    const query = { if_live: options?.ifLive, to: options?.to };
    return this.routes.json("post", "/v1/models:rollback", { query }, options);
  }

  /** Opens an upload. Send it with `putChunk`, and then call `importUpload`, or `setEncoder` for a text encoder. */
  startUpload(body: api.StartModelUploadRequest, options?: CallOptions): Promise<api.ModelUpload> {
    return this.routes.json("post", "/v1/model-uploads", { body }, options);
  }

  /** Stores one chunk of an upload. */
  putChunk(upload: number, chunk: api.ModelChunk, options?: CallOptions): Promise<api.Empty> {
    const parts = { path: { upload }, body: chunk };
    const callOptions = withUploadTimeout(options);
    return this.routes.json("post", "/v1/model-uploads/{upload}/chunks", parts, callOptions, UPLOAD_POLICY);
  }

  /** Stores users' vectors for the item vectors of an upload. The response lists the users that were skipped. */
  putUserVectors(body: api.PutUserVectorsRequest, options?: CallOptions): Promise<api.PutUserVectorsResponse> {
    return this.routes.json("post", "/v1/user-vectors", { body }, withUploadTimeout(options), UPLOAD_POLICY);
  }

  /** Queues the job that makes a version of an upload. `jobs.wait` returns that version. */
  importUpload(upload: number, body: api.ImportModelRequest, options?: CallOptions): Promise<api.Job> {
    const parts = { path: { upload }, body };
    const callOptions = withUploadTimeout(options);
    return this.routes.json("post", "/v1/model-uploads/{upload}:import", parts, callOptions, UPLOAD_POLICY);
  }

  /** Returns the text encoder, and how far it has got. */
  encoder(options?: CallOptions): Promise<api.EncoderStatus> {
    return this.routes.json("get", "/v1/encoder", {}, options);
  }

  /** Makes an upload the text encoder. `docent encoder set` also fetches and uploads the model. */
  setEncoder(body: api.SetEncoderRequest, options?: CallOptions): Promise<api.EncoderStatus> {
    return this.routes.json("put", "/v1/encoder", { body }, withUploadTimeout(options), UPLOAD_POLICY);
  }

  /** Makes later jobs train without a text encoder. */
  removeEncoder(options?: CallOptions): Promise<api.EncoderStatus> {
    return this.routes.json("delete", "/v1/encoder", {}, options);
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
    return awaitDeletion(this.routes.json("delete", "/v1/schedules/{name}", { path: { name } }, options), {});
  }
}

/** Studies, which search for the best training settings. */
export class StudiesResource extends Resource {
  /** Returns all studies with their trials. */
  list(options?: CallOptions): Promise<api.ListStudiesResponse> {
    return this.routes.json("get", "/v1/studies", {}, options);
  }
}
