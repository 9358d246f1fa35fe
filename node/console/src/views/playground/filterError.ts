// Finds the place in a filter that the server's error message names.

/** The line with the mistake, split at the mistake. */
export interface FilterMistake {
  before: string;
  /** The character at the column, or nothing if the filter ends too early. */
  at: string;
  after: string;
}

/** Returns undefined if the message does not begin with a position, such as "line 2, column 5: ". */
export function locateMistake(filter: string, message: string): FilterMistake | undefined {
  const position = /^(?:line (\d+), )?column (\d+): /i.exec(message);
  if (position === null) {
    return undefined;
  }
  const line = filter.split("\n")[Number(position[1] ?? 1) - 1] ?? "";
  // The server counts code points, whereas the indexes of a string count UTF-16 units.
  const characters = Array.from(line);
  const index = Number(position[2]) - 1;
  return {
    before: characters.slice(0, index).join(""),
    at: characters[index] ?? "",
    after: characters.slice(index + 1).join(""),
  };
}
