// Converts a schedule's interval as people write it to the API's, which has no days or weeks.

const HOURS_PER_UNIT: Record<string, number> = { d: 24, w: 7 * 24 };

/** Turns "7d", "1 week" or "1d 12h" into hours. Any other text stays as it is, for the server to judge. */
export function toApiInterval(text: string): string {
  const [, count, unit = "", extraHours = 0] = /^(\d+) ?(d|w)(?:ays?|eeks?)?(?: ?(\d+)h)?$/.exec(text) ?? [];
  return count === undefined ? text : `${Number(count) * HOURS_PER_UNIT[unit]! + Number(extraHours)}h`;
}
