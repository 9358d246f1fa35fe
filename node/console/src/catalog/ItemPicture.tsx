// An item's picture, which is loaded only from the origins that the operator or the viewer has allowed.

import "./catalog.css";
import type { Item } from "@docent/client";
import { Image, ImageOff } from "lucide-react";
import { useState } from "react";
import { useCaller } from "@/api/queries";
import { formatList } from "@/lib/format";
import { Button } from "@/ui";
import { allowOriginsAndReload, findBlockedOrigins, findPictureUrl, VIEWER_ORIGINS } from "./pictures";

const MAX_NAMED_ORIGINS = 3;

function useAllowedOrigins(): string[] {
  return VIEWER_ORIGINS.concat(useCaller().data?.image_origins ?? []);
}

/** Shows a placeholder if the item has no picture, or if it may not or cannot be loaded. */
export function ItemPicture({ item, isLarge = false }: { item: Item | null | undefined; isLarge?: boolean }) {
  const allowedOrigins = useAllowedOrigins();
  const [failedUrl, setFailedUrl] = useState<string>();
  const url = findPictureUrl(item);
  const className = isLarge ? "item-picture large" : "item-picture";

  if (url === undefined || !allowedOrigins.includes(url.origin) || url.href === failedUrl) {
    return <span className={className}>{url === undefined ? <Image /> : <ImageOff />}</span>;
  }
  return (
    <img
      className={className}
      src={url.href}
      alt=""
      loading="lazy"
      referrerPolicy="no-referrer"
      onError={() => setFailedUrl(url.href)}
    />
  );
}

/** Says why some of the items show no picture, and offers to load them. */
export function BlockedPicturesHint({ items }: { items: (Item | null | undefined)[] }) {
  const blockedOrigins = findBlockedOrigins(items, useAllowedOrigins()).slice(0, MAX_NAMED_ORIGINS);
  if (blockedOrigins.length === 0) {
    return null;
  }
  return (
    <p className="muted small blocked-pictures">
      Pictures from {formatList(blockedOrigins)} are not loaded, because their server would learn what you look at.{" "}
      <Button isSmall onClick={() => allowOriginsAndReload(blockedOrigins)}>
        Reload with pictures
      </Button>
    </p>
  );
}
