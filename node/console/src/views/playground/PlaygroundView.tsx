// The Playground view: a list of any kind, and on request a second one with another model version or other rules.

import "./playground.css";
import { Columns2, X } from "lucide-react";
import { useLayoutEffect, useState } from "react";
import type { PickedItem } from "@/catalog/ItemPicker";
import { BlockedPicturesHint } from "@/catalog/ItemPicture";
import { navigate, useRoute } from "@/lib/navigation";
import { hrefTo } from "@/lib/route";
import { useStore } from "@/lib/store";
import { Button, IconButton, Page, Permitted } from "@/ui";
import { OnboardingList, PageRows } from "./FixedLists";
import { ListCard } from "./ListCard";
import { changeForm, changeSubject, chooseList, playgroundForm } from "./playgroundForm";
import { SubjectCard } from "./SubjectCard";
import { usePreviewedList } from "./usePreviewedList";
import { WhyNotDialog } from "./WhyNotDialog";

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
    const userId = params.get("user");
    const itemId = params.get("item");
    if (userId !== null) {
      chooseList("user");
      changeSubject({ userId });
    } else if (itemId !== null) {
      chooseList("similar");
      changeSubject({ items: [{ id: itemId, title: params.get("title") }] });
    }
    const version = Number(params.get("version"));
    if (Number.isInteger(version) && version > 0) {
      const { settingsA, settingsB } = playgroundForm.get();
      changeForm({ settingsB: { ...(settingsB ?? settingsA), version } });
    }
    // Otherwise the browser's Back button would later undo the viewer's own choice.
    if (params.size > 0) {
      navigate(hrefTo(["playground"]), { replace: true });
    }
  }, [params]);
}

function Playground() {
  const form = useStore(playgroundForm);
  const { subject } = form;
  const itemCount = form.settingsA.rules.n ?? undefined;
  return (
    <>
      <SubjectCard form={form} />
      {subject.mode === "rows" && <PageRows subject={subject} itemCount={itemCount} />}
      {subject.mode === "onboarding" && (
        <Permitted operation="onboarding" roles="query">
          <OnboardingList itemCount={itemCount} />
        </Permitted>
      )}
      {subject.mode !== "rows" && subject.mode !== "onboarding" && <AdjustableLists />}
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
