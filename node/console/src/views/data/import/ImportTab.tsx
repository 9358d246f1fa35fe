// Imports files: choose them, check how they are read, and send them.

import { pluralize } from "@/lib/format";
import { hrefTo } from "@/lib/route";
import { useStore } from "@/lib/store";
import { Button, LinkButton, Notice, Permitted } from "@/ui";
import { DropZone } from "./DropZone";
import { FileCard } from "./FileCard";
import { addFiles, canImport, importQueue, isUploading, type QueuedFile, startImport, stopImport } from "./importQueue";
import { PastImports } from "./PastImports";
import { isOptionBeingTyped } from "./TextOption";

export function ImportTab() {
  const entries = useStore(importQueue);
  const hasCatalog = entries.some(
    (entry) => entry.isSelected && canImport(entry) && entry.preview?.content === "items",
  );
  const skippedLast = entries.toSorted((first, second) => Number(!second.skipReason) - Number(!first.skipReason));
  return (
    <>
      <Permitted operation="preview_import" roles="ingest or catalog">
        <DropZone isCompact={entries.length > 0} onFiles={addFiles} />
      </Permitted>
      {entries.length > 0 && <ImportBar entries={entries} />}
      {skippedLast.map((entry) => (
        <FileCard key={entry.id} entry={entry} hasCatalog={hasCatalog} />
      ))}
      <PastImports />
    </>
  );
}

/** The state of the whole queue, and its next step. */
function ImportBar({ entries }: { entries: QueuedFile[] }) {
  const selectedCount = entries.filter((entry) => entry.isSelected && canImport(entry)).length;
  const importedFiles = entries.filter((entry) => entry.upload?.state === "done");
  const isReading = entries.some((entry) => entry.isPreviewing && (!entry.preview || entry.checkedShare !== undefined));

  // An option may make its file importable, and a disabled button would not even take the focus from its field.
  const mayBecomeImportable = useStore(isOptionBeingTyped) || entries.some((entry) => entry.isPreviewing);

  if (entries.some(isUploading)) {
    return (
      <Notice title="Importing" action={<Button onClick={stopImport}>Stop</Button>}>
        You can use the rest of the console meanwhile, but keep this browser tab open.
      </Notice>
    );
  }
  if (selectedCount === 0 && importedFiles.length > 0) {
    return <ImportedNotice files={importedFiles} />;
  }
  const importButton = (
    <Button
      variant="primary"
      isBusy={isReading}
      disabled={selectedCount === 0 && !mayBecomeImportable}
      onClick={startImport}
    >
      {selectedCount === 0 ? "Import" : `Import ${pluralize(selectedCount, "file")}`}
    </Button>
  );
  return (
    <Notice title="Check how the files are read" action={importButton}>
      Correct any column that was misread, and tick the files to import.
    </Notice>
  );
}

function ImportedNotice({ files }: { files: QueuedFile[] }) {
  const rejectedCount = files.reduce((sum, file) => sum + (file.upload?.progress?.counts.rejected ?? 0), 0);
  const title = `Imported ${pluralize(files.length, "file")}`;
  const trainButton = (
    <LinkButton variant="primary" href={hrefTo(["models"], { train: 1 })}>
      Train a model
    </LinkButton>
  );
  if (rejectedCount > 0) {
    return (
      <Notice tone="warning" title={`${title}, with ${pluralize(rejectedCount, "rejected line")}`} action={trainButton}>
        The reasons are below. You can correct the file and import it again: what is already stored is not doubled.
      </Notice>
    );
  }
  return (
    <Notice tone="good" title={title} action={trainButton}>
      The next step is to train a model on this data.
    </Notice>
  );
}
