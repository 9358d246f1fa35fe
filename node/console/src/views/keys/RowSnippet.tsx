// The script tag that puts a scenario's row on a page, with the choices that it depends on.

import type { CreateKeyResponse } from "@docent/client";
import { useState } from "react";
import { useScenarios } from "@/api/choices";
import { API_URL } from "@/api/client";
import { findMissingInput, toTagOptions } from "@/lists/listQuery";
import { REASON_ATTRIBUTE } from "@/row/attributes";
import { Checkbox, CodeBlock, Notice, SelectField, TextField } from "@/ui";

const CONSENT_CODE = 'document.documentElement.dataset.docentConsent = "granted"; // or "denied"';

interface RowSnippetProps {
  /** A publishable key. The cluster returns its text only when it is created. */
  created: CreateKeyResponse;
  /** Without it, the viewer chooses one of the scenarios that the key allows. */
  scenario?: string;
}

export function RowSnippet({ created: { key, secret }, scenario: fixedScenario }: RowSnippetProps) {
  const [chosenScenario, setChosenScenario] = useState<string>();
  const [heading, setHeading] = useState("You may also like");
  const [link, setLink] = useState("/products/{id}");
  const [item, setItem] = useState("");
  const [cart, setCart] = useState("");
  const [currency, setCurrency] = useState("");
  const [hasConsent, setHasConsent] = useState(false);
  const savedScenarios = useScenarios();
  const allScenarios = [...savedScenarios.keys()];
  const scenarios = key.scenarios?.length ? key.scenarios : allScenarios;
  const scenario = fixedScenario ?? chosenScenario ?? scenarios[0] ?? "SCENARIO";
  const reasons = key.attributes?.includes(REASON_ATTRIBUTE) ? "true" : "";
  const consent = hasConsent ? "granted" : "";
  const rules = savedScenarios.get(scenario) ?? {};
  const page = { itemId: item.trim(), cart: cart.trim() === "" ? [] : [cart.trim()] };
  const lacksProduct = findMissingInput(rules, page) === "product";
  const rowOptions = toTagOptions(scenario, page);
  const snippet = toScriptTag({ key: secret, ...rowOptions, heading, link, currency, reasons, consent });
  return (
    <div className="stack">
      <h3>Put a row on a page</h3>
      {fixedScenario === undefined && scenarios.length === 0 && (
        <Notice>A row shows a scenario. Create one, and write its name in place of SCENARIO.</Notice>
      )}
      {fixedScenario === undefined && scenarios.length > 0 && (
        <SelectField
          label="Scenario"
          value={scenario}
          choices={scenarios.map((name) => ({ value: name, label: name }))}
          onChange={setChosenScenario}
        />
      )}
      <div className="field-pairs">
        <TextField label="Heading" value={heading} onChange={setHeading} />
        <TextField label="Currency" placeholder="Such as EUR" value={currency} onChange={setCurrency} />
        <TextField label="Address of a product" hint="For items without a link." value={link} onChange={setLink} />
        <TextField
          label="Product of the page"
          placeholder="None"
          hint="Its id, or your template's placeholder for it."
          value={item}
          onChange={setItem}
        />
        <TextField
          label="Products in the cart"
          placeholder="None"
          hint="Their ids with commas between them, or your template's placeholder for that."
          value={cart}
          onChange={setCart}
        />
      </div>
      <Checkbox
        label="The page loads this tag only with the visitor's consent"
        hint="Without consent the row is not personal, and its clicks and orders are not counted."
        isChecked={hasConsent}
        onChange={setHasConsent}
      />
      {lacksProduct ? (
        <Notice tone="warning" title="This row needs the product of the page or the cart">
          Enter one of them to get the snippet. Without it, visitors would see{" "}
          {rules.fallback ? "only the fallback" : "no row"}.
        </Notice>
      ) : (
        <>
          <p>Paste this where the row should appear:</p>
          <CodeBlock text={snippet} label="the snippet" />
        </>
      )}
      <p>Let your consent banner run this when a visitor decides:</p>
      <CodeBlock text={CONSENT_CODE} label="the code for consent" />
      <p className="muted">
        Orders count for the row if your backend sends them for the user <code>publishable:ID</code>. The ID is in the
        cookie <code>docent_visitor</code>.
      </p>
    </div>
  );
}

/** Returns the tag with a `data-` attribute for each option that is not empty. */
function toScriptTag(options: Record<string, string>): string {
  let attributes = "";
  for (const [name, value] of Object.entries(options)) {
    if (value !== "") {
      attributes += ` data-${name}="${value.replaceAll("&", "&amp;").replaceAll('"', "&quot;")}"`;
    }
  }
  return `<script async src="${new URL("row.js", API_URL)}"${attributes}></script>`;
}
