// Shows a message of the API as a sentence.

import { toSentence } from "@/lib/format";
import { nameControls } from "@/lib/hints";

/** The API puts commands and names of settings between backticks. Nothing else in the text is interpreted. */
export function ApiText({ text }: { text: string }) {
  const parts = toSentence(nameControls(text)).split("`");
  return parts.map((part, index) => (index % 2 === 1 ? <code key={index}>{part}</code> : part));
}
