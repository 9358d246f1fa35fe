// Writes the request for a list as a `curl` command.

import type { RecommendRequest, Scenario } from "@docent/client";
import type { ListQuery } from "@/lists/listQuery";
import { findChangedOptions } from "@/views/scenarios/changes";

/** Returns the request with which an application gets the same list, or undefined if only a preview can. */
export function toApplicationRequest(query: ListQuery, saved: Scenario | undefined): RecommendRequest | undefined {
  const { draft, request, version, as_browser } = query;
  if (version !== undefined || as_browser) {
    return undefined;
  }
  if (request.scenario !== undefined) {
    return saved !== undefined && findChangedOptions(saved, draft).length === 0 ? request : undefined;
  }
  // Only a scenario can have a fallback, or no list.
  const { fallback, ...rules } = draft;
  return fallback == null && rules.list !== "none" ? { ...request, ...rules } : undefined;
}

export interface CurlTarget {
  url: string;
  needsKey: boolean;
  collection?: string;
}

/** Returns a command for a POSIX shell. It takes the key from a variable, so that it is safe to share. */
export function toCurlCommand(body: object, { url, needsKey, collection }: CurlTarget): string {
  const lines = [`curl -sS ${quoteForShell(url)}`];
  if (needsKey) {
    lines.push('-H "Authorization: Bearer $DOCENT_KEY"');
  }
  if (collection !== undefined) {
    lines.push(`-H ${quoteForShell(`Docent-Collection: ${collection}`)}`);
  }
  lines.push("-H 'Content-Type: application/json'", `-d ${quoteForShell(JSON.stringify(body))}`);
  return lines.join(" \\\n  ");
}

function quoteForShell(text: string): string {
  return `'${text.replaceAll("'", "'\\''")}'`;
}
