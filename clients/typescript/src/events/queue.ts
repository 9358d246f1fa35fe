// The bounded queue behind `events.track`. It sends one batch at a time in the background. An event leaves the queue
// only when the cluster has given it an outcome, or when it is reported as dropped.

import { indexIn, splitIntoBatches } from "../batches.js";
import { ApiError, DocentError, isTransient, TimeoutError, type DeliveryError } from "../errors.js";
import type * as api from "../generated/openapi.js";
import { isPage, isPageHidden } from "../page.js";
import type { Platform } from "../platform.js";
import { CallBudget, checkPositive, waitAtMost, type CallDefaults, type CallOptions } from "../transport/budget.js";
import { countEvents, LossReporter } from "./losses.js";
import { canPack } from "./packing.js";
import type { EventInput, EventSender, Outcomes, PreparedEvent } from "./sender.js";

/** The bounds of the pause after a batch has used up the limits of a whole call. */
const MIN_RETRY_PAUSE_MS = 1000;
const MAX_RETRY_PAUSE_MS = 300_000;
/** Browsers allow 64 KiB for all requests that outlive a page. The rest is left to the page's other scripts. */
const MAX_KEEPALIVE_BYTES = 56_000;
/** The most event types about which a warning is logged. */
const MAX_WARNED_TYPES = 100;

/** How `events.track` batches events. */
export interface QueueOptions {
  /** The most events in one request, up to 1,000. Default: 1,000, or 100 with a browser's credential. */
  batchSize?: number | undefined;
  /** How long an event waits for others, in milliseconds. Default: 200. */
  flushIntervalMs?: number | undefined;
  /** The most events that wait in memory. Default: 100,000. */
  maxQueuedEvents?: number | undefined;
  /** For how long a batch is retried before it is dropped, in milliseconds. Default: five minutes. */
  maxRetryMs?: number | undefined;
  /**
   * Receives the events that were dropped because the cluster rejected them, could not be reached in time, or the
   * queue was full. By default the reason is logged, and the next `flush` or `close` throws.
   */
  onError?: ((error: DeliveryError) => void) | undefined;
}

/** What has become of the events that were passed to `events.track`. */
export interface QueueCounts {
  /** Waiting, or being sent. */
  queued: number;
  /** Stored. With a browser's credential this includes the ignored ones, because the cluster does not tell. */
  delivered: number;
  /** Not stored, because of an opt-out, an erasure or the retention period. */
  ignored: number;
  /** Reported as a `DeliveryError`. */
  dropped: number;
}

interface QueuedEvent extends PreparedEvent {
  /** Its position among all events that were ever queued. */
  sequence: number;
  queuedMs: number;
  firstSentMs?: number;
  /** Whether it is in a request that outlives the page. */
  isInKeepalive?: boolean;
}

export class EventQueue {
  readonly #sender: EventSender;
  readonly #platform: Platform;
  readonly #callDefaults: CallDefaults;
  readonly #nodeCount: number;
  readonly #losses: LossReporter;
  readonly #batchSize: number;
  readonly #flushIntervalMs: number;
  readonly #maxQueuedEvents: number;
  readonly #maxRetryMs: number;

  /** The events without an outcome, oldest first. */
  readonly #entries = new Set<QueuedEvent>();
  /** Functions that are called whenever events have left the queue. */
  readonly #progressListeners = new Set<() => void>();
  readonly #warnedTypes = new Set<string>();
  #nextSequence = 0;
  #deliveredCount = 0;
  #ignoredCount = 0;
  #keepaliveBytes = 0;
  #isClosed = false;
  /** Whether `#sendDueBatches` is running. */
  #isSending = false;
  #currentBatch: AbortController | undefined;
  /** The current batch if it is deferred. Aborting it leaves its events in the queue, for the next batch. */
  #deferredBatch: AbortController | undefined;
  #cancelTimer: (() => void) | undefined;
  #stopWatchingShutdown: (() => void) | undefined;

  /** Throws a `RangeError` for an option that is not positive. */
  constructor(sender: EventSender, platform: Platform, options: QueueOptions & CallDefaults & { nodeCount: number }) {
    this.#sender = sender;
    this.#platform = platform;
    this.#callDefaults = options;
    this.#nodeCount = options.nodeCount;
    this.#losses = new LossReporter(options.onError, platform);
    this.#batchSize = checkPositive("batchSize", options.batchSize ?? 1000);
    this.#flushIntervalMs = checkPositive("flushIntervalMs", options.flushIntervalMs ?? 200);
    this.#maxQueuedEvents = checkPositive("maxQueuedEvents", options.maxQueuedEvents ?? 100_000);
    this.#maxRetryMs = checkPositive("maxRetryMs", options.maxRetryMs ?? 300_000);
  }

  get counts(): QueueCounts {
    const dropped = this.#losses.droppedCount;
    return { queued: this.#entries.size, delivered: this.#deliveredCount, ignored: this.#ignoredCount, dropped };
  }

  /** Queues an event, or reports it as dropped and returns false if the queue is full. */
  add(input: EventInput): boolean {
    const prepared = this.#prepare(input);
    this.#requireOpen();
    if (!this.#hasRoom()) {
      this.#losses.reportOverflow(prepared.event);
      return false;
    }
    this.#enqueue(prepared);
    return true;
  }

  /** Queues an event as soon as there is room. */
  async addOrWait(input: EventInput, options: CallOptions): Promise<void> {
    const prepared = this.#prepare(input);
    const budget = new CallBudget(options, this.#callDefaults);
    budget.signal?.throwIfAborted();
    // Another caller may take the room before this one continues.
    while (!this.#hasRoom()) {
      if (!(await this.#waitUntil(() => this.#hasRoom(), budget))) {
        throw new TimeoutError(`the queue of events stayed full for ${budget.timeoutMs} ms; check the cluster`);
      }
    }
    this.#requireOpen();
    this.#enqueue(prepared);
  }

  /** Waits until the events that are queued now have left the queue. */
  async flush(options: CallOptions): Promise<void> {
    const budget = new CallBudget(options, this.#callDefaults);
    if (!(await this.#waitForQueuedEvents(budget))) {
      const waiting = countEvents(this.#entries.size);
      throw new TimeoutError(`the queue still holds ${waiting} after ${budget.timeoutMs} ms; delivery continues`);
    }
    this.#losses.throwIfUnhandled();
  }

  /** Refuses further events, sends the queued ones, and drops those that are left when the time is up. */
  async close(options: CallOptions): Promise<void> {
    this.#isClosed = true;
    await this.#drain(new CallBudget(options, this.#callDefaults), "the client was closed");
    this.#losses.throwIfUnhandled();
  }

  #prepare(input: EventInput): PreparedEvent {
    return { ...this.#sender.prepare(input), shouldPack: canPack(input) };
  }

  #requireOpen(): void {
    if (this.#isClosed) {
      throw new DocentError("the client is closed, and queues no more events");
    }
  }

  #hasRoom(): boolean {
    return this.#entries.size < this.#maxQueuedEvents;
  }

  #oldest(): QueuedEvent | undefined {
    return this.#entries.values().next().value;
  }

  #enqueue(prepared: PreparedEvent): void {
    this.#entries.add({ ...prepared, sequence: this.#nextSequence++, queuedMs: performance.now() });
    this.#stopWatchingShutdown ??= this.#platform.watchShutdown({
      onPageHidden: () => this.#sendWithKeepalive(),
      onProcessIdle: () => void this.#drain(new CallBudget({}, this.#callDefaults), "the process ended"),
      onProcessExit: () => this.#dropAll("the process exited before they were sent; await client.close() first"),
    });
    if (!isPassive(prepared)) {
      this.#deferredBatch?.abort();
    }
    if (isPageHidden()) {
      // The page may be in the middle of being left, in which case only microtasks still run.
      queueMicrotask(() => this.#sendWithKeepalive());
    }
    if (this.#entries.size === this.#batchSize) {
      void this.#sendDueBatches();
    } else {
      this.#startTimer();
    }
  }

  #startTimer(): void {
    if (!this.#isSending) {
      this.#cancelTimer ??= this.#platform.startBackgroundTimer(
        () => void this.#sendDueBatches(),
        this.#flushIntervalMs,
      );
    }
  }

  #stopTimer(): void {
    this.#cancelTimer?.();
    this.#cancelTimer = undefined;
  }

  /** Sends one batch, and further ones for as long as they are due. Does nothing if that is already under way. */
  async #sendDueBatches(): Promise<void> {
    if (this.#isSending) {
      return;
    }
    this.#stopTimer();
    this.#isSending = true;
    do {
      await this.#sendOldestBatch();
    } while (this.#isBatchDue());
    this.#isSending = false;
    if (this.#entries.size > 0) {
      this.#startTimer();
    }
  }

  #isBatchDue(): boolean {
    const oldest = this.#oldest();
    if (!oldest) {
      return false;
    }
    const isAwaited = this.#progressListeners.size > 0;
    const hasWaited = performance.now() - oldest.queuedMs >= this.#flushIntervalMs;
    return isAwaited || hasWaited || this.#entries.size >= this.#batchSize;
  }

  /** Never rejects. */
  async #sendOldestBatch(): Promise<void> {
    this.#currentBatch = new AbortController();
    const { signal } = this.#currentBatch;
    const [batch = []] = this.#splitIntoBatches(this.#entries, Infinity);
    batch.forEach((entry) => (entry.firstSentMs ??= performance.now()));
    // A backend's batches are shared by many users already, and waiting for each would limit its throughput.
    const isAnythingWaiting = this.#progressListeners.size > 0 || this.#entries.size > batch.length;
    const shouldDefer = isPage() && !isAnythingWaiting && batch.every(isPassive);
    this.#deferredBatch = shouldDefer ? this.#currentBatch : undefined;
    let unanswered = batch;
    try {
      const warnings = await this.#sender.send(batch, { signal, shouldDefer }, (outcomes) => {
        unanswered = unanswered.filter((entry) => !outcomes.has(entry));
        this.#recordOutcomes(outcomes);
      });
      this.#logWarnings(warnings);
    } catch (error) {
      if (!signal.aborted) {
        await this.#handleFailedRequest(unanswered, error);
      }
    }
  }

  #splitIntoBatches(entries: Iterable<QueuedEvent>, maxBytes: number): Iterable<QueuedEvent[]> {
    const limits = this.#sender.batchLimits;
    const maxCount = Math.min(limits.maxCount, this.#batchSize);
    const ownLimits = { maxCount, maxBytes: Math.min(limits.maxBytes, maxBytes) };
    return splitIntoBatches(entries, ownLimits, (entry) => entry.byteCount);
  }

  /** Drops the events of a failed request that should not be sent again, and pauses if the failure may pass. */
  async #handleFailedRequest(requested: QueuedEvent[], error: unknown): Promise<void> {
    const apiError = error instanceof ApiError ? error : undefined;
    if (!isTransient(error)) {
      // One malformed event fails its whole request. The others stay queued.
      const offendingIndex = indexIn(apiError?.field);
      const offending = offendingIndex === undefined ? undefined : requested[offendingIndex];
      this.#drop(offending ? [offending] : requested, error);
      return;
    }
    const earliestKeptMs = performance.now() - this.#maxRetryMs;
    const overdue = requested.filter((entry) => entry.firstSentMs! <= earliestKeptMs);
    this.#drop(overdue, error);
    const pauseMs = Math.min(Math.max(apiError?.retryAfterMs ?? 0, MIN_RETRY_PAUSE_MS), MAX_RETRY_PAUSE_MS);
    await new Promise<void>((resolve) => this.#platform.startBackgroundTimer(resolve, pauseMs));
  }

  #recordOutcomes(outcomes: Outcomes<QueuedEvent>): void {
    const rejectedByMessage = new Map<string, { error: ApiError; entries: QueuedEvent[] }>();
    for (const [entry, result] of outcomes) {
      if (result?.error) {
        const { message } = result.error;
        const rejected = rejectedByMessage.get(message) ?? { error: new ApiError(200, result.error), entries: [] };
        rejected.entries.push(entry);
        rejectedByMessage.set(message, rejected);
      } else if (this.#entries.delete(entry)) {
        const isStored = !result || result.outcome === "accepted" || result.outcome === "duplicate";
        this.#deliveredCount += isStored ? 1 : 0;
        this.#ignoredCount += isStored ? 0 : 1;
      }
    }
    for (const { entries, error } of rejectedByMessage.values()) {
      this.#drop(entries, error);
    }
    this.#announceProgress();
  }

  #logWarnings(warnings: api.EventWarning[]): void {
    for (const { type, message } of warnings) {
      if (!this.#warnedTypes.has(type) && this.#warnedTypes.size < MAX_WARNED_TYPES) {
        this.#warnedTypes.add(type);
        console.warn(`docent: ${message}`);
      }
    }
  }

  /**
   * Sends the queued events in requests that outlive the page. They stay queued until a response arrives, in case the
   * page lives on. No retry is possible once the page is gone, so a second copy goes to the next node if it fits.
   */
  #sendWithKeepalive(): void {
    // If not all events fit, the newest matter most: the last one is often the click that leaves the page.
    const newestFirst = [...this.#entries].filter((entry) => !entry.isInKeepalive).reverse();
    const batches = [...this.#splitIntoBatches(newestFirst, MAX_KEEPALIVE_BYTES / 2)];
    const doTwoCopiesFit = this.#keepaliveBytes + 2 * totalBytes(newestFirst) <= MAX_KEEPALIVE_BYTES;
    const copyCount = doTwoCopiesFit && this.#nodeCount > 1 ? 2 : 1;
    for (const batch of batches) {
      for (let copy = 0; copy < copyCount; copy++) {
        void this.#sendKeepaliveBatch(batch);
      }
    }
  }

  async #sendKeepaliveBatch(batch: QueuedEvent[]): Promise<void> {
    const byteCount = totalBytes(batch);
    if (this.#keepaliveBytes + byteCount > MAX_KEEPALIVE_BYTES) {
      return;
    }
    this.#keepaliveBytes += byteCount;
    batch.forEach((entry) => (entry.isInKeepalive = true));
    try {
      const options = { shouldOutlivePage: true, maxAttempts: 1 };
      await this.#sender.send(batch, options, (outcomes) => this.#recordOutcomes(outcomes));
    } catch {
      // The page is still alive, so the ordinary batches deliver these events or report them.
    }
    batch.forEach((entry) => (entry.isInKeepalive = false));
    this.#keepaliveBytes -= byteCount;
  }

  async #drain(budget: CallBudget, occasion: string): Promise<void> {
    try {
      await this.#waitUntil(() => this.#entries.size === 0, budget);
    } finally {
      this.#dropAll(`${occasion} before the cluster had confirmed them; check that its nodes are reachable`);
    }
  }

  #waitForQueuedEvents(budget: CallBudget): Promise<boolean> {
    const firstLaterSequence = this.#nextSequence;
    return this.#waitUntil(() => (this.#oldest()?.sequence ?? Infinity) >= firstLaterSequence, budget);
  }

  /** Sends batches without delay until `isDone`. Returns false if the time is up first. */
  async #waitUntil(isDone: () => boolean, budget: CallBudget): Promise<boolean> {
    if (isDone()) {
      return true;
    }
    const { promise: done, resolve } = Promise.withResolvers<true>();
    const listener = () => isDone() && resolve(true);
    this.#progressListeners.add(listener);
    this.#deferredBatch?.abort();
    void this.#sendDueBatches();
    try {
      return (await waitAtMost(done, budget.remainingMs, budget.signal)) ?? false;
    } finally {
      this.#progressListeners.delete(listener);
    }
  }

  #dropAll(reason: string): void {
    this.#currentBatch?.abort();
    this.#drop([...this.#entries], reason);
  }

  #drop(entries: QueuedEvent[], cause: unknown): void {
    const dropped = entries.filter((entry) => this.#entries.delete(entry));
    if (dropped.length > 0) {
      const isRejection = cause instanceof Error && !isTransient(cause);
      const mayBeStored = !isRejection && dropped.some((entry) => entry.firstSentMs !== undefined);
      const events = dropped.map((entry) => entry.event);
      this.#losses.report(events, cause, mayBeStored);
    }
    this.#announceProgress();
  }

  #announceProgress(): void {
    if (this.#entries.size === 0) {
      this.#stopTimer();
      this.#stopWatchingShutdown?.();
      this.#stopWatchingShutdown = undefined;
      // Nothing would report them if the process exited now.
      this.#losses.reportOverflowNow();
    }
    for (const listener of this.#progressListeners) {
      listener();
    }
  }
}

/** Returns whether an event only says what a page showed, so that its write may wait. */
function isPassive({ event }: PreparedEvent): boolean {
  return ["impression", "view"].includes(event.type ?? "view");
}

function totalBytes(entries: PreparedEvent[]): number {
  return entries.reduce((sum, entry) => sum + entry.byteCount, 0);
}
