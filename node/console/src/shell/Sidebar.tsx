// The navigation. On a phone it is a bar with a menu button.

import { LogOut, Menu, X } from "lucide-react";
import { useState } from "react";
import { hasCredential, signOut } from "@/api/session";
import { hrefTo } from "@/lib/route";
import { IconButton } from "@/ui";
import { Brand } from "./Brand";
import { CollectionSwitch } from "./CollectionSwitch";
import { ConnectionSummary } from "./ConnectionSummary";
import { ThemeSwitch } from "./ThemeSwitch";
import { type View, VIEWS } from "./views";

export function Sidebar({ currentView }: { currentView: View | undefined }) {
  const [isMenuOpen, setIsMenuOpen] = useState(false);
  return (
    <header className="sidebar" data-open={isMenuOpen}>
      <div className="sidebar-top">
        <Brand />
        <IconButton
          icon={isMenuOpen ? X : Menu}
          label="Menu"
          aria-expanded={isMenuOpen}
          onClick={() => setIsMenuOpen(!isMenuOpen)}
        />
      </div>
      <CollectionSwitch segment={currentView?.segment ?? ""} />
      <nav aria-label="Main">
        {VIEWS.map((view) => (
          <a
            key={view.segment}
            href={hrefTo([view.segment])}
            aria-current={view === currentView ? "page" : undefined}
            onClick={() => setIsMenuOpen(false)}
          >
            <view.icon />
            {view.label}
          </a>
        ))}
      </nav>
      <div className="sidebar-bottom">
        <ConnectionSummary />
        <div className="row spread">
          <ThemeSwitch />
          {hasCredential() && <IconButton icon={LogOut} label="Sign out" onClick={() => signOut()} />}
        </div>
      </div>
    </header>
  );
}
