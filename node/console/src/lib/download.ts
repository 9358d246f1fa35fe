// Saves text as a file on the viewer's computer.

/** Some browsers read the file only after the viewer has confirmed the download. */
const FILE_LIFETIME_MS = 60_000;

export function saveFile(name: string, text: string, type: string): void {
  const link = document.createElement("a");
  link.download = name;
  link.href = URL.createObjectURL(new Blob([text], { type }));
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), FILE_LIFETIME_MS);
}
