// The Data view: imports, the catalog, users, data quality and the schema, each on its own tab.

import "./data.css";
import { useCaller } from "@/api/queries";
import { useRoute } from "@/lib/navigation";
import { hrefTo } from "@/lib/route";
import { Page, Permitted, Tabs } from "@/ui";
import { ImportTab } from "./import/ImportTab";
import { ItemPage } from "./item/ItemPage";
import { ItemsTab } from "./ItemsTab";
import { QualityTab } from "./QualityTab";
import { SchemaTab } from "./SchemaTab";
import { UserPage } from "./user/UserPage";
import { UsersTab } from "./UsersTab";

const TABS = [
  {
    segment: "import",
    label: "Import",
    component: ImportTab,
    operation: "list_imports",
    roles: "ingest, catalog or operate",
  },
  { segment: "items", label: "Items", component: ItemsTab, operation: "list_items", roles: "catalog" },
  { segment: "users", label: "Users", component: UsersTab, operation: "list_users", roles: "personal-data" },
  {
    segment: "quality",
    label: "Quality",
    component: QualityTab,
    operation: "get_data_quality",
    roles: "train or operate",
  },
  { segment: "schema", label: "Schema", component: SchemaTab, operation: "get_schema", roles: "catalog or operate" },
] as const;

export default function DataView() {
  const [, segment, id] = useRoute().segments;
  const operations = useCaller().data?.operations ?? [];
  if (segment === "items" && id !== undefined) {
    return <ItemPage key={id} id={id} />;
  }
  if (segment === "users" && id !== undefined) {
    return <UserPage key={id} id={id} />;
  }

  const defaultTab = TABS.find((tab) => operations.includes(tab.operation)) ?? TABS[0];
  const currentTab = TABS.find((tab) => tab.segment === segment) ?? defaultTab;
  const links = TABS.map((tab) => ({
    label: tab.label,
    href: hrefTo(["data", tab.segment]),
    isCurrent: tab === currentTab,
  }));
  return (
    <Page title="Data" description="The events, items and users that Docent learns from.">
      <Tabs label="Data" tabs={links} />
      <Permitted operation={currentTab.operation} roles={currentTab.roles}>
        <currentTab.component />
      </Permitted>
    </Page>
  );
}
