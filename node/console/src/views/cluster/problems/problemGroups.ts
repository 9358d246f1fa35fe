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

interface KindDescription {
  title: string;
  severity: Severity;
  /** Without it, the link leads to the affected node or shard. */
  link?: FixLink;
}

export interface ProblemGroup extends Required<KindDescription> {
  kind: ProblemKind;
  problems: HealthProblem[];
}

const MODELS_LINK = { label: "Review models", href: hrefTo(["models"]) };
const DATA_LINK = { label: "Review the data", href: hrefTo(["data"]) };
const SCHEMA_LINK = { label: "Edit the schema", href: hrefTo(["data", "schema"]) };
const CLUSTER_LINK = { label: "Show on the map", href: hrefTo(["cluster"]) };

const KINDS: Record<ProblemKind, KindDescription> = {
  no_writes: { title: "Some writes are failing", severity: "danger" },
  coordinators_unreachable: { title: "The coordinators have no leader", severity: "danger" },
  coordinators_foreign: { title: "The coordinators lack this cluster's metadata", severity: "danger" },
  restore_unfinished: { title: "A restore has not finished", severity: "warning", link: DATA_LINK },
  empty_catalog: { title: "There is no item to recommend", severity: "danger", link: DATA_LINK },
  under_replicated: { title: "One more failure would stop writes", severity: "warning" },
  replica_lagging: { title: "A replica is behind", severity: "warning" },
  member_down: { title: "A node or coordinator is down", severity: "danger" },
  certificate_overdue: { title: "A certificate has not been renewed", severity: "warning" },
  secret_rotation: { title: "The rotation of the cluster secret is not finished", severity: "accent" },
  slow_move: { title: "A replica move is slow", severity: "warning" },
  split_stalled: { title: "A shard split is stalled", severity: "warning" },
  disk_full_soon: { title: "A disk will soon be full", severity: "warning" },
  purge_stalled: { title: "Erased data is not being purged", severity: "warning" },
  erasure_list_outdated: { title: "The backups' erasure list is out of date", severity: "warning" },
  backup_failed: { title: "The last scheduled backup failed", severity: "warning" },
  backup_overdue: { title: "A backup is overdue", severity: "warning" },
  model_load_failed: { title: "A node cannot serve the live model", severity: "danger", link: MODELS_LINK },
  first_place_taken: { title: "One item is first in most lists", severity: "warning", link: DATA_LINK },
  goal_declined: { title: "Lists reach the goal less often", severity: "warning", link: MODELS_LINK },
  held_back: { title: "A new model was held back", severity: "accent", link: MODELS_LINK },
  at_limit: { title: "A node has reached a limit", severity: "warning" },
  undeclared_types: { title: "Some events have an unknown type", severity: "warning", link: SCHEMA_LINK },
  split_advised: { title: "A shard should be split", severity: "accent" },
  upgrade_not_finalized: { title: "An upgrade is not finalized", severity: "accent" },
};

/** For a kind that a newer node reports while the cluster is being upgraded. */
const UNKNOWN_KIND: KindDescription = { title: "Something needs attention", severity: "warning" };

const SEVERITY_ORDER: Severity[] = ["danger", "warning", "accent"];

/**
 * Returns one group for each kind, most severe first. One dead node can cause a problem for each of its shards. A kind
 * that is fixed inside a collection gets a group for each collection.
 */
export function groupProblems(problems: HealthProblem[]): ProblemGroup[] {
  const groups: ProblemGroup[] = [];
  for (const kind of new Set(problems.map((problem) => problem.kind))) {
    const problemsOfKind = problems.filter((problem) => problem.kind === kind);
    const { title, severity, link } = KINDS[kind] ?? UNKNOWN_KIND;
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
