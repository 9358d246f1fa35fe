// The catalog, a page at a time, with a search by title or id.

import type { Item } from "@docent/client";
import { ChevronLeft, ChevronRight, Package, SearchX } from "lucide-react";
import { client } from "@/api/client";
import { session } from "@/api/session";
import { type Polled, usePolled } from "@/api/usePolled";
import { ItemLink } from "@/catalog/ItemLink";
import { BlockedPicturesHint, ItemPicture } from "@/catalog/ItemPicture";
import { findPictureUrl } from "@/catalog/pictures";
import { useItemSearch } from "@/catalog/useItemSearch";
import { formatCount, NO_VALUE } from "@/lib/format";
import { createKeptStore } from "@/lib/reload";
import { hrefTo } from "@/lib/route";
import { useStore } from "@/lib/store";
import { useDebounced } from "@/lib/useDebounced";
import {
  Age,
  ApiText,
  Card,
  type Column,
  EmptyState,
  IconButton,
  LinkButton,
  Loaded,
  Notice,
  Table,
  TextField,
} from "@/ui";
import { ItemStatusBadge } from "./item/ItemStatus";

const PAGE_SIZE = 20;
const MAX_MATCHES = 100;

/** `cursors` has the cursor of every page after the first that was opened. */
const FIRST_PAGE = { typedText: "", cursors: [] as string[] };

/** The search and the page outlive the tab, so that a look at an item does not lose them. */
const catalogPosition = createKeptStore("catalogPosition", FIRST_PAGE);
session.subscribe(() => catalogPosition.set(FIRST_PAGE));

export function ItemsTab() {
  const { typedText, cursors } = useStore(catalogPosition);
  const setCursors = (cursors: string[]) => catalogPosition.set({ typedText, cursors });
  const searchText = useDebounced(typedText.trim());
  const search = useItemSearch(searchText, MAX_MATCHES);
  const query = { limit: PAGE_SIZE, cursor: cursors.at(-1) };
  const page = usePolled(["items", query], (signal) => client.items.list(query, { signal }), {
    intervalMs: false,
    keepsPreviousData: true,
  });
  const nextCursor = page.data?.next_cursor;
  const isSearching = searchText !== "" && page.data !== undefined;
  const shown: Polled<{ items: Item[] }> = isSearching ? search : page;

  function showNextPage() {
    // While a page loads, the cursor is still that of the page before.
    if (nextCursor && nextCursor !== query.cursor) {
      setCursors([...cursors, nextCursor]);
    }
  }

  return (
    <>
      <Card isFlush>
        <div className="data-toolbar">
          <TextField
            type="search"
            label="Find items"
            isLabelHidden
            placeholder="Find by title or id"
            value={typedText}
            onChange={(typedText) => catalogPosition.set({ typedText, cursors })}
          />
          <Age of={shown} />
        </div>
        <Loaded from={shown}>
          {({ items }) => <ItemTable key={searchText} items={items} searchText={searchText} />}
        </Loaded>
        {!isSearching && (cursors.length > 0 || nextCursor) && (
          <div className="table-pager">
            Page {cursors.length + 1}
            <IconButton
              icon={ChevronLeft}
              label="Previous page"
              disabled={cursors.length === 0}
              onClick={() => setCursors(cursors.slice(0, -1))}
            />
            <IconButton icon={ChevronRight} label="Next page" disabled={!nextCursor} onClick={showNextPage} />
          </div>
        )}
      </Card>
      {search.data?.items.length === MAX_MATCHES && (
        <p className="muted small">These are the best {MAX_MATCHES} matches. Type more to find others.</p>
      )}
      {search.data?.titleError && (
        <Notice tone="warning" title="Only ids were searched">
          <ApiText text={search.data.titleError.message} />
        </Notice>
      )}
      <BlockedPicturesHint items={shown.data?.items ?? []} />
    </>
  );
}

function ItemTable({ items, searchText }: { items: Item[]; searchText: string }) {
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
      pageSize={PAGE_SIZE}
      empty={<NoItems searchText={searchText} />}
    />
  );
}

function NoItems({ searchText }: { searchText: string }) {
  if (searchText !== "") {
    return (
      <EmptyState icon={SearchX} title="No item was found">
        No title has all the words of “{searchText}”, and no id begins with it.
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
