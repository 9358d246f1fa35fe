// The entry point of `row.js`, which shops include in their own pages; see docs/browsers.md. It defines `<docent-row>`, and
// puts one in the place of a script tag that names a scenario.

import { warn } from "./api";
import { waitUntilParsed } from "./page";
import { RowElement } from "./RowElement";
import { followConsent } from "./visitor";

const ELEMENT_NAME = "docent-row";

async function start(script: HTMLOrSVGScriptElement | null): Promise<void> {
  if (!(script instanceof HTMLScriptElement)) {
    warn('load row.js with a script tag that does not have type="module"');
    return;
  }
  const { consent } = script.dataset;
  if (consent !== undefined) {
    // What the page's consent banner has already said takes precedence.
    document.documentElement.dataset.docentConsent ??= consent;
  }
  // A page with several tags runs this file once for each.
  if (customElements.get(ELEMENT_NAME) === undefined) {
    followConsent();
    RowElement.scriptUrl = script.src;
    customElements.define(ELEMENT_NAME, RowElement);
  }
  await waitUntilParsed();
  // Tags run at different times, so the first adds the rows of all, which can then share a request. A consent manager
  // holds a tag back by giving it another type.
  for (const tag of document.querySelectorAll("script")) {
    if (tag.src === script.src && tag.type === script.type) {
      addRow(tag);
    }
  }
}

function addRow(script: HTMLScriptElement): void {
  const { consent: _, hasRow, ...rowOptions } = script.dataset;
  if (rowOptions.scenario === undefined || hasRow !== undefined) {
    return;
  }
  if (script.closest("body") === null) {
    warn("move the script tag into the body, to where the row should appear");
    return;
  }
  script.dataset.hasRow = "";
  const row = document.createElement(ELEMENT_NAME);
  Object.assign(row.dataset, rowOptions);
  script.after(row);
}

start(document.currentScript);
