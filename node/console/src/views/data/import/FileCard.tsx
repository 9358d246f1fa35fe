// One chosen file: its preview before the import, and its progress and outcome afterwards.

import { ChevronDown, ChevronUp, X } from "lucide-react";
import { useState } from "react";
import { capitalize, formatBytes, formatCompact, pluralize } from "@/lib/format";
import { Badge, ErrorNotice, IconButton, Notice, ApiText } from "@/ui";
import { FilePreview } from "./FilePreview";
import { UrgentNotes } from "./ImportMessages";
import { canImport, changeOptions, isUploading, type QueuedFile, removeFile, selectFile } from "./importQueue";
import { ReadingOptions } from "./ReadingOptions";
import { UploadReport } from "./UploadReport";

export function FileCard({ entry }: { entry: QueuedFile }) {
  const { id, file, preview, previewError, upload } = entry;
  const [chosenExpansion, setChosenExpansion] = useState<boolean>();
  const isSkipped = entry.skipReason !== undefined && !entry.isSelected;
  const isExpanded = chosenExpansion ?? (upload === undefined && !isSkipped);

  return (
    <section className="card" aria-label={file.name} aria-busy={entry.isPreviewing}>
      <header className="file-header">
        <div className="checkbox">
          <input
            type="checkbox"
            aria-label={`Import ${file.name}`}
            checked={entry.isSelected && (canImport(entry) || upload !== undefined)}
            disabled={!canImport(entry) || isUploading(entry)}
            onChange={(event) => selectFile(id, event.target.checked)}
          />
        </div>
        <div className="file-heading">
          <div className="row">
            <h2>{file.name}</h2>
            <FileBadge entry={entry} isSkipped={isSkipped} />
          </div>
          <p className="muted small">{isSkipped ? <ApiText text={entry.skipReason ?? ""} /> : describeFile(entry)}</p>
        </div>
        {preview && (
          <IconButton
            icon={isExpanded ? ChevronUp : ChevronDown}
            label={`Preview of ${file.name}`}
            aria-expanded={isExpanded}
            onClick={() => setChosenExpansion(!isExpanded)}
          />
        )}
        <IconButton
          icon={X}
          label={`Remove ${file.name} from this list`}
          disabled={isUploading(entry)}
          onClick={() => removeFile(id)}
        />
      </header>
      <div className="file-body stack">
        {upload && <UploadReport file={file} upload={upload} />}
        {previewError && <ErrorNotice error={previewError} />}
        {preview && isExpanded && (
          <>
            {preview.problem && (
              <Notice
                tone="warning"
                title={preview.kind ? "This file cannot be imported yet" : "What does this file hold?"}
              >
                <ApiText text={preview.problem} />
              </Notice>
            )}
            <UrgentNotes notes={preview.notes} />
            <fieldset className="stack" disabled={isUploading(entry)}>
              <ReadingOptions
                preview={preview}
                options={entry.options}
                onChange={(options) => changeOptions(id, options)}
              />
            </fieldset>
            <FilePreview fileName={file.name} preview={preview} />
          </>
        )}
      </div>
    </section>
  );
}

function FileBadge({ entry, isSkipped }: { entry: QueuedFile; isSkipped: boolean }) {
  const content = entry.preview?.content;
  if (entry.previewError) {
    return <Badge tone="danger">Not readable</Badge>;
  }
  if (entry.preview === undefined) {
    return <Badge>Reading…</Badge>;
  }
  if (isSkipped) {
    return <Badge>Skipped</Badge>;
  }
  return content && !entry.preview.problem ? (
    <Badge tone="accent">{capitalize(content)}</Badge>
  ) : (
    <Badge tone="warning">Needs your input</Badge>
  );
}

function describeFile({ file, preview }: QueuedFile): string {
  const parts = [formatBytes(file.size)];
  if (preview !== undefined) {
    parts.push(preview.encoding);
  }
  if (preview?.estimated_rows) {
    const rows = pluralize(preview.estimated_rows, "row");
    parts.push(
      preview.estimated_rows === preview.sampled_rows ? rows : `about ${formatCompact(preview.estimated_rows)} rows`,
    );
  }
  return parts.join(" · ");
}
