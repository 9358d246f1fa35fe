// The views of the console, in the order of the navigation. Each is loaded when it is first opened.

import {
  Boxes,
  Database,
  FlaskConical,
  GalleryHorizontal,
  KeyRound,
  LayoutDashboard,
  type LucideIcon,
  Network,
  SlidersHorizontal,
} from "lucide-react";
import { type ComponentType, lazy } from "react";

export interface View {
  /** The first segment of the view's routes. */
  segment: string;
  label: string;
  icon: LucideIcon;
  component: ComponentType;
}

export const VIEWS: View[] = [
  {
    segment: "",
    label: "Overview",
    icon: LayoutDashboard,
    component: lazy(() => import("@/views/overview/OverviewView")),
  },
  { segment: "data", label: "Data", icon: Database, component: lazy(() => import("@/views/data/DataView")) },
  { segment: "models", label: "Models", icon: Boxes, component: lazy(() => import("@/views/models/ModelsView")) },
  {
    segment: "scenarios",
    label: "Scenarios",
    icon: GalleryHorizontal,
    component: lazy(() => import("@/views/scenarios/ScenariosView")),
  },
  {
    segment: "playground",
    label: "Playground",
    icon: SlidersHorizontal,
    component: lazy(() => import("@/views/playground/PlaygroundView")),
  },
  {
    segment: "experiments",
    label: "Experiments",
    icon: FlaskConical,
    component: lazy(() => import("@/views/experiments/ExperimentsView")),
  },
  { segment: "cluster", label: "Cluster", icon: Network, component: lazy(() => import("@/views/cluster/ClusterView")) },
  { segment: "keys", label: "API keys", icon: KeyRound, component: lazy(() => import("@/views/keys/KeysView")) },
];
