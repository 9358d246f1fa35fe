// The time and the attempts that one call may use, and waiting in a way that a signal can interrupt.

const MIN_BACKOFF_MS = 50;
const MAX_BACKOFF_MS = 2000;
/** `setTimeout` fires at once if its delay is longer. */
const MAX_TIMER_DELAY_MS = 2 ** 31 - 1;

/** Options that every call accepts as its last argument. */
export interface CallOptions {
  /** Aborts the call, which then rejects with the signal's reason. A write may still be applied. */
  signal?: AbortSignal | undefined;
  /** Replaces the client's `timeoutMs` for this call. */
  timeoutMs?: number | undefined;
  /** Replaces the client's `maxAttempts` for this call. */
  maxAttempts?: number | undefined;
}

/** The client's values for the options that a call leaves out. */
export interface CallDefaults {
  timeoutMs: number;
  maxAttempts: number;
}

/** What is left of one call's limits. Retries of a whole request and of some of its entries share it. */
export class CallBudget implements CallOptions {
  readonly signal: AbortSignal | undefined;
  readonly timeoutMs: number;
  readonly maxAttempts: number;
  readonly #deadlineMs: number;
  #attemptCount = 0;
  #backoffMs = MIN_BACKOFF_MS;

  /** Starts the call's clock. Throws a `RangeError` for a limit that is not positive. */
  constructor(options: CallOptions, defaults: CallDefaults) {
    this.signal = options.signal;
    this.timeoutMs = checkPositive("timeoutMs", options.timeoutMs ?? defaults.timeoutMs);
    this.maxAttempts = checkPositive("maxAttempts", options.maxAttempts ?? defaults.maxAttempts);
    this.#deadlineMs = performance.now() + this.timeoutMs;
  }

  get remainingMs(): number {
    return Math.max(0, this.#deadlineMs - performance.now());
  }

  /** Whether there is time for another attempt, and the limit on attempts allows it. */
  get canRetry(): boolean {
    // Timers are exact only to a millisecond, so one that was set to the deadline may fire just before it.
    return this.#attemptCount < this.maxAttempts && this.remainingMs > 2;
  }

  countAttempt(): void {
    this.#attemptCount++;
  }

  /**
   * Waits before a retry: for an exponential backoff with jitter, and at least for `requestedMs`. Returns false at
   * once if no attempt could follow.
   */
  async backOff(requestedMs = 0): Promise<boolean> {
    const delayMs = Math.max(requestedMs, this.#backoffMs * (0.5 + Math.random() / 2));
    // An attempt without time to succeed would only replace the real error with a timeout.
    if (!this.canRetry || delayMs + MIN_BACKOFF_MS >= this.remainingMs) {
      return false;
    }
    this.#backoffMs = Math.min(2 * this.#backoffMs, MAX_BACKOFF_MS);
    await sleep(delayMs, this.signal);
    return true;
  }
}

/** Returns `value`, or throws a `RangeError` that names the option. `Infinity` is allowed. */
export function checkPositive(name: string, value: number): number {
  if (typeof value !== "number" || !(value > 0)) {
    throw new RangeError(`${name} is ${value}; it must be a positive number`);
  }
  return value;
}

/**
 * Runs `action` with a signal that is aborted when `signal` is, or after `limitMs`. A signal from `AbortSignal.any`
 * would stay tied to `signal` after the action, so a long-lived `signal` would keep every finished request in memory.
 */
export async function withTimeLimit<T>(
  limitMs: number,
  signal: AbortSignal | undefined,
  action: (limitedSignal: AbortSignal) => Promise<T>,
): Promise<T> {
  signal?.throwIfAborted();
  const controller = new AbortController();
  const abort = () => controller.abort();
  const timer = setTimeout(abort, Math.min(limitMs, MAX_TIMER_DELAY_MS));
  signal?.addEventListener("abort", abort);
  try {
    return await action(controller.signal);
  } finally {
    clearTimeout(timer);
    signal?.removeEventListener("abort", abort);
  }
}

/** Returns the value of `promise`, or undefined if `limitMs` pass first. Rejects with the reason of `signal`. */
export async function waitAtMost<T>(
  promise: Promise<T>,
  limitMs: number,
  signal: AbortSignal | undefined,
): Promise<T | undefined> {
  const value = await withTimeLimit(limitMs, signal, (limitedSignal) => {
    const ended = new Promise<undefined>((resolve) =>
      limitedSignal.addEventListener("abort", () => resolve(undefined)),
    );
    return Promise.race([promise, ended]);
  });
  signal?.throwIfAborted();
  return value;
}

/** Waits for `delayMs`. Rejects with the reason of `signal`. */
export async function sleep(delayMs: number, signal: AbortSignal | undefined): Promise<void> {
  await waitAtMost(new Promise<never>(() => {}), delayMs, signal);
}
