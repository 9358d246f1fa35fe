// The entry point of `row.js`, which shops include in their own pages; see docs/rows.md. It defines `<docent-row>`, and
// puts one in the place of a script tag that names a scenario.

import { warn } from "./api";
import { RowElement } from "./RowElement";
import { followConsent } from "./visitor";

const ELEMENT_NAME = "docent-row";

function start(script: HTMLOrSVGScriptElement | null): void {
  if (!(script instanceof HTMLScriptElement)) {
    warn('load row.js with a script tag that does not have type="module"');
    return;
  }
  const { consent, ...rowOptions } = script.dataset;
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
  if (rowOptions.scenario !== undefined) {
    if (script.closest("body") === null) {
      warn("move the script tag into the body, to where the row should appear");
      return;
    }
    const row = document.createElement(ELEMENT_NAME);
    Object.assign(row.dataset, rowOptions);
    script.after(row);
  }
}

start(document.currentScript);
