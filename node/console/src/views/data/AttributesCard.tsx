// The attributes of an item or a user.

import type { AttributeValue } from "@docent/client";
import { Card, Facts } from "@/ui";
import { formatAttribute } from "./values";

export function AttributesCard({ attributes = {} }: { attributes: Record<string, AttributeValue> | undefined }) {
  const facts = Object.entries(attributes).map(([label, value]) => ({ label, value: formatAttribute(label, value) }));
  return (
    <Card title="Attributes">
      {facts.length > 0 ? <Facts facts={facts} /> : <p className="muted">No attributes are stored.</p>}
    </Card>
  );
}
