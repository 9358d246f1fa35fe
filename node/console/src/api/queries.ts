// The reads that several views share.

import type { Caller, Collection, Job, Model, Overview } from "@docent/client";
import { client } from "./client";
import { type Polled, usePolled } from "./usePolled";

const LIVE_INTERVAL_MS = 2000;

/** Reads who the viewer is and what they may do. */
export function useCaller(): Polled<Caller> {
  return usePolled(["caller"], (signal) => client.caller({ signal }));
}

/** Returns true if the viewer may use an operation of `docs/reference/api.md`, such as `start_training`. */
export function useIsAllowed(operation: string): boolean {
  return useCaller().data?.operations.includes(operation) ?? false;
}

/** Reads the state of the cluster and its recent traffic. It calls nothing if the viewer is not allowed to. */
export function useOverview(intervalMs = LIVE_INTERVAL_MS): Polled<Overview> {
  const isEnabled = useIsAllowed("get_overview");
  return usePolled(["overview"], (signal) => client.overview({ signal }), {
    intervalMs,
    isEnabled,
  });
}

/** Reads all collections, including dropped ones. It calls nothing with the key of a collection. */
export function useCollections(): Polled<Collection[]> {
  const isEnabled = useIsAllowed("list_collections");
  return usePolled(["collections"], async (signal) => (await client.collections.list({ signal })).collections, {
    isEnabled,
  });
}

/** Returns true if the viewer can see more than the default collection. */
export function useHasCollections(): boolean {
  return (useCollections().data?.length ?? 0) > 1;
}

/** Reads the model versions, newest first. */
export function useModels(): Polled<Model[]> {
  return usePolled(["models"], fetchModels, { intervalMs: LIVE_INTERVAL_MS });
}

/** Reads the training jobs, newest first. */
export function useJobs(): Polled<Job[]> {
  return usePolled(["jobs"], fetchJobs, { intervalMs: LIVE_INTERVAL_MS });
}

async function fetchModels(signal: AbortSignal): Promise<Model[]> {
  const { models } = await client.models.list({ signal });
  return models.toReversed();
}

/** Reads every page. The cluster keeps a bounded number of jobs, and lists the newest last. */
async function fetchJobs(signal: AbortSignal): Promise<Job[]> {
  const jobs: Job[] = [];
  let cursor: string | undefined;
  do {
    const page = await client.jobs.list(cursor === undefined ? {} : { cursor }, { signal });
    jobs.push(...page.jobs);
    cursor = page.next_cursor ?? undefined;
  } while (cursor !== undefined);
  return jobs.reverse();
}
