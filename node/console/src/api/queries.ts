// The reads that several views share.

import type { Caller, Collection, Job, Model, Overview } from "@docent/client";
import { createStore, useStore } from "@/lib/store";
import { client } from "./client";
import { errorStatus, isPassing } from "./errors";
import { type Polled, usePolled } from "./usePolled";

const LIVE_INTERVAL_MS = 2000;

/** A node describes its caller without asking another member, so one that takes this long probably hangs. */
const OVERDUE_AFTER_MS = 3000;

const isCallerOverdue = createStore(false);

/** Reads who the viewer is and what they may do. */
export function useCaller(): Polled<Caller> {
  return usePolled(["caller"], fetchCaller);
}

async function fetchCaller(signal: AbortSignal): Promise<Caller> {
  const timer = setTimeout(() => isCallerOverdue.set(true), OVERDUE_AFTER_MS);
  try {
    const caller = await client.caller({ signal });
    isCallerOverdue.set(false);
    return caller;
  } catch (error) {
    if (errorStatus(error as Error) !== undefined) {
      isCallerOverdue.set(false);
    }
    throw error;
  } finally {
    clearTimeout(timer);
  }
}

/** `refusing`: the node answers, but with an error, as when a rate limit is reached. */
export type Connection = "up" | "refusing" | "down";

/** Returns how the node that serves this page responds. */
export function useConnection(): Connection {
  const { error } = useCaller();
  const isOverdue = useStore(isCallerOverdue);
  // A proxy answers with a status from 500 for a node that it cannot reach.
  if (isOverdue || (isPassing(error) && errorStatus(error) !== 429)) {
    return "down";
  }
  return error === undefined ? "up" : "refusing";
}

/** Returns true if the viewer may use an operation of `docs/reference/api.md`, such as `start_training`. */
export function useIsAllowed(operation: string): boolean {
  return useCaller().data?.operations.includes(operation) ?? false;
}

/**
 * Reads the state of the cluster and its recent traffic. It calls nothing if the viewer is not allowed to. A node cannot
 * report its own failure, so this adds it to the node's last report.
 */
export function useOverview(intervalMs = LIVE_INTERVAL_MS): Polled<Overview> {
  const isEnabled = useIsAllowed("get_overview");
  const isDown = useConnection() === "down";
  const overview = usePolled(["overview"], (signal) => client.overview({ signal }), { intervalMs, isEnabled });
  const { data, error } = overview;
  if (!isDown || data === undefined) {
    return overview;
  }
  return {
    ...overview,
    data: { ...data, unreachable_nodes: [...data.unreachable_nodes, data.cluster.node] },
    error: error ?? new Error("the node does not answer"),
  };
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
