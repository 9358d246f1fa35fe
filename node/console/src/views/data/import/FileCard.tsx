// One chosen file: its preview before the import, and its progress and outcome afterwards.

import type { UploadOptions } from "@docent/client";
import { ChevronDown, ChevronUp, X } from "lucide-react";
import { useState } from "react";
import { capitalize, formatBytes, formatCompact, pluralize } from "@/lib/format";
import { Badge, ErrorNotice, IconButton, Notice, ApiText } from "@/ui";
import { EarlierImport } from "./EarlierImport";
import { FilePreview } from "./FilePreview";
import { UrgentNotes, withoutCatalogNotes } from "./ImportMessages";
import { canImport, changeOptions, isUploading, nameOf, type QueuedFile, removeFile, selectFile } from "./importQueue";
import { OrderOptions, OrderQuestions, OrderSums } from "./OrderCheck";
import { ReadingOptions } from "./ReadingOptions";
import { UploadReport } from "./UploadReport";

/** `hasCatalog` says that a file of items will be imported with this one. */
export function FileCard({ entry, hasCatalog }: { entry: QueuedFile; hasCatalog: boolean }) {
  const { id, previewError, upload } = entry;
  const preview = hasCatalog && entry.preview?.orders ? withoutCatalogNotes(entry.preview) : entry.preview;
  const name = nameOf(entry);
  const [chosenExpansion, setChosenExpansion] = useState<boolean>();
  const isSkipped = entry.skipReason !== undefined && !entry.isSelected;
  const isExpanded = chosenExpansion ?? (upload === undefined && !isSkipped);
  const hasOpenQuestions = Boolean(preview?.orders?.questions.length);
  const reading = { options: entry.options, onChange: (options: UploadOptions) => changeOptions(id, options) };

  return (
    <section className="card" aria-label={name} aria-busy={entry.isPreviewing}>
      <header className="file-header">
        <div className="checkbox">
          <input
            type="checkbox"
            aria-label={`Import ${name}`}
            checked={entry.isSelected && (canImport(entry) || upload !== undefined)}
            disabled={!canImport(entry) || isUploading(entry)}
            onChange={(event) => selectFile(id, event.target.checked)}
          />
        </div>
        <div className="file-heading">
          <div className="row">
            <h2>{name}</h2>
            <FileBadge entry={entry} isSkipped={isSkipped} />
          </div>
          <p className="muted small">{isSkipped ? <ApiText text={entry.skipReason ?? ""} /> : describeFile(entry)}</p>
        </div>
        {preview && (
          <IconButton
            icon={isExpanded ? ChevronUp : ChevronDown}
            label={`Preview of ${name}`}
            aria-expanded={isExpanded}
            onClick={() => setChosenExpansion(!isExpanded)}
          />
        )}
        <IconButton
          icon={X}
          label={`Remove ${name} from this list`}
          disabled={isUploading(entry)}
          onClick={() => removeFile(id)}
        />
      </header>
      <div className="file-body stack">
        {upload && <UploadReport name={name} upload={upload} />}
        {previewError && <ErrorNotice error={previewError} />}
        {preview && isExpanded && (
          <>
            {upload === undefined && <EarlierImport entry={entry} />}
            {preview.problem && !hasOpenQuestions && (
              <Notice
                tone="warning"
                title={preview.kind ? "This file cannot be imported yet" : "What does this file hold?"}
              >
                <ApiText text={preview.problem} />
              </Notice>
            )}
            <UrgentNotes notes={preview.notes} />
            <fieldset className="stack" disabled={isUploading(entry)}>
              {entry.questions.length > 0 && <OrderQuestions questions={entry.questions} {...reading} />}
              <ReadingOptions preview={preview} {...reading}>
                {preview.orders && <OrderOptions summary={preview.orders} asked={entry.questions} {...reading} />}
              </ReadingOptions>
            </fieldset>
            {preview.orders && <OrderSums summary={preview.orders} checkedShare={entry.checkedShare} />}
            <FilePreview fileName={name} preview={preview} />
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
  return content && !entry.preview.problem && !entry.preview.orders?.questions.length ? (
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
