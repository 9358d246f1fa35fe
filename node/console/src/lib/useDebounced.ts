// Delays a value, so that typing causes one request instead of one for each key.

import { useEffect, useState } from "react";

const DELAY_MS = 300;

/** Returns `value` once it has stopped changing. An object must keep its identity between renders. */
export function useDebounced<T>(value: T): T {
  const [settledValue, setSettledValue] = useState(value);
  useEffect(() => {
    const timer = setTimeout(() => setSettledValue(value), DELAY_MS);
    return () => clearTimeout(timer);
  }, [value]);
  return settledValue;
}
