// The frame around all views.

import "./shell.css";
import { ApiError } from "@docent/client";
import { Compass } from "lucide-react";
import { Suspense, useEffect, useRef } from "react";
import { hrefToCollection, NAMED_COLLECTION } from "@/api/collection";
import { errorStatus } from "@/api/errors";
import { useCaller } from "@/api/queries";
import { session, signOut } from "@/api/session";
import { useRoute } from "@/lib/navigation";
import { hrefTo } from "@/lib/route";
import { useStore } from "@/lib/store";
import { Button, Card, EmptyState, LinkButton, Loaded, LoadingState, Page, Toasts } from "@/ui";
import { FileDrop } from "./FileDrop";
import { OutageBanner } from "./OutageBanner";
import { Sidebar } from "./Sidebar";
import { SignInPage } from "./SignInPage";
import { ViewErrorBoundary } from "./ViewErrorBoundary";
import { VIEWS } from "./views";

export function App() {
  const needsKey = useStore(session).signIn !== undefined;
  return (
    <>
      {needsKey ? <SignInPage /> : <ConsoleOnceIdentified />}
      <Toasts />
    </>
  );
}

/** Shows no view until the node has said who the viewer is, so that views need not guess what is allowed. */
function ConsoleOnceIdentified() {
  const caller = useCaller();
  if (caller.error instanceof ApiError && caller.error.field === "collection") {
    return <UnavailableCollection />;
  }
  // A key for web pages is valid, but not for the console. So is the token of a person without roles.
  if (errorStatus(caller.error) === 403) {
    return <SignInPage denial={caller.error?.message} />;
  }
  // A person with roles in several collections must name one in each request.
  const { person, collection, operations } = caller.data ?? {};
  if (person && collection && NAMED_COLLECTION === undefined && !operations?.includes("list_collections")) {
    return <CollectionRedirect name={collection} />;
  }
  return <Loaded from={caller}>{() => <Console />}</Loaded>;
}

function CollectionRedirect({ name }: { name: string }) {
  useEffect(() => location.replace(hrefToCollection(name, location.hash)), [name]);
  return <LoadingState />;
}

function Console() {
  const segment = useRoute().segments[0] ?? "";
  const view = VIEWS.find((view) => view.segment === segment);
  const mainRef = useRef<HTMLElement>(null);

  // A new view starts at its top, as a new page would.
  useEffect(() => {
    scrollTo(0, 0);
  }, [segment]);

  return (
    <div className="console">
      <div className="skip-link">
        <Button onClick={() => mainRef.current?.focus()}>Skip to content</Button>
      </div>
      <Sidebar currentView={view} />
      <main ref={mainRef} className="stack" tabIndex={-1}>
        <OutageBanner />
        <ViewErrorBoundary key={segment}>
          <Suspense fallback={<LoadingState />}>{view ? <view.component /> : <UnknownView />}</Suspense>
        </ViewErrorBoundary>
      </main>
      <FileDrop />
    </div>
  );
}

function UnknownView() {
  return (
    <Page title="Page not found">
      <Card>
        <EmptyState
          icon={Compass}
          title="The console has no page at this address"
          action={<LinkButton href={hrefTo([])}>Go to the overview</LinkButton>}
        />
      </Card>
    </Page>
  );
}

function UnavailableCollection() {
  const action =
    NAMED_COLLECTION === undefined ? (
      <Button onClick={() => signOut()}>Sign out</Button>
    ) : (
      <LinkButton href={hrefToCollection(undefined)}>Leave this collection</LinkButton>
    );
  return (
    <main className="sign-in">
      <Card>
        <EmptyState icon={Compass} title="This collection is not available" action={action}>
          It was dropped, it does not exist, or you have no role in it.
        </EmptyState>
      </Card>
    </main>
  );
}
