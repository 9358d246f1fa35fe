// Turns the playground's form into a request, and the request into a `curl` command.

import type { RecommendRequest, Scenario } from "@docent/client";

/** Whom or what both lists are for. The fields of the other kinds are kept, so that switching back loses nothing. */
export interface ListSubject {
  kind: "user" | "item" | "basket";
  userId: string;
  itemId: string;
  basket: string[];
  itemCount: number;
}

/** What makes one list differ from the other. */
export interface ListSettings {
  /** Undefined for the live version. */
  version?: number;
  /** The scenario from which the rules were copied, or under which they were last saved. */
  scenarioName?: string;
  rules: Scenario;
}

/** Returns the rules without the fields that are blank in the form. */
export function withoutBlanks({ revision: _, ...rules }: Scenario): Scenario {
  const boost = rules.boost?.filter(({ filter }) => filter.trim() !== "");
  return {
    ...rules,
    filter: rules.filter?.trim() ? rules.filter : undefined,
    boost: boost?.length ? boost : undefined,
    diversity: rules.diversity || undefined,
    serendipity: rules.serendipity || undefined,
    exploration: rules.exploration || undefined,
  };
}

/** Returns the request for a list, or undefined while the subject is incomplete. */
export function buildRequest(subject: ListSubject, rules: Scenario): RecommendRequest | undefined {
  const options = { ...withoutBlanks(rules), n: subject.itemCount };
  switch (subject.kind) {
    case "user":
      return subject.userId === "" ? undefined : { user_id: subject.userId, ...options };
    case "item":
      return subject.itemId === "" ? undefined : { list: "similar", item_ids: [subject.itemId], ...options };
    case "basket":
      return subject.basket.length === 0 ? undefined : { item_ids: subject.basket, ...options };
  }
}

export interface CurlTarget {
  baseUrl: string;
  needsKey: boolean;
  /** Only a preview can name a version, so a command with one calls the preview's route. */
  version: number | undefined;
}

/** Returns a command for a POSIX shell. It takes the key from a variable, so that it is safe to share. */
export function toCurlCommand(request: RecommendRequest, { baseUrl, needsKey, version }: CurlTarget): string {
  const path = version === undefined ? "/v1/recommend" : "/v1/recommend:preview";
  const body = version === undefined ? request : { version, request };
  const lines = [`curl -sS ${quoteForShell(baseUrl + path)}`];
  if (needsKey) {
    lines.push('-H "Authorization: Bearer $DOCENT_KEY"');
  }
  lines.push("-H 'Content-Type: application/json'", `-d ${quoteForShell(JSON.stringify(body))}`);
  return lines.join(" \\\n  ");
}

function quoteForShell(text: string): string {
  return `'${text.replaceAll("'", "'\\''")}'`;
}
