// Text that the viewer is meant to copy, such as a command.

import { Copy } from "lucide-react";
import { Button, IconButton } from "./Button";
import { showToast } from "./Toasts";

async function copyToClipboard(text: string): Promise<void> {
  try {
    await navigator.clipboard.writeText(text);
    showToast("Copied to the clipboard.");
  } catch {
    showToast("The browser does not allow copying here. Select the text and copy it yourself.", "warning");
  }
}

export function CopyButton({ text, label = "Copy" }: { text: string; label?: string }) {
  return (
    <Button icon={Copy} onClick={() => copyToClipboard(text)}>
      {label}
    </Button>
  );
}

/** `label` says what the text is, as in "the command". */
export function CodeBlock({ text, label }: { text: string; label: string }) {
  return (
    <div className="code-block">
      <pre>{text}</pre>
      <IconButton icon={Copy} label={`Copy ${label}`} onClick={() => copyToClipboard(text)} />
    </div>
  );
}
