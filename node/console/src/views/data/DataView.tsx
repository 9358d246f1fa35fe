// The Data view: imports, the catalog, users, data quality and the schema, each on its own tab.

import "./data.css";
import { useRoute } from "@/lib/navigation";
import { hrefTo } from "@/lib/route";
import { Page, Tabs } from "@/ui";
import { ImportTab } from "./import/ImportTab";
import { ItemPage } from "./ItemPage";
import { ItemsTab } from "./ItemsTab";
import { QualityTab } from "./QualityTab";
import { SchemaTab } from "./SchemaTab";
import { UserPage } from "./UserPage";
import { UsersTab } from "./UsersTab";

const TABS = [
  { segment: "import", label: "Import", component: ImportTab },
  { segment: "items", label: "Items", component: ItemsTab },
  { segment: "users", label: "Users", component: UsersTab },
  { segment: "quality", label: "Quality", component: QualityTab },
  { segment: "schema", label: "Schema", component: SchemaTab },
] as const;

export default function DataView() {
  const [, segment, id] = useRoute().segments;
  if (segment === "items" && id !== undefined) {
    return <ItemPage key={id} id={id} />;
  }
  if (segment === "users" && id !== undefined) {
    return <UserPage key={id} id={id} />;
  }

  const currentTab = TABS.find((tab) => tab.segment === segment) ?? TABS[0];
  const links = TABS.map((tab) => ({
    label: tab.label,
    href: hrefTo(["data", tab.segment]),
    isCurrent: tab === currentTab,
  }));
  return (
    <Page title="Data" description="The events, items and users that Docent learns from.">
      <Tabs label="Data" tabs={links} />
      <currentTab.component />
    </Page>
  );
}
