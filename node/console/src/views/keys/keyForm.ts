// The values of the form that creates a key, and the request that they make.

import type { CreateKeyRequest } from "@docent/client";
import { REASON_ATTRIBUTE, ROW_ATTRIBUTES } from "@/row/attributes";

export type KeyKind = "secret" | "publishable" | "signing";

export type Role = NonNullable<CreateKeyRequest["roles"]>[number];

export interface KeyForm {
  name: string;
  kind: KeyKind;
  roles: Role[];
  /** Such as `90d`, or empty for a key that never expires. */
  lifetime: string;
  rateLimit: string;
  /** This and the next three are lists, separated by commas or spaces. */
  origins: string;
  scenarios: string;
  attributes: string;
  eventTypes: string;
  /** Whether responses include the attributes that a row shows, besides `attributes`. */
  hasRowAttributes: boolean;
  hasReasons: boolean;
}

export const EMPTY_KEY_FORM: KeyForm = {
  name: "",
  kind: "secret",
  roles: [],
  lifetime: "",
  rateLimit: "",
  origins: "",
  scenarios: "",
  attributes: "",
  eventTypes: "",
  hasRowAttributes: true,
  hasReasons: false,
};

/** Leaves out empty fields, and those that were filled in for another kind of key. */
export function toCreateKeyRequest(form: KeyForm): CreateKeyRequest {
  const request: CreateKeyRequest = {
    kind: form.kind,
    name: form.name.trim() || undefined,
    expires_in: form.lifetime || undefined,
    rate_limit: form.rateLimit === "" ? undefined : Number(form.rateLimit),
  };
  if (form.kind === "secret") {
    return { ...request, roles: form.roles };
  }
  const attributes = splitList(form.attributes);
  if (form.hasRowAttributes) {
    attributes.push(...ROW_ATTRIBUTES);
  }
  if (form.hasReasons) {
    attributes.push(REASON_ATTRIBUTE);
  }
  return {
    ...request,
    origins: splitList(form.origins),
    scenarios: splitList(form.scenarios),
    attributes: [...new Set(attributes)],
    event_types: splitList(form.eventTypes),
  };
}

export function splitList(text: string): string[] {
  return text.split(/[\s,]+/).filter((entry) => entry !== "");
}
