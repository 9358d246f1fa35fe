// The files that the viewer has chosen, with their previews and uploads. They live outside React, so that an import
// goes on while the viewer looks at another view.

import type { UploadOptions, ImportPreview, OrderQuestion, RejectedLine, UploadProgress } from "@docent/client";
import { client } from "@/api/client";
import { queryClient } from "@/api/queryClient";
import { session } from "@/api/session";
import { createStore } from "@/lib/store";
import { showToast } from "@/ui";
import { isSameQuestion, readAnswer } from "../orderTerms";
import { toTextFile } from "./toTextFile";

const MAX_ADDED_FILES = 30;

/** A file with millions of bad lines must not exhaust the browser's memory. The rest are only counted. */
const MAX_KEPT_REJECTED_LINES = 1000;

/** Items come first, so that the other files find them in the catalog. */
const IMPORT_ORDER = ["items", "stock", "users", "orders", "events"];

export interface QueuedFile {
  id: number;
  file: File;
  /** The sheet of a workbook or the file of an archive, if it has several. */
  part?: string;
  options: UploadOptions;
  isSelected: boolean;
  isPreviewing: boolean;
  /** Why the first preview advised against the file. It does not change, so the file keeps its place in the list. */
  skipReason?: string;
  /** The last preview that succeeded. It is kept beside an error, so that a bad option can be corrected. */
  preview?: ImportPreview;
  previewError?: Error;
  /** The questions that the previews of a file of orders have asked, unless they have become void without an answer. */
  questions: OrderQuestion[];
  /** How much of a large file of orders has been added up, while that goes on. */
  checkedShare?: number;
  upload?: FileUpload;
  /** The number of this file's last import. It outlasts a change of the options. */
  importNumber?: number;
}

export interface FileUpload {
  state: "waiting" | "running" | "done" | "stopped" | "failed";
  progress?: UploadProgress;
  rejectedLines: RejectedLine[];
  notes: string[];
  error?: Error;
}

export const importQueue = createStore<QueuedFile[]>([]);

let nextFileId = 0;
let runningImport: AbortController | undefined;

// The next viewer must not see these files, and their key must not be used to send them.
session.subscribe(() => {
  stopImport();
  importQueue.set([]);
});

addEventListener("beforeunload", (event) => {
  if (runningImport !== undefined) {
    event.preventDefault();
  }
});

export function isUploading({ upload }: QueuedFile): boolean {
  return upload?.state === "waiting" || upload?.state === "running";
}

/** Returns true if the file can be read with its options and has not been imported completely. */
export function canImport(entry: QueuedFile): boolean {
  const isReadable = entry.preview?.kind != null && !entry.preview.problem && !entry.previewError;
  return isReadable && !entry.preview?.orders?.questions.length && entry.upload?.state !== "done";
}

/** Adds files and previews them, one after the other so that a large folder does not flood the node. */
export async function addFiles(files: File[]): Promise<void> {
  if (files.length > MAX_ADDED_FILES) {
    showToast(`Only the first ${MAX_ADDED_FILES} files were added. Add the others separately.`, "warning");
  }
  const sortedFiles = files.toSorted((first, second) => first.name.localeCompare(second.name));
  const entries = sortedFiles.slice(0, MAX_ADDED_FILES).map((file) => createEntry(file));
  importQueue.set([...entries, ...importQueue.get()]);
  await previewAll(entries);
}

function createEntry(file: File, part?: string): QueuedFile {
  return { id: nextFileId++, file, part, options: {}, questions: [], isSelected: false, isPreviewing: true };
}

async function previewAll(entries: QueuedFile[]): Promise<void> {
  for (const { id, options } of entries) {
    await changeOptions(id, options);
  }
}

/** Replaces the entry of a workbook or an archive with one for each of its sheets or files. */
async function splitIntoParts({ id, file }: QueuedFile, parts: string[]): Promise<void> {
  const entries = parts.map((part) => createEntry(file, part));
  importQueue.set(importQueue.get().flatMap((entry) => (entry.id === id ? entries : [entry])));
  await previewAll(entries);
}

/** Returns the name of the file, with that of its sheet or part if it has several. */
export function nameOf({ file, part }: QueuedFile): string {
  return part === undefined ? file.name : `${file.name} › ${part}`;
}

export function removeFile(id: number): void {
  importQueue.set(importQueue.get().filter((entry) => entry.id !== id));
}

/** Lets the file of an import that is being undone be imported again. */
export function forgetUpload(importNumber: number): void {
  const entry = importQueue.get().find(({ upload }) => upload?.progress?.import === importNumber);
  if (entry !== undefined) {
    updateFile(entry.id, { upload: undefined, isSelected: false });
  }
}

export function selectFile(id: number, isSelected: boolean): void {
  updateFile(id, { isSelected });
}

/** Sets how a file is read, and previews it again. A file that becomes importable by this is selected. */
export async function changeOptions(id: number, options: UploadOptions): Promise<void> {
  const entry = findFile(id);
  if (entry === undefined) {
    return;
  }
  const importNumber = entry.upload?.progress?.import ?? entry.importNumber;
  updateFile(id, { options, importNumber, isPreviewing: true, upload: undefined });
  let outcome: Partial<QueuedFile>;
  try {
    const text = await toTextFile(entry.file);
    // The file may have been removed during its conversion, as by signing out.
    if (findFile(id) === undefined) {
      return;
    }
    let preview = await client.imports.preview(text, { ...options, part: entry.part });
    if (entry.part === undefined && preview.parts?.length) {
      return await splitIntoParts(entry, preview.parts);
    }
    if (preview.orders?.is_complete === false && (!preview.problem || preview.orders.questions.length > 0)) {
      preview = await addUpOrders(entry, text, options, preview);
    }
    outcome = { preview, previewError: undefined, questions: listQuestions(entry.questions, options, preview) };
    if (entry.preview === undefined) {
      outcome.skipReason = findSkipReason(entry.part ?? entry.file.name, preview);
    }
    if (!canImport(entry)) {
      outcome.isSelected = !preview.skip_reason;
    }
  } catch (error) {
    outcome = { previewError: error as Error };
  }
  // The options may have changed again while this preview was made.
  if (findFile(id)?.options === options) {
    updateFile(id, { ...outcome, isPreviewing: false, checkedShare: undefined });
  }
}

/** Reads the rest of a file of orders without storing it. It ends early if the file or its options are withdrawn. */
async function addUpOrders(
  { id, part }: QueuedFile,
  text: File,
  options: UploadOptions,
  first: ImportPreview,
): Promise<ImportPreview> {
  let preview = first;
  for await (const { orders, percent_done } of client.imports.upload(text, { ...options, part, check_only: true })) {
    if (findFile(id)?.options !== options) {
      break;
    }
    preview = { ...first, orders: orders?.sums.length ? orders : first.orders };
    updateFile(id, { preview, checkedShare: percent_done / 100 });
  }
  return preview;
}

function listQuestions(earlier: OrderQuestion[], options: UploadOptions, { orders }: ImportPreview): OrderQuestion[] {
  const open = orders?.questions ?? [];
  const isOpen = (question: OrderQuestion) => open.some((other) => isSameQuestion(question, other));
  const kept = earlier.filter((question) => isOpen(question) || (orders && readAnswer(question, options) !== ""));
  return [...kept, ...open.filter((question) => !kept.some((other) => isSameQuestion(question, other)))];
}

/** A file that is named like a table is not skipped just because the names of its columns are unknown. */
function findSkipReason(name: string, preview: ImportPreview): string | undefined {
  const isUnknownTable =
    preview.kind == null && /\.(csv|tsv|jsonl|ndjson|json|parquet|xlsx?|ods)(\.gz|\.zst)?$/i.test(name);
  return isUnknownTable ? undefined : (preview.skip_reason ?? undefined);
}

/** Resolves once no file waits for its preview. */
function waitForPreviews(): Promise<void> {
  return new Promise((resolve) => {
    const unsubscribe = importQueue.subscribe(check);
    function check() {
      if (!importQueue.get().some((entry) => entry.isPreviewing)) {
        unsubscribe();
        resolve();
      }
    }
    check();
  });
}

/** Imports the selected files. It ends at the first file that fails, since later files may depend on it. */
export async function startImport(): Promise<void> {
  const isChosen = (entry: QueuedFile) => entry.isSelected && canImport(entry);
  // The click on "Import" also applies the option that was being typed, whose preview decides about its file.
  const candidates = importQueue.get().filter((entry) => isChosen(entry) || (entry.isPreviewing && entry.preview));
  await waitForPreviews();
  if (runningImport !== undefined) {
    return;
  }
  const entries = importQueue.get().filter((entry) => isChosen(entry) && candidates.some(({ id }) => id === entry.id));
  entries.sort((first, second) => importRank(first) - importRank(second) || first.id - second.id);
  for (const { id } of entries) {
    updateFile(id, { upload: { state: "waiting", rejectedLines: [], notes: [] } });
  }

  runningImport = new AbortController();
  let shouldContinue = true;
  for (const entry of entries) {
    if (shouldContinue) {
      shouldContinue = await uploadFile(entry, runningImport.signal);
    } else {
      updateFile(entry.id, { upload: undefined });
    }
  }
  runningImport = undefined;
  await queryClient.invalidateQueries();
}

export function stopImport(): void {
  runningImport?.abort();
}

/** Returns true if the whole file was sent. */
async function uploadFile({ id, file, part, options }: QueuedFile, signal: AbortSignal): Promise<boolean> {
  let upload: FileUpload = { state: "running", rejectedLines: [], notes: [] };
  updateFile(id, { upload });
  try {
    for await (const progress of client.imports.upload(await toTextFile(file), { ...options, part }, { signal })) {
      const rejectedLines = [...upload.rejectedLines, ...progress.rejected].slice(0, MAX_KEPT_REJECTED_LINES);
      const notes = [...new Set([...upload.notes, ...progress.notes])];
      upload = { state: "running", progress, rejectedLines, notes };
      updateFile(id, { upload });
    }
    upload = { ...upload, state: "done" };
  } catch (error) {
    upload = signal.aborted ? { ...upload, state: "stopped" } : { ...upload, state: "failed", error: error as Error };
  }
  updateFile(id, { upload });
  return upload.state === "done";
}

function importRank(entry: QueuedFile): number {
  return IMPORT_ORDER.indexOf(entry.preview?.content ?? "");
}

function findFile(id: number): QueuedFile | undefined {
  return importQueue.get().find((entry) => entry.id === id);
}

function updateFile(id: number, change: Partial<QueuedFile>): void {
  importQueue.set(importQueue.get().map((entry) => (entry.id === id ? { ...entry, ...change } : entry)));
}
