//! The page of results, as the stages pass it to each other.

use crate::stages::trials::TrialPlan;
use docent_rules::cursor::PageCursor;
use docent_rules::page::PageBuilder;
use docent_runtime::Deadline;
use docent_types::ItemId;
use docent_types::query::RecommendedItem;
use docent_types::value_list::RecommendedValue;

/// What the fetch rounds of one page share.
pub(crate) struct PageFetchState {
    /// The time after which no round is repeated.
    pub(crate) deadline: Deadline,
    /// The items not to retrieve again: those that are pinned or reserved, and those that hydration has dropped.
    pub(crate) skipped_ids: Vec<ItemId>,
    /// The trials that the next round places. It leaves an empty plan behind.
    pub(crate) trials: TrialPlan,
}

/// The reason why the fetch rounds ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FillOutcome {
    Full {
        /// True if it is known that no eligible item is left.
        is_exhausted: bool,
    },
    OutOfCandidates,
    /// The deadline has passed, or the maximum number of rounds was reached.
    OutOfTime,
}

/// A page whose items have been chosen, before their reasons and the cursor are added.
pub(crate) struct FilledPage {
    pub(crate) page: PageBuilder,
    /// True if no eligible item is left for a next page.
    pub(crate) is_exhausted: bool,
}

/// The items of a response.
#[derive(Default)]
pub(crate) struct FinishedPage {
    pub(crate) items: Vec<RecommendedItem>,
    /// Empty unless the request asks for values.
    pub(crate) values: Vec<RecommendedValue>,
    /// The cursor of the next page, or `None` at the end of the list.
    pub(crate) next_cursor: Option<PageCursor>,
}

pub(crate) fn item_ids(items: &[RecommendedItem]) -> impl Iterator<Item = &ItemId> {
    items.iter().map(|item| &item.item_id)
}
