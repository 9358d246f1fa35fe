// Reads from the API and keeps the result fresh.

import { keepPreviousData, useQuery } from "@tanstack/react-query";
import { useRef } from "react";
import { errorStatus, isPassing } from "./errors";

/**
 * The latest result of a repeated call. If the last call failed, it has both the earlier data and the error, unless
 * the error says that the data is gone.
 */
export interface Polled<T> {
  data: T | undefined;
  error: Error | undefined;
  /** When `data` arrived, in milliseconds since 1970. */
  updatedMs: number | undefined;
  isFetching: boolean;
  refresh(): void;
}

export interface PollOptions {
  /** The time between calls, or false to call only when the key changes or after an action. Default: 5,000. */
  intervalMs?: number | false;
  /** Whether to call just once for as long as the component is shown, not even after an action. Default: false. */
  isReadOnce?: boolean;
  /** Whether to call at all. Default: true. */
  isEnabled?: boolean;
  /** Whether the previous key's data stays until the new key's arrives, as suits a search box. Default: false. */
  keepsPreviousData?: boolean;
  /** Whether the data stays in memory once nothing shows it, so that it can be shown again at once. Default: true. */
  isKeptWhileHidden?: boolean;
}

const READ_ONCE = { refetchOnWindowFocus: false, staleTime: "static", gcTime: 0 } as const;

/** A call that is not polled is repeated at this interval while an outage makes it fail. */
const RETRY_INTERVAL_MS = 5000;

/**
 * Calls `load` now and then at an interval, except while the tab is hidden. Components with equal keys share one call,
 * so `key` must contain everything that `load` depends on.
 */
export function usePolled<T>(
  key: readonly unknown[],
  load: (signal: AbortSignal) => Promise<T>,
  options: PollOptions = {},
): Polled<T> {
  const { intervalMs = 5000, isReadOnce = false, isEnabled = true, keepsPreviousData = false } = options;
  const query = useQuery({
    queryKey: key,
    queryFn: ({ signal }) => load(signal),
    enabled: isEnabled,
    refetchInterval: ({ state }) => chooseInterval(state.error, isReadOnce ? false : intervalMs),
    refetchOnWindowFocus: ({ state }) => intervalMs !== false && !isRefusal(state.error),
    placeholderData: keepsPreviousData ? keepPreviousData : undefined,
    ...(options.isKeptWhileHidden === false && { gcTime: 0 }),
    ...(isReadOnce && READ_ONCE),
  });

  // While it repeats a call that has never succeeded, the library forgets the error, and the view would flicker.
  const lastError = useRef<Error>(undefined);
  const isRepeatingFailedCall = query.isPending && query.errorUpdateCount > 0;
  if (!isRepeatingFailedCall) {
    lastError.current = query.error ?? undefined;
  }

  return {
    data: errorStatus(lastError.current) === 404 ? undefined : query.data,
    error: lastError.current,
    updatedMs: query.dataUpdatedAt === 0 ? undefined : query.dataUpdatedAt,
    isFetching: query.isFetching,
    refresh: () => void query.refetch(),
  };
}

function chooseInterval(error: Error | null, intervalMs: number | false): number | false {
  // The cluster audits every refusal, and a key's roles never change, so a refused call is not repeated.
  if (isRefusal(error)) {
    return false;
  }
  return intervalMs === false && isPassing(error ?? undefined) ? RETRY_INTERVAL_MS : intervalMs;
}

function isRefusal(error: Error | null): boolean {
  return errorStatus(error ?? undefined) === 403;
}
