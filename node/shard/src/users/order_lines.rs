//! Replaces or removes the event of an order line when the line's next state arrives.

use crate::events::EventSlot;
use crate::users::append::note_import;
use crate::users::append_command::AppendedEvent;
use docent_types::append::Comparison;
use docent_types::event::EventOutcome;
use docent_types::event_record::EventRecord;
use docent_types::event_source::LaterImports;
use docent_types::legacy::reserved_keys::drop_outdated_spellings;
use docent_types::line_marks::LineMarks;
use docent_types::order_line::{Removal, UNKNOWN_PRODUCT_ID};

/// What an event says about the order line whose state it is.
#[derive(Clone, Copy)]
pub(crate) struct LineState {
    /// The time of the line's last change, in milliseconds since 1970.
    pub(crate) revision_ms: Option<i64>,
    pub(crate) is_removed: bool,
    /// Whether the line is removed because it now belongs to another user.
    pub(crate) is_moved: bool,
    /// Whether the line has lost its product id, and keeps the item that it had.
    keeps_item: bool,
}

impl LineState {
    pub(crate) fn changed_at(revision_ms: Option<i64>) -> LineState {
        LineState { revision_ms, is_removed: false, is_moved: false, keeps_item: false }
    }

    /// Returns `None` for an ordinary event.
    pub(crate) fn read(event: &AppendedEvent<'_>) -> Option<LineState> {
        let line = event.record.order()?;
        Some(LineState {
            revision_ms: line.revision?.time_ms(),
            is_removed: line.removal.is_some(),
            is_moved: line.removal == Some(Removal::MovedToOtherUser),
            keeps_item: line.lacks_product_id && event.comparison != Comparison::Value,
        })
    }

    /// Applies this state to the event that is stored in `slot`. Returns `None` if `event` is to be added as a new one.
    pub(crate) fn apply<'a>(
        self,
        slot: &mut EventSlot<'a>,
        event: &EventRecord<'a>,
        may_collect: bool,
    ) -> Option<EventOutcome> {
        let Some(stored) = slot.get() else { return self.is_removed.then_some(EventOutcome::Duplicate) };
        let stored_revision_ms = stored.order().and_then(|line| line.revision?.time_ms());
        let is_outdated = self.revision_ms.is_some() && self.revision_ms < stored_revision_ms;
        if self.is_removed {
            if is_outdated {
                return Some(EventOutcome::Duplicate);
            }
            slot.set(None);
            return Some(EventOutcome::Accepted);
        }

        let revised = if is_outdated { stored.clone() } else { revise(stored, event, self.keeps_item) };
        let is_changed = !has_same_content(stored, &revised);
        if is_changed && !may_collect {
            return Some(EventOutcome::NotCollected);
        }
        if revised != *stored {
            slot.set(Some(revised));
        }
        note_import(slot, event.import, event.import);
        Some(if is_changed { EventOutcome::Accepted } else { EventOutcome::Duplicate })
    }
}

/// Returns `event` with what only the stored one knows.
pub(super) fn revise<'a>(stored: &EventRecord<'a>, event: &EventRecord<'a>, keeps_item: bool) -> EventRecord<'a> {
    // The event keeps its first import, so that undoing the correcting one does not delete it.
    let mut revised = EventRecord { import: stored.import, sequence: stored.sequence, ..event.clone() };
    revised.origin.later_imports = stored.origin.later_imports;
    if event.origin.is_undated {
        revised.timestamp_ms = stored.timestamp_ms;
    }

    // A product that was renamed, or whose catalog the sender may not read, stays with the item that it once found.
    let product = |record: &EventRecord<'a>| record.order().and_then(|line| line.product);
    if product(event).is_none() && product(stored) == Some(event.item_id) {
        revised.item_id = stored.item_id;
        revised.kind.change_order(|line| line.product = Some(event.item_id));
    }
    // A line that never had a product id follows its SKU or title for as long as it has one.
    let had_product_id = stored.order().is_none_or(|line| !line.lacks_product_id);
    if keeps_item && (event.item_id == UNKNOWN_PRODUCT_ID || had_product_id) {
        revised.item_id = stored.item_id;
        // Any other line needs the flag to be matched with its copies by price.
        if had_product_id {
            revised.kind.change_order(|line| line.lacks_product_id = false);
        }
    }
    if revised.recommendation_id.is_none() && revised.item_id == stored.item_id {
        revised.recommendation_id = stored.recommendation_id;
        revised.position = stored.position;
    }
    drop_outdated_spellings(&mut revised);
    revised
}

/// Returns true if two states of a line differ at most in how and when they were read.
pub(super) fn has_same_content<'a>(a: &EventRecord<'a>, b: &EventRecord<'a>) -> bool {
    without_bookkeeping(a) == without_bookkeeping(b)
}

fn without_bookkeeping<'a>(event: &EventRecord<'a>) -> EventRecord<'a> {
    let mut content = event.clone();
    content.origin.later_imports = LaterImports::default();
    content.kind.change_order(|line| {
        line.revision = None;
        line.product = None;
        line.marks = LineMarks { is_unchosen: line.marks.is_unchosen, ..LineMarks::default() };
    });
    drop_outdated_spellings(&mut content);
    content
}
