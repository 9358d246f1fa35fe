// Packs the tracked impressions of each list into one entry of a request's `impressions`, which is cheaper to store.

import type * as api from "../generated/openapi.js";
import type { EventInput, PreparedEvent } from "./sender.js";

type ListEntry = NonNullable<api.IngestEventsRequest["impressions"]>[number];

const PACKED_FIELDS = ["type", "user_id", "session_id", "recommendation_id", "item_id", "position"];

/** The body of a request, and for each result of its response the events that it applies to. */
interface PackedRequest<T> {
  body: api.IngestEventsRequest;
  groups: T[][];
}

/** Returns whether an event is an impression of a list, and packing would lose nothing that the caller has set. */
export function canPack(input: EventInput): boolean {
  const hasOtherFields = Object.entries(input).some(([name, value]) => value != null && !PACKED_FIELDS.includes(name));
  const hasOrigin = Boolean(input.user_id && input.recommendation_id && input.position);
  return input.type === "impression" && hasOrigin && !hasOtherFields;
}

/** Builds the request for a batch. The packed impressions of a list get the time of the first one. */
export function packRequest<T extends PreparedEvent>(batch: T[]): PackedRequest<T> {
  const plain = batch.filter((entry) => !entry.shouldPack);
  const groupsByList = new Map<string, T[]>();
  for (const entry of batch.filter((entry) => entry.shouldPack)) {
    const key = JSON.stringify([entry.event.user_id, entry.event.session_id, entry.event.recommendation_id]);
    const group = groupsByList.get(key) ?? [];
    group.push(entry);
    groupsByList.set(key, group);
  }
  const packedGroups = [...groupsByList.values()];
  const body: api.IngestEventsRequest = { events: plain.map((entry) => entry.event) };
  if (packedGroups.length > 0) {
    body.impressions = packedGroups.map(toListEntry);
  }
  return { body, groups: [...plain.map((entry) => [entry]), ...packedGroups] };
}

function toListEntry(group: PreparedEvent[]): ListEntry {
  const { user_id, recommendation_id, session_id, timestamp } = group[0]!.event;
  return {
    user_id: user_id!,
    recommendation_id: recommendation_id!,
    item_ids: group.map(({ event }) => event.item_id),
    positions: group.map(({ event }) => event.position!),
    timestamp: timestamp!,
    ...(session_id != null && { session_id }),
  };
}
