// The area on which files or a folder are dropped, with a button for those who do not drag.

import { Upload } from "lucide-react";
import { type ChangeEvent, type DragEvent, useRef, useState } from "react";
import { Button, showErrorToast, showToast } from "@/ui";

const MAX_FILES = 30;

export function DropZone({ isCompact, onFiles }: { isCompact: boolean; onFiles(files: File[]): void }) {
  const inputRef = useRef<HTMLInputElement>(null);
  const [isDraggedOver, setIsDraggedOver] = useState(false);

  function accept(files: File[]) {
    if (files.length > MAX_FILES) {
      showToast(`Only the first ${MAX_FILES} files were added. Use the command line for more.`, "warning");
    }
    const sortedFiles = files.toSorted((first, second) => first.name.localeCompare(second.name));
    onFiles(sortedFiles.slice(0, MAX_FILES));
  }

  function allowDrop(event: DragEvent) {
    event.preventDefault();
    setIsDraggedOver(true);
  }

  function acceptDropped(event: DragEvent) {
    event.preventDefault();
    setIsDraggedOver(false);
    // The browser empties the list of items when this handler returns, so all are requested before the first wait.
    const reads = Array.from(event.dataTransfer.items, readDroppedItem);
    Promise.all(reads).then((lists) => accept(lists.flat()), showErrorToast);
  }

  function acceptChosen({ target }: ChangeEvent<HTMLInputElement>) {
    accept(Array.from(target.files ?? []));
    // Without this, choosing the same file again would not count as a change.
    target.value = "";
  }

  return (
    <section
      className="drop-zone"
      aria-label="Drop files here"
      data-compact={isCompact}
      data-active={isDraggedOver}
      onDragOver={allowDrop}
      onDragLeave={() => setIsDraggedOver(false)}
      onDrop={acceptDropped}
    >
      <span className="icon-tile" data-tone="accent">
        <Upload />
      </span>
      <div>
        <strong>{isCompact ? "Drop more files here" : "Drop files or a folder here"}</strong>
        <p className="muted">
          Events, items or users, as CSV or JSON Lines. You see how each file is read before anything is stored.
        </p>
      </div>
      <Button variant={isCompact ? "secondary" : "primary"} onClick={() => inputRef.current?.click()}>
        Choose files
      </Button>
      <input ref={inputRef} type="file" multiple hidden onChange={acceptChosen} />
    </section>
  );
}

/** Returns a dropped file, or the visible files that are directly in a dropped folder. */
async function readDroppedItem(item: DataTransferItem): Promise<File[]> {
  const entry = item.webkitGetAsEntry();
  if (!entry?.isDirectory) {
    const file = item.getAsFile();
    return file === null ? [] : [file];
  }
  // One call returns up to 100 entries, which is more than can be added.
  const reader = (entry as FileSystemDirectoryEntry).createReader();
  const children = await new Promise<FileSystemEntry[]>((resolve, reject) => reader.readEntries(resolve, reject));
  if (children.some((child) => child.isDirectory && !child.name.startsWith("."))) {
    showToast(`The folders inside ${entry.name} were left out. Drop them separately.`, "warning");
  }
  const files = children.filter((child) => child.isFile && !child.name.startsWith(".")) as FileSystemFileEntry[];
  return Promise.all(files.map((file) => new Promise<File>((resolve, reject) => file.file(resolve, reject))));
}
