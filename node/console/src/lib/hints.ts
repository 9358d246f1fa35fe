// Rewrites the API's hints, which are shared with the command line, so that they name the console's controls.

import { formatName } from "./format";

/** The first rules apply first. A command for which the console has no control, such as a recovery, stays as it is. */
const REWRITES: [RegExp, string][] = [
  // These clauses offer what an upload cannot do.
  [/(; [^;]*--(format|attributes)\b[^;]*| or --timestamp|, unless --merge-visitors is given)/g, ""],
  [/--sql .*/, "`docent import`, which prints a query for this file"],
  [/; see `docent schema --help`/, ""],
  [/--store [A-Z]+/, "`store`"],
  [/ \(--timestamp\)/, ""],
  [/--context keeps/, "“Keep as context” under “More options” keeps"],
  [/--context /, "the context column "],
  [/--map\b/, "the mapping"],
  [/query it as a local file: .*/, "export a table as CSV first, or query it with `docent import`"],
  [/add --no-header and give column numbers from 1/, "untick “The first line names the columns” under “More options”"],
  [/” --type (\w+)/, "” and $1 as --type"],
  [/--unrated (-?[\w.]+)/, "$1 as “Value for not rated” under “More options”"],
  [/(use )?--confirm-reading/, "tick “Import it as it is read”"],
  [/--type\b/, "“Type of all events” under “More options”"],
  [/--encoding\b/, "“Encoding” under “More options”"],
  [/--time-format\b/, "“Format of dates” under “More options”"],
  [/give their format$/, "enter “Format of dates” under “More options”"],
  [/--items-max\b/, "the advanced setting `items_max`"],
  [/--history-max\b/, "`history_max`"],
  [/--(dim|neighbours)\b/g, "`$1`"],
  [/run `docent train` without --algorithm/, "choose “Train a model” under Models, and keep the default algorithm"],
  [/run `docent train`/, "choose “Train a model” under Models"],
  [/(with|in|in the file passed to) `docent schema (apply|show)( FILE)?`/g, "under Data › Schema"],
  [/currency and exchange_rates in the schema/, "a currency and rates under Data › Schema"],
  [/with `docent imports undo( NUMBER)?`/, "with “Undo” under Data › Import"],
  [/(import a file|import the catalog) with `docent import \w+`/, "$1 by dropping it on this page"],
  [/with `docent items take-down`/, "with “Take down” on its page"],
  [/`docent models rollback`/, "“Roll back” under Models"],
  [/`docent models activate \w+ --force`/, "“Activate” and “Force the activation” under Models"],
  [/with `docent shards (split|cancel) SHARD`/, "by selecting it under Cluster"],
  [/run `docent nodes remove ID`/, "select it under Cluster and remove it"],
  [/(see|in|with) `docent (status|shards list)`/, "$1 the page Cluster"],
  [/`docent explain`/, "“Why not…”"],
];

/** The console edits only the orders and event types of the schema, so a hint about another part needs its command. */
const OTHER_SCHEMA_PARTS = /(\[(collector|\w+_attributes|ancillary_items)\]|attribute).*`docent schema apply/;

export function nameControls(message: string): string {
  if (OTHER_SCHEMA_PARTS.test(message)) {
    return message;
  }
  let text = message.replace(/--map (?:'([\w.]+)=([^']+)'|([\w.]+)=([^\s:;,]+))/g, (_, ...groups) =>
    describeMapping(groups[0] ?? groups[2], groups[1] ?? groups[3]),
  );
  for (const [pattern, replacement] of REWRITES) {
    text = text.replace(pattern, replacement);
  }
  return text;
}

function describeMapping(field: string, column: string): string {
  const isPlaceholder = column === "NAME" || column === "COLUMN";
  return isPlaceholder ? `the field “${formatName(field)}”` : `${column} as “${formatName(field)}”`;
}
