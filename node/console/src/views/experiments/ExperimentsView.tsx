// The Experiments view: the list of experiments, or one of them.

import "./experiments.css";
import { useRoute } from "@/lib/navigation";
import { ExperimentList } from "./ExperimentList";
import { ExperimentPage } from "./ExperimentPage";

export default function ExperimentsView() {
  const [, name] = useRoute().segments;
  return name === undefined ? <ExperimentList /> : <ExperimentPage key={name} name={name} />;
}
