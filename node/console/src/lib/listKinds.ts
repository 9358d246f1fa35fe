// The kinds of list in a merchandiser's words.

import type { ListKind } from "@docent/client";

export const LIST_KINDS: Record<ListKind, { label: string; hint: string }> = {
  recommendations: { label: "Personal picks", hint: "What this visitor is likely to want." },
  similar: { label: "Similar items", hint: "Alternatives to the page’s product." },
  bought_together: { label: "Bought together", hint: "What goes with the cart or the page’s product." },
  buy_again: { label: "Buy again", hint: "What this customer has bought before." },
  recently_viewed: { label: "Recently viewed", hint: "What this visitor has opened, newest first." },
  continue: { label: "Continue", hint: "What this visitor has begun and not finished." },
  because_you_viewed: { label: "Because you viewed", hint: "Items like one that this visitor has opened lately." },
  latest: { label: "Latest", hint: "What was published last." },
  popular: { label: "Best sellers", hint: "What most people have bought, viewed or liked." },
  trending: { label: "Trending", hint: "What is more popular than usual." },
  none: { label: "No row", hint: "Shows nothing, whatever the rules say." },
};

/** The kinds that begin with the visitor's own events. */
export const HISTORY_KINDS: ListKind[] = ["buy_again", "recently_viewed", "continue", "because_you_viewed"];
