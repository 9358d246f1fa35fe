// The catalog, a page at a time, with a search by the start of an id.

import type { Item } from "@docent/client";
import { ChevronLeft, ChevronRight, Package, SearchX } from "lucide-react";
import { useState } from "react";
import { client } from "@/api/client";
import { usePolled } from "@/api/usePolled";
import { ItemLink } from "@/catalog/ItemLink";
import { BlockedPicturesHint, ItemPicture } from "@/catalog/ItemPicture";
import { findPictureUrl } from "@/catalog/pictures";
import { formatCount, NO_VALUE } from "@/lib/format";
import { hrefTo } from "@/lib/route";
import { useDebounced } from "@/lib/useDebounced";
import { Age, Card, type Column, EmptyState, IconButton, LinkButton, Loaded, Table, TextField } from "@/ui";
import { ItemStatusBadge } from "./ItemStatus";

const PAGE_SIZE = 20;

export function ItemsTab() {
  const [searchText, setSearchText] = useState("");
  const prefix = useDebounced(searchText);
  // A cursor is valid only for its prefix. The list has the cursor of every page after the first that was opened.
  const [paging, setPaging] = useState<{ prefix: string; cursors: string[] }>({ prefix, cursors: [] });
  const cursors = paging.prefix === prefix ? paging.cursors : [];
  const query = { prefix: prefix || undefined, limit: PAGE_SIZE, cursor: cursors.at(-1) };
  const page = usePolled(["items", query], (signal) => client.items.list(query, { signal }), {
    intervalMs: false,
    keepsPreviousData: true,
  });
  const nextCursor = page.data?.next_cursor;

  function showNextPage() {
    // While a page loads, the cursor is still that of the page before.
    if (nextCursor && nextCursor !== query.cursor) {
      setPaging({ prefix, cursors: [...cursors, nextCursor] });
    }
  }

  return (
    <>
      <Card isFlush>
        <div className="data-toolbar">
          <TextField
            type="search"
            label="Find items by id"
            isLabelHidden
            placeholder="Find by id or its beginning"
            value={searchText}
            onChange={setSearchText}
          />
          <Age of={page} />
        </div>
        <Loaded from={page}>{({ items }) => <ItemTable items={items} prefix={prefix} />}</Loaded>
        {(cursors.length > 0 || nextCursor) && (
          <div className="table-pager">
            Page {cursors.length + 1}
            <IconButton
              icon={ChevronLeft}
              label="Previous page"
              disabled={cursors.length === 0}
              onClick={() => setPaging({ prefix, cursors: cursors.slice(0, -1) })}
            />
            <IconButton icon={ChevronRight} label="Next page" disabled={!nextCursor} onClick={showNextPage} />
          </div>
        )}
      </Card>
      <BlockedPicturesHint items={page.data?.items ?? []} />
    </>
  );
}

function ItemTable({ items, prefix }: { items: Item[]; prefix: string }) {
  const hasPictures = items.some(findPictureUrl);
  const columns: Column<Item>[] = [
    { header: "Id", cell: (item) => <code className="data-id">{item.item_id}</code> },
    {
      header: "Item",
      cell: (item) => (
        <div className="item-cell">
          {hasPictures && <ItemPicture item={item} />}
          <ItemLink id={String(item.item_id)} title={item.title} />
        </div>
      ),
    },
    {
      header: "Categories",
      isSecondary: true,
      cell: (item) => <span className="muted">{item.categories?.join(", ") || NO_VALUE}</span>,
    },
    {
      header: "Events",
      kind: "number",
      isSecondary: true,
      cell: (item) => (item.events == null ? NO_VALUE : formatCount(item.events)),
    },
    { header: "Status", cell: (item) => <ItemStatusBadge item={item} /> },
  ];
  return (
    <Table
      label="Items"
      columns={columns}
      rows={items}
      rowKey={(item) => String(item.item_id)}
      empty={<NoItems prefix={prefix} />}
    />
  );
}

function NoItems({ prefix }: { prefix: string }) {
  if (prefix !== "") {
    return (
      <EmptyState icon={SearchX} title="No item has such an id">
        No id begins with “{prefix}”. The search is case-sensitive and does not look at titles.
      </EmptyState>
    );
  }
  return (
    <EmptyState
      icon={Package}
      title="The catalog is empty"
      action={<LinkButton href={hrefTo(["data"])}>Import a file</LinkButton>}
    >
      Items appear here when you import a catalog, or events that name them.
    </EmptyState>
  );
}
