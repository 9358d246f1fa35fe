// The Cluster view.

import { Page } from "@/ui";

export default function ClusterView() {
  return <Page title="Cluster">{null}</Page>;
}
