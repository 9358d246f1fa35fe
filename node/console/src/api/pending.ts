// TEMPORARY: types and calls that the client gains when its types are next generated.

import type * as api from "@docent/client";
import type { DocentClient } from "@docent/client";

export type HealthProblem = Omit<api.HealthProblem, "kind"> & {
  kind: api.HealthProblem["kind"] | "coordinators_unreachable";
  fix: string;
};
export type Cluster = Omit<api.Cluster, "problems"> & { problems: HealthProblem[] };
export interface ModelQuality {
  metric: string;
  value: number;
  users?: number | null;
  baselines: { metric: string; description: string; value: number }[];
}
export type Model = api.Model & { quality?: ModelQuality | null };

export interface Caller {
  are_keys_required: boolean;
  key?: { id: string; name: string };
  roles: string[];
  operations: string[];
  image_origins: string[];
}
export interface Quantiles {
  p50_ms: number;
  p95_ms: number;
  p99_ms: number;
}
export interface TrafficFigures {
  start_ms: number;
  duration_ms: number;
  queries: number;
  writes: number;
  events: number;
  errors: number;
  rejected: number;
  latency?: Quantiles | null;
  freshness?: Quantiles | null;
}
export interface Overview {
  measured_at_ms: number;
  metadata_age_ms?: number | null;
  cluster: Cluster;
  unreachable_nodes: number[];
  live_model?: Model | null;
  counts: { users: number; items: number; events: number; counted_at_ms?: number | null; missing_shards: string[] };
  traffic: { interval_ms: number; intervals: TrafficFigures[]; total: TrafficFigures };
}

export function pendingGet<T>(client: DocentClient, path: string, signal?: AbortSignal): Promise<T> {
  return client.request("get", path as "/v1/cluster", {}, { signal }) as Promise<T>;
}
