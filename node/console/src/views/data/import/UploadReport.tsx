// The progress of one file's import, and what became of its rows.

import type { UploadProgress } from "@docent/client";
import { formatCount, formatPercent, pluralize } from "@/lib/format";
import { ErrorNotice, Notice, ProgressBar, type Tone } from "@/ui";
import { ImportMessages, RejectedLines, UrgentNotes } from "./ImportMessages";
import type { FileUpload } from "./importQueue";

const STATES: Record<FileUpload["state"], { label: string; tone: Tone }> = {
  waiting: { label: "Waiting", tone: "neutral" },
  running: { label: "Importing", tone: "accent" },
  done: { label: "Imported", tone: "good" },
  stopped: { label: "Stopped", tone: "warning" },
  failed: { label: "Failed", tone: "danger" },
};

export function UploadReport({ name, upload }: { name: string; upload: FileUpload }) {
  const { state, progress } = upload;
  const share = (progress?.percent_done ?? 0) / 100;
  const rejectedCount = progress?.counts.rejected ?? 0;
  return (
    <>
      <div className="stack tight">
        <div className="row spread small">
          <span>
            <strong>{STATES[state].label}</strong>
            {progress && ` · ${describeCounts(progress.counts)}`}
          </span>
          <span className="muted">{formatPercent(share)}</span>
        </div>
        <ProgressBar share={share} label={`Import of ${name}`} tone={STATES[state].tone} />
      </div>
      {upload.error && <ErrorNotice error={upload.error} />}
      {(state === "stopped" || state === "failed") && progress && (
        <Notice tone="neutral">
          What was stored stays. Import the file again to add the rest: nothing is doubled. To remove it instead, choose
          “Undo” under “Past imports”.
        </Notice>
      )}
      <UrgentNotes notes={upload.notes} />
      <ImportMessages notes={upload.notes} warnings={progress?.warnings ?? []} />
      {rejectedCount > 0 && (
        <RejectedLines
          title={pluralize(rejectedCount, "rejected line")}
          lines={upload.rejectedLines}
          totalCount={rejectedCount}
        />
      )}
    </>
  );
}

function describeCounts(counts: UploadProgress["counts"]): string {
  const notStored = [
    { count: counts.duplicate, label: "repeated or already stored" },
    { count: counts.rejected, label: "rejected" },
    { count: counts.not_collected, label: "without consent" },
    { count: counts.deleted, label: "deleted earlier" },
    { count: counts.expired, label: "past their retention" },
  ];
  const parts = notStored.filter(({ count }) => count > 0).map(({ count, label }) => `${formatCount(count)} ${label}`);
  return [`${formatCount(counts.accepted)} stored`, ...parts].join(", ");
}
