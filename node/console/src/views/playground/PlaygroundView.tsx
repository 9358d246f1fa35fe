// The Playground view: two lists for the same user, item or basket, each with its own model version and rules.

import "./playground.css";
import { useLayoutEffect, useState } from "react";
import { session } from "@/api/session";
import { BlockedPicturesHint } from "@/catalog/ItemPicture";
import { navigate, useRoute } from "@/lib/navigation";
import { hrefTo } from "@/lib/route";
import { createStore, useStore } from "@/lib/store";
import { Page, Permitted } from "@/ui";
import { ListCard } from "./ListCard";
import type { ListSettings, ListSubject } from "./listRequest";
import { SubjectCard } from "./SubjectCard";
import { usePreviewedList } from "./usePreviewedList";
import { WhyNotDialog } from "./WhyNotDialog";

interface PlaygroundForm {
  subject: ListSubject;
  settingsA: ListSettings;
  settingsB: ListSettings;
}

const BLANK_FORM: PlaygroundForm = {
  subject: { kind: "user", userId: "", itemId: "", basket: [], itemCount: 10 },
  settingsA: { rules: {} },
  settingsB: { rules: {} },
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
      <Permitted operation="preview_recommendations" roles="train or operate">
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
      changeForm({ subject: { ...subject, kind: "item", itemId } });
    }
    const version = Number(params.get("version"));
    if (Number.isInteger(version) && version > 0) {
      changeForm({ settingsB: { ...settingsB, version } });
    }
    // Otherwise the browser's Back button would later undo the viewer's own choice.
    if (params.size > 0) {
      navigate(hrefTo(["playground"]), { replace: true });
    }
  }, [params]);
}

function Playground() {
  const { subject, settingsA, settingsB } = useStore(playgroundForm);
  const listA = usePreviewedList("List A", subject, settingsA);
  const listB = usePreviewedList("List B", subject, settingsB);
  const [questionedItemId, setQuestionedItemId] = useState<string>();
  const shownItems = [listA, listB].flatMap(({ response }) => response.data?.items ?? []);

  return (
    <>
      <SubjectCard subject={subject} onChange={(subject) => changeForm({ subject })} />
      <div className="list-pair">
        <ListCard
          list={listA}
          otherList={listB}
          settings={settingsA}
          onChange={(settingsA) => changeForm({ settingsA })}
          onWhyNot={setQuestionedItemId}
        />
        <ListCard
          list={listB}
          otherList={listA}
          settings={settingsB}
          onChange={(settingsB) => changeForm({ settingsB })}
          onWhyNot={setQuestionedItemId}
        />
      </div>
      <BlockedPicturesHint items={shownItems.map(({ item }) => item)} />
      {questionedItemId !== undefined && (
        <WhyNotDialog
          lists={[listA, listB]}
          initialItemId={questionedItemId}
          onClose={() => setQuestionedItemId(undefined)}
        />
      )}
    </>
  );
}
