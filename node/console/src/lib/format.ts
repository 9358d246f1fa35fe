// Formats numbers, times and lists for people. The console is in English, so numbers are too.

/** Stands for a value that is not known. */
export const NO_VALUE = "–";

const LOCALE = "en-US";
const countFormat = new Intl.NumberFormat(LOCALE, { maximumFractionDigits: 0 });
const compactFormat = new Intl.NumberFormat(LOCALE, { notation: "compact", maximumSignificantDigits: 3 });
const amountFormat = new Intl.NumberFormat(LOCALE, { minimumFractionDigits: 2, maximumFractionDigits: 2 });
const timeFormat = new Intl.DateTimeFormat(LOCALE, { dateStyle: "medium", timeStyle: "short", hourCycle: "h23" });
const dayFormat = new Intl.DateTimeFormat(LOCALE, { dateStyle: "medium", timeZone: "UTC" });
const listFormat = new Intl.ListFormat("en-GB");

/** Formats a whole number, as in "12,345". */
export function formatCount(count: number): string {
  return countFormat.format(count);
}

/** Formats a number with three significant digits, as in "12.3K" or "0.0412". */
export function formatCompact(value: number): string {
  return compactFormat.format(value);
}

/** Formats an amount of money without its currency, as in "1,234.50". */
export function formatAmount(amount: number): string {
  return amountFormat.format(amount);
}

/** Formats a catalog's price with at least two decimals, as in "13.50". Anything but a number stays as it is. */
export function formatPrice(price: unknown): string {
  const text = String(price);
  const [, whole, fraction = ""] = /^(-?\d+)(?:\.(\d+))?$/.exec(text) ?? [];
  return whole === undefined ? text : `${whole}.${fraction.padEnd(2, "0")}`;
}

/** Names a currency, or the amounts that state none. */
export function formatCurrency(code: string | null | undefined): string {
  return code ?? "no currency";
}

/** Formats a share from 0 to 1, as in "12.5%". */
export function formatPercent(share: number, decimals = 0): string {
  return `${(share * 100).toFixed(decimals)}%`;
}

/** Formats a relative change with its sign, as in "+12.5%". */
export function formatChange(share: number, decimals = 1): string {
  return `${share < 0 ? "−" : "+"}${formatPercent(Math.abs(share), decimals)}`;
}

/** Formats a size, as in "1.5 MiB". */
export function formatBytes(bytes: number): string {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), units.length - 1);
  return `${(bytes / 1024 ** power).toFixed(power === 0 ? 0 : 1)} ${units[power]}`;
}

/** Formats a length of time in its largest whole unit, as in "45 s", "12 min", "3 h" or "2 days". */
export function formatDuration(seconds: number): string {
  if (seconds < 90) {
    return `${Math.round(seconds)} s`;
  }
  if (seconds < 90 * 60) {
    return `${Math.round(seconds / 60)} min`;
  }
  if (seconds < 48 * 3600) {
    return `${Math.round(seconds / 3600)} h`;
  }
  return pluralize(Math.round(seconds / 86_400), "day");
}

/** Formats a short time, as in "4.2 ms" or "1.5 s". */
export function formatMillis(millis: number): string {
  return millis < 1000 ? `${formatCompact(millis)} ms` : `${formatCompact(millis / 1000)} s`;
}

/** Formats a time relative to now, as in "3 min ago" or "in 2 days". Both are in milliseconds since 1970. */
export function formatRelativeTime(timeMs: number, nowMs: number): string {
  const secondsAgo = (nowMs - timeMs) / 1000;
  // The clocks of the browser and the cluster may differ by a few seconds.
  if (secondsAgo > -10 && secondsAgo < 2) {
    return "just now";
  }
  return secondsAgo > 0 ? `${formatDuration(secondsAgo)} ago` : `in ${formatDuration(-secondsAgo)}`;
}

/** Formats a time in the viewer's time zone, as in "Mar 1, 2026, 20:15". */
export function formatTime(timeMs: number): string {
  const time = new Date(timeMs);
  return Number.isNaN(time.getTime()) ? NO_VALUE : timeFormat.format(time);
}

/** Formats the day of a time in UTC, as in "Mar 1, 2026". */
export function formatDay(timeMs: number): string {
  return dayFormat.format(timeMs);
}

/** Joins a count and a noun, as in "1 shard" or "1,200 shards". */
export function pluralize(count: number, singular: string, plural = `${singular}s`): string {
  return `${formatCount(count)} ${count === 1 ? singular : plural}`;
}

/** Joins names, as in "101, 102 and 103". */
export function formatList(names: readonly (string | number)[]): string {
  return listFormat.format(names.map(String));
}

export function capitalize(text: string): string {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/** Turns a name of the API into a label, as in "Item id". */
export function formatName(name: string): string {
  return name === "sku" ? "SKU" : capitalize(name.replaceAll("_", " "));
}

/** Turns a message of the API, which starts in lower case and has no full stop, into a sentence. */
export function toSentence(message: string): string {
  const trimmed = message.trim();
  // A name such as `users/3`, `user_id` or a URL must stay as it is written elsewhere.
  const startsWithName = /^[a-z]+([_/.[@\d]|:\S|-\S*\.\w)/.test(trimmed);
  const text = startsWithName ? trimmed : capitalize(trimmed);
  return /[.!?…]$/.test(text) ? text : `${text}.`;
}
