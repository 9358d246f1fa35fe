// Tests which figures a site sees.

import { expect, test } from "vitest";
import { chooseFigures, clickRate } from "./figures";

const MEDIA = { impressions: 8, clicks: 2, orders: 0, purchases: 0, revenue: 0, shop_orders: 0, shop_revenue: 0 };

test("a site sees orders and revenue only if it has some, even if no list earned them", () => {
  const totals = [MEDIA, { ...MEDIA, shop_orders: 1 }, { ...MEDIA, shop_orders: 1, shop_revenue: 5 }];
  expect(
    totals.map((total) => chooseFigures({ total, currency: null, converted_currencies: [] }).at(-1)?.label),
  ).toEqual(["Clicks", "Orders", "Revenue"]);
});

test("there is no click rate while impressions are missing", () => {
  expect([8, 1, 0].map((impressions) => clickRate({ ...MEDIA, impressions }))).toEqual([0.25, null, null]);
});

test("a currency has a figure of its own unless it is converted", () => {
  const by_currency = ["EUR", "JPY", "USD"].map((currency) => ({ currency, revenue: 7, shop_revenue: 9 }));
  const total = { ...MEDIA, revenue: 13, by_currency };
  const figures = chooseFigures({ total, currency: "EUR", converted_currencies: ["USD"] }).slice(-3);
  expect(figures.map((figure) => `${figure.label} ${figure.read(total)}`)).toEqual([
    "Clicks 2",
    "Revenue (JPY) 7",
    "Revenue (EUR) 13",
  ]);
});
