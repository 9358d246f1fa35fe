// Invites a drop of files, which the whole window accepts, and has a button for those who do not drag.

import { Upload } from "lucide-react";
import { type ChangeEvent, useRef } from "react";
import { Button } from "@/ui";

export function DropZone({ isCompact, onFiles }: { isCompact: boolean; onFiles(files: File[]): void }) {
  const inputRef = useRef<HTMLInputElement>(null);

  function acceptChosen({ target }: ChangeEvent<HTMLInputElement>) {
    onFiles(Array.from(target.files ?? []));
    // Without this, choosing the same file again would not count as a change.
    target.value = "";
  }

  return (
    <section className="drop-zone" aria-label="Drop files here" data-compact={isCompact}>
      <span className="icon-tile" data-tone="accent">
        <Upload />
      </span>
      <div>
        <strong>{isCompact ? "Drop more files here" : "Drop files or a folder here"}</strong>
        <p className="muted">
          Orders, events, items, stock or users, as CSV, a workbook, JSON Lines, Parquet or a shop’s export, also .zip,
          .gz or .zst. You see how each file is read before anything is stored.
        </p>
      </div>
      <Button variant={isCompact ? "secondary" : "primary"} onClick={() => inputRef.current?.click()}>
        Choose files
      </Button>
      <input ref={inputRef} type="file" multiple hidden onChange={acceptChosen} />
    </section>
  );
}
