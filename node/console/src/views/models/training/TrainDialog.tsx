// Starts a training job and opens its report. The dialog is open while the route has the parameter `train`.

import { useQueryClient } from "@tanstack/react-query";
import { client } from "@/api/client";
import { navigate } from "@/lib/navigation";
import { hrefTo, parseRoute } from "@/lib/route";
import { ActionDialog } from "@/ui";
import { SettingsFields, useSettingsForm } from "./SettingsFields";

export function TrainDialog() {
  const form = useSettingsForm();
  const queryClient = useQueryClient();

  async function startTraining() {
    const job = await client.jobs.start(form.settings);
    // Otherwise the report would briefly say that it does not know the job.
    await queryClient.invalidateQueries({ queryKey: ["jobs"], refetchType: "all" });
    navigate(hrefTo(["models", "jobs", job.id]), { replace: true });
  }

  return (
    <ActionDialog
      title="Train a model"
      confirmLabel="Start training"
      isWide
      onConfirm={startTraining}
      onClose={removeRouteParameters}
    >
      <p>The model learns from all stored events. The cluster keeps serving meanwhile.</p>
      <SettingsFields form={form} />
    </ActionDialog>
  );
}

function removeRouteParameters(): void {
  navigate(hrefTo(parseRoute(location.hash).segments), { replace: true });
}
