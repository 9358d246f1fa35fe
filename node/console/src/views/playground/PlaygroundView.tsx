// The Playground view: a list of any kind, and on request a second one with another model version or other rules.

import "./playground.css";
import { Columns2, X } from "lucide-react";
import { useLayoutEffect, useState } from "react";
import { session } from "@/api/session";
import type { PickedItem } from "@/catalog/ItemPicker";
import { BlockedPicturesHint } from "@/catalog/ItemPicture";
import { navigate, useRoute } from "@/lib/navigation";
import { hrefTo } from "@/lib/route";
import { createStore, useStore } from "@/lib/store";
import { Button, IconButton, Page, Permitted } from "@/ui";
import { OnboardingList, PageRows } from "./FixedLists";
import { ListCard } from "./ListCard";
import type { ListSettings, ListSubject } from "./listRequest";
import { SubjectCard } from "./SubjectCard";
import { usePreviewedList } from "./usePreviewedList";
import { WhyNotDialog } from "./WhyNotDialog";

interface PlaygroundForm {
  subject: ListSubject;
  settingsA: ListSettings;
  /** Undefined while there is no second list. */
  settingsB?: ListSettings;
}

const BLANK_FORM: PlaygroundForm = {
  subject: { kind: "user", userId: "", items: [], window: "", itemCount: 10 },
  settingsA: { rules: {} },
};

/** The form outlives the view, so that a look at an item's page does not lose it. */
const playgroundForm = createStore(BLANK_FORM);
session.subscribe(() => playgroundForm.set(BLANK_FORM));

function changeForm(change: Partial<PlaygroundForm>): void {
  playgroundForm.set({ ...playgroundForm.get(), ...change });
}

export default function PlaygroundView() {
  useLinkParameters();
  return (
    <Page
      title="Playground"
      description="See what someone would get and why. Nothing here counts as shown or affects an experiment."
    >
      <Permitted operation="preview_user_or_version" roles="train, operate or reasons">
        <Playground />
      </Permitted>
    </Page>
  );
}

/** Moves the user, item or model version of a link, such as `#/playground?user=ada`, into the form. */
function useLinkParameters(): void {
  const { params } = useRoute();
  useLayoutEffect(() => {
    const { subject, settingsB } = playgroundForm.get();
    const userId = params.get("user");
    const itemId = params.get("item");
    if (userId !== null) {
      changeForm({ subject: { ...subject, kind: "user", userId } });
    } else if (itemId !== null) {
      changeForm({ subject: { ...subject, kind: "similar", items: [{ id: itemId, title: params.get("title") }] } });
    }
    const version = Number(params.get("version"));
    if (Number.isInteger(version) && version > 0) {
      changeForm({ settingsB: { rules: {}, ...settingsB, version } });
    }
    // Otherwise the browser's Back button would later undo the viewer's own choice.
    if (params.size > 0) {
      navigate(hrefTo(["playground"]), { replace: true });
    }
  }, [params]);
}

function Playground() {
  const { subject } = useStore(playgroundForm);
  return (
    <>
      <SubjectCard subject={subject} onChange={(subject) => changeForm({ subject })} />
      {subject.kind === "rows" && <PageRows subject={subject} />}
      {subject.kind === "onboarding" && <OnboardingList itemCount={subject.itemCount} />}
      {subject.kind !== "rows" && subject.kind !== "onboarding" && <AdjustableLists />}
    </>
  );
}

function AdjustableLists() {
  const { subject, settingsA, settingsB } = useStore(playgroundForm);
  const listA = usePreviewedList("List A", subject, settingsA);
  const listB = usePreviewedList("List B", subject, settingsB);
  const lists = settingsB ? [listA, listB] : [listA];
  const [question, setQuestion] = useState<{ item?: PickedItem }>();
  const shownItems = lists.flatMap(({ response }) => response.data?.items ?? []);
  const compareButton = (
    <Button isSmall icon={Columns2} onClick={() => changeForm({ settingsB: settingsA })}>
      Compare
    </Button>
  );

  return (
    <>
      <div className={settingsB ? "list-pair" : "single-list"}>
        <ListCard
          list={listA}
          otherList={settingsB && listB}
          settings={settingsA}
          action={!settingsB && compareButton}
          onChange={(settingsA) => changeForm({ settingsA })}
          onWhyNot={(item) => setQuestion({ item })}
        />
        {settingsB && (
          <ListCard
            list={listB}
            otherList={listA}
            settings={settingsB}
            action={<IconButton icon={X} label="Close List B" onClick={() => changeForm({ settingsB: undefined })} />}
            onChange={(settingsB) => changeForm({ settingsB })}
            onWhyNot={(item) => setQuestion({ item })}
          />
        )}
      </div>
      <BlockedPicturesHint items={shownItems.map(({ item }) => item)} />
      {question && <WhyNotDialog lists={lists} initialItem={question.item} onClose={() => setQuestion(undefined)} />}
    </>
  );
}
