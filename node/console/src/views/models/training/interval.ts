// Converts a schedule's interval as people write it to the API's, which has no days or weeks.

/** Turns "7d", "1 week" or "1d 12h" into hours. Any other text stays as it is, for the server to judge. */
export function toApiInterval(text: string): string {
  const [, count, unit, extraHours = 0] = /^(\d+) ?(d|w)(?:ays?|eeks?)?(?: ?(\d+)h)?$/.exec(text) ?? [];
  if (count === undefined) {
    return text;
  }
  const days = Number(count) * (unit === "w" ? 7 : 1);
  return `${24 * days + Number(extraHours)}h`;
}
