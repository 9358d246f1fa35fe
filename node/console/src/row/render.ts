// Builds the elements of a row. Anybody may have written the catalog, so its text becomes only text nodes, and its
// addresses are used only with HTTP or HTTPS.

import type { RecommendResponse } from "@docent/client";
import { warn } from "./api";
import { CURRENCY_ATTRIBUTES, LINK_ATTRIBUTES, PICTURE_ATTRIBUTES } from "./attributes";

type ListedItem = RecommendResponse["items"][number];

/** Returns a section with one `li` for each item. The options and the language are those of `host`. */
export function renderRow({ items, source_item }: RecommendResponse, host: HTMLElement): HTMLElement {
  const section = createPart("section", "row");
  const heading = fillHeading(host.dataset.heading ?? "", source_item);
  section.setAttribute("aria-label", heading || "Recommendations");
  if (heading) {
    section.append(createPart("h2", "heading", heading));
  }

  const list = section.appendChild(createPart("ul", "list"));
  // Safari does not announce a list without bullets otherwise.
  list.setAttribute("role", "list");
  const hasPictures = items.some((item) => findUrl(item, PICTURE_ATTRIBUTES) !== undefined);
  list.classList.toggle("text-only", !hasPictures);
  for (const item of items) {
    const card = renderCard(item, host);
    if (hasPictures) {
      card.prepend(renderPicture(item));
    }
    list.append(createPart("li", "item", card));
  }
  if (list.querySelector("a:not([href])")) {
    warn("some items have no link; set data-link, or let the key include the attribute link");
    // The keyboard could not scroll to those items otherwise.
    list.tabIndex = 0;
  }
  return section;
}

/** Replaces `{title}` by that of the list's source item. A fallback has none, and gets no such heading. */
function fillHeading(template: string, source: RecommendResponse["source_item"]): string {
  if (!template.includes("{title}")) {
    return template;
  }
  return source ? template.split("{title}").join(source.title?.trim() || String(source.item_id)) : "";
}

function renderCard(item: ListedItem, host: HTMLElement): HTMLElement {
  const card = createPart("a", "link", createPart("span", "title", item.item?.title?.trim() || item.id));
  const href = findUrl(item, LINK_ATTRIBUTES) ?? fillLinkTemplate(host.dataset.link ?? "", item);
  if (href !== undefined) {
    card.href = href;
  }
  // Browsers do not scroll to a focused element that is partly in view.
  card.addEventListener("keyup", (event) => {
    if (event.key === "Tab") {
      card.scrollIntoView({ block: "nearest", inline: "nearest" });
    }
  });
  if (item.progress != null) {
    card.appendChild(createPart("progress", "progress")).value = item.progress;
  }
  if (readAttribute(item, "price") !== "") {
    card.append(renderPrice(item, host));
  }
  if (item.main_reason && item.main_reason.kind !== "none") {
    const reason = card.appendChild(createPart("span", "reason", item.main_reason.text));
    reason.lang = "en";
  }
  return card;
}

/** The frame keeps its size without a picture, so that titles stay aligned and nothing moves while pictures load. */
function renderPicture(item: ListedItem): HTMLElement {
  const frame = createPart("span", "frame");
  const url = findUrl(item, PICTURE_ATTRIBUTES);
  if (url !== undefined) {
    const picture = frame.appendChild(createPart("img", "picture"));
    // The title is in the same link, and a screen reader should say it once.
    picture.alt = "";
    picture.loading = "lazy";
    picture.referrerPolicy = "strict-origin";
    picture.onerror = () => picture.remove();
    picture.src = url;
  }
  return frame;
}

function renderPrice(item: ListedItem, host: HTMLElement): HTMLElement {
  const currency = CURRENCY_ATTRIBUTES.map((name) => readAttribute(item, name)).find(Boolean) ?? host.dataset.currency;
  const locale = host.closest("[lang]")?.getAttribute("lang") || undefined;
  const price = readAttribute(item, "price");
  const regularPrice = readAttribute(item, "regular_price");
  const element = createPart("span", "price", formatPrice(price, currency, locale));
  if (Number(regularPrice) > Number(price)) {
    element.append(" ", createPart("del", "regular-price", formatPrice(regularPrice, currency, locale)));
  }
  return element;
}

function formatPrice(price: string, currency: string | undefined, locale: string | undefined): string {
  if (!Number.isFinite(Number(price))) {
    return price;
  }
  try {
    const format: Intl.NumberFormatOptions = currency ? { style: "currency", currency } : { minimumFractionDigits: 2 };
    return Number(price).toLocaleString(locale, format);
  } catch {
    // The currency or the page's language is not a valid code.
    return `${price} ${currency ?? ""}`;
  }
}

/** Replaces `{id}` and the names of attributes in braces. Returns nothing if the item lacks one of them. */
function fillLinkTemplate(template: string, item: ListedItem): string | undefined {
  let isComplete = true;
  const address = template.replace(/\{([^{}]+)\}/g, (_, name: string) => {
    const value = name === "id" ? item.id : readAttribute(item, name);
    isComplete &&= value !== "";
    return encodeURIComponent(value);
  });
  return isComplete ? toWebUrl(address) : undefined;
}

function findUrl(item: ListedItem, attributes: string[]): string | undefined {
  return attributes.map((name) => toWebUrl(readAttribute(item, name))).find(Boolean);
}

function toWebUrl(address: string): string | undefined {
  try {
    const url = new URL(address, document.baseURI);
    return address !== "" && ["http:", "https:"].includes(url.protocol) ? url.href : undefined;
  } catch {
    return undefined;
  }
}

/** Returns an attribute's first value as text, which is empty if there is none. */
function readAttribute({ item }: ListedItem, name: string): string {
  const [value] = [item?.attributes?.[name]].flat();
  return String(value ?? "").trim();
}

/** Creates an element that the page can style as `docent-row::part(NAME)`. */
function createPart<Tag extends keyof HTMLElementTagNameMap>(tag: Tag, name: string, ...content: (Node | string)[]) {
  const element = document.createElement(tag);
  element.part.add(name);
  element.append(...content);
  return element;
}
