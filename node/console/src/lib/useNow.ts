// The current time, for text such as "3 s ago".

import { createStore, useStore } from "./store";

const clock = createStore(Date.now());
setInterval(() => clock.set(Date.now()), 1000);

/** Returns the time in milliseconds since 1970, and renders the component again every second. */
export function useNow(): number {
  return useStore(clock);
}
