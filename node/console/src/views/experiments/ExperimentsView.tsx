// The Experiments view.

import { Page } from "@/ui";

export default function ExperimentsView() {
  return <Page title="Experiments">{null}</Page>;
}
