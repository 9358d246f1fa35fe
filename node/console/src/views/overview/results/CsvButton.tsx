// Downloads results as CSV. A plain link would carry neither the API key nor the collection.

import { Download } from "lucide-react";
import { client } from "@/api/client";
import { NAMED_COLLECTION } from "@/api/collection";
import { useAction } from "@/api/useAction";
import { saveFile } from "@/lib/download";
import { Button, showErrorToast } from "@/ui";
import type { Grouping, ResultsScope } from "./useResults";

export function CsvButton({ scope, by }: { scope: ResultsScope; by: Grouping }) {
  const download = useAction(() => downloadCsv(scope, by), { onError: showErrorToast });
  return (
    <Button
      isSmall
      icon={Download}
      aria-label={`Download CSV by ${by}`}
      isBusy={download.isRunning}
      onClick={() => download.run()}
    >
      CSV
    </Button>
  );
}

async function downloadCsv(scope: ResultsScope, by: Grouping): Promise<void> {
  const csv = await client.resultsCsv({ ...scope, by });
  const nameParts = ["results", NAMED_COLLECTION, scope.scenario, `by-${by}`, scope.from, scope.to];
  saveFile(`${nameParts.filter(Boolean).join("_")}.csv`, csv, "text/csv");
}
