// The item attributes that a row shows. Each list is in order of preference.

export const PICTURE_ATTRIBUTES = [
  "thumbnail",
  "image",
  "image_url",
  "image_link",
  "images",
  "picture",
  "poster",
  "photo",
];
export const LINK_ATTRIBUTES = ["link", "url"];
export const CURRENCY_ATTRIBUTES = ["price_currency", "currency"];

/** What a key must list, so that rows have pictures, links and prices. */
export const ROW_ATTRIBUTES = ["price", "regular_price"].concat(
  CURRENCY_ATTRIBUTES,
  LINK_ATTRIBUTES,
  PICTURE_ATTRIBUTES,
);

/** What a key must list, so that rows can have reasons. */
export const REASON_ATTRIBUTE = "docent.reason";
