// The Playground view.

import { Page } from "@/ui";

export default function PlaygroundView() {
  return <Page title="Playground">{null}</Page>;
}
