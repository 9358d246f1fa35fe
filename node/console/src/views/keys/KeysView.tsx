// The Keys view.

import { Page } from "@/ui";

export default function KeysView() {
  return <Page title="Keys">{null}</Page>;
}
