// The Data view.

import { Page } from "@/ui";

export default function DataView() {
  return <Page title="Data">{null}</Page>;
}
