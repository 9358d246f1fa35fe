// Describes where a model comes from: its algorithm, and the vectors or the ranker that were trained elsewhere.

import type { Job, Model, ModelImport } from "@docent/client";
import { formatCount } from "@/lib/format";
import type { Fact } from "@/ui/Facts";

/** The algorithm that serves uploaded vectors. It cannot be trained without an upload. */
export const IMPORTED_ALGORITHM = "imported";

/** Returns a short name, such as "hybrid + imported ranker". */
export function describeAlgorithm({ settings, imported_vectors, imported_ranker }: Job | Model): string {
  const parts = [
    settings.algorithm !== IMPORTED_ALGORITHM && settings.algorithm,
    imported_vectors && "imported vectors",
    imported_ranker && "imported ranker",
  ];
  return parts.filter(Boolean).join(" + ");
}

export function mayHaveSeenHoldout(model: Model): boolean {
  return "import.may_have_seen_holdout" in model.metrics;
}

export function importFacts(record: Job | Model | undefined): Fact[] {
  const vectors = record?.imported_vectors;
  const ranker = record?.imported_ranker;
  return [
    { label: "Vectors from", value: vectors && describeSource(vectors) },
    { label: "Vectors", value: vectors && `${formatCount(vectors.rows)} × ${vectors.dim}` },
    { label: "Ranker from", value: ranker && describeSource(ranker) },
  ];
}

function describeSource({ source, id }: ModelImport): string {
  return source || `Upload ${id}`;
}
