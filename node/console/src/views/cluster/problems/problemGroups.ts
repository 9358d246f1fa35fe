// Groups the cluster's problems by kind, and says where in the console each is fixed.

import type { HealthProblem } from "@docent/client";
import { DEFAULT_COLLECTION, hrefToCollection, NAMED_COLLECTION } from "@/api/collection";
import { hrefTo } from "@/lib/route";

type ProblemKind = HealthProblem["kind"];

export type Severity = "danger" | "warning" | "accent";

export interface FixLink {
  label: string;
  href: string;
}

export interface ProblemGroup {
  kind: ProblemKind;
  title: string;
  severity: Severity;
  link: FixLink;
  problems: HealthProblem[];
}

const MODELS_LINK = { label: "Review models", href: hrefTo(["models"]) };
const DATA_LINK = { label: "Review the data", href: hrefTo(["data"]) };
const SCHEMA_LINK = { label: "Edit the schema", href: hrefTo(["data", "schema"]) };
const CLUSTER_LINK = { label: "Show on the map", href: hrefTo(["cluster"]) };

/** The link of any other kind leads to the affected node or shard. */
const LINKS: Partial<Record<ProblemKind, FixLink>> = {
  restore_unfinished: DATA_LINK,
  empty_catalog: DATA_LINK,
  model_load_failed: MODELS_LINK,
  first_place_taken: DATA_LINK,
  goal_declined: MODELS_LINK,
  held_back: MODELS_LINK,
  undeclared_types: SCHEMA_LINK,
  model_outdated: MODELS_LINK,
  events_stopped: DATA_LINK,
  connector_failing: DATA_LINK,
};

const SEVERITIES = { error: "danger", warning: "warning", info: "accent" } as const;

const SEVERITY_ORDER: Severity[] = ["danger", "warning", "accent"];

/**
 * Returns one group for each kind and title, most severe first. One dead node can cause a problem for each of its
 * shards. A kind that is fixed inside a collection gets a group for each collection.
 */
export function groupProblems(problems: HealthProblem[]): ProblemGroup[] {
  const groups: ProblemGroup[] = [];
  for (const problemsOfKind of Map.groupBy(problems, ({ kind, title }) => `${kind} ${title}`).values()) {
    const { kind } = problemsOfKind[0]!;
    // During an upgrade, an older node may respond without a title and a severity.
    const title = problemsOfKind[0]?.title ?? "Something needs attention";
    const severity = SEVERITIES[problemsOfKind[0]?.severity ?? "warning"];
    const link = LINKS[kind];
    if (link === undefined) {
      groups.push({ kind, title, severity, link: linkToSubject(problemsOfKind), problems: problemsOfKind });
      continue;
    }
    for (const collection of new Set(problemsOfKind.map((problem) => problem.collection))) {
      const ofCollection = problemsOfKind.filter((problem) => problem.collection === collection);
      groups.push({ kind, title, severity, link: linkIntoCollection(link, collection), problems: ofCollection });
    }
  }
  return groups.sort((a, b) => SEVERITY_ORDER.indexOf(a.severity) - SEVERITY_ORDER.indexOf(b.severity));
}

function linkIntoCollection(link: FixLink, collection: HealthProblem["collection"]): FixLink {
  if (collection == null || collection === (NAMED_COLLECTION ?? DEFAULT_COLLECTION)) {
    return link;
  }
  return { label: link.label, href: hrefToCollection(collection, link.href) };
}

function linkToSubject([problem, ...others]: HealthProblem[]): FixLink {
  if (problem === undefined || others.length > 0) {
    return CLUSTER_LINK;
  }
  if (problem.shard != null) {
    return { label: "Show on the map", href: hrefTo(["cluster"], { shard: problem.shard }) };
  }
  if (problem.member != null) {
    return { label: "Show on the map", href: hrefTo(["cluster"], { member: problem.member }) };
  }
  return CLUSTER_LINK;
}
