// Accepts files or a folder that are dropped anywhere in the window, and opens their previews.

import { Upload } from "lucide-react";
import { useEffect, useState } from "react";
import { navigate } from "@/lib/navigation";
import { hrefTo } from "@/lib/route";
import { showErrorToast, showToast } from "@/ui";
import { addFiles } from "@/views/data/import/importQueue";

export function FileDrop() {
  const [isDraggedOver, setIsDraggedOver] = useState(false);

  useEffect(() => {
    function allowDrop(event: DragEvent) {
      if (event.dataTransfer?.types.includes("Files")) {
        event.preventDefault();
        setIsDraggedOver(true);
      }
    }

    function endDrag(event: DragEvent) {
      // A drag that only moves on to another element has a related target.
      if (event.relatedTarget === null) {
        setIsDraggedOver(false);
      }
    }

    function acceptDrop(event: DragEvent) {
      if (event.dataTransfer?.types.includes("Files")) {
        event.preventDefault();
        setIsDraggedOver(false);
        previewDropped(event.dataTransfer.items).catch(showErrorToast);
      }
    }

    const listeners = new AbortController();
    const { signal } = listeners;
    addEventListener("dragenter", allowDrop, { signal });
    addEventListener("dragover", allowDrop, { signal });
    addEventListener("dragleave", endDrag, { signal });
    addEventListener("drop", acceptDrop, { signal });
    return () => listeners.abort();
  }, []);

  if (!isDraggedOver) {
    return null;
  }
  return (
    <div className="file-drop">
      <Upload />
      Drop to see how it would be imported
    </div>
  );
}

async function previewDropped(items: DataTransferItemList): Promise<void> {
  // The browser empties the list of items when the event ends, so all are requested before the first wait.
  const lists = await Promise.all(Array.from(items, readDroppedItem));
  navigate(hrefTo(["data", "import"]));
  scrollTo(0, 0);
  await addFiles(lists.flat());
}

/** Returns a dropped file, or the visible files that are directly in a dropped folder. */
async function readDroppedItem(item: DataTransferItem): Promise<File[]> {
  const entry = item.webkitGetAsEntry();
  if (!entry?.isDirectory) {
    const file = item.getAsFile();
    return file === null ? [] : [file];
  }
  const children = await listFolder(entry as FileSystemDirectoryEntry);
  if (children.some((child) => child.isDirectory && !child.name.startsWith("."))) {
    showToast(`The folders inside ${entry.name} were left out. Drop them separately.`, "warning");
  }
  const files = children.filter((child) => child.isFile && !child.name.startsWith(".")) as FileSystemFileEntry[];
  return Promise.all(files.map((file) => new Promise<File>((resolve, reject) => file.file(resolve, reject))));
}

async function listFolder(folder: FileSystemDirectoryEntry): Promise<FileSystemEntry[]> {
  const reader = folder.createReader();
  const entries = [];
  let page: FileSystemEntry[];
  do {
    page = await new Promise<FileSystemEntry[]>((resolve, reject) => reader.readEntries(resolve, reject));
    entries.push(...page);
  } while (page.length > 0);
  return entries;
}
