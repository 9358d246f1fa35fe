//! Finds the users of a shard who are eligible for an item's audience.

use crate::history::{EventInterpretation, UserHistoryView, read_history};
use docent_shard::layout::key::RecordKind;
use docent_shard::layout::record::check_stored_id;
use docent_shard::reads::listing::{ListScope, scan_records, shard_page};
use docent_shard::{StateView, UserShard};
use docent_types::listing::ShardPage;
use docent_types::{ItemId, Result, UserId};
use std::collections::BTreeSet;
use std::ops::ControlFlow;

/// A page ends early once its users' histories have this many entries, which bounds its size and the time to build
/// their queries.
const MAX_HISTORY_ENTRIES_PER_PAGE: usize = 10_000;

/// A user whom a scan has read.
#[derive(Clone, Debug, PartialEq)]
pub struct ScannedUser {
    pub user_id: UserId,
    /// `None` if the user is not eligible.
    pub history: Option<UserHistoryView>,
}

/// Decides who is eligible for the audience of one item.
///
/// A user is eligible who consents to recommendations, is not an alias, and has not liked, disliked, hidden or blocked
/// the item. An erased user has no record, and so is not eligible.
#[derive(Clone, Copy)]
pub struct AudienceEligibility<'a> {
    pub shard: &'a UserShard,
    pub view: &'a dyn StateView,
    /// The item, and the other variants of its product if it has one.
    pub item_ids: &'a BTreeSet<ItemId>,
    pub interpretation: EventInterpretation<'a>,
}

impl AudienceEligibility<'_> {
    /// Returns the user's whole history, or `None` if the user is not eligible.
    pub fn history_if_eligible(&self, user_id: &UserId) -> Result<Option<UserHistoryView>> {
        let history = read_history(self.shard, self.view, user_id, self.interpretation)?;
        Ok(history.filter(|history| is_eligible(history, self.item_ids)))
    }

    /// Reads a page of users in the order of listings. Users who are not eligible count towards the page's budget of
    /// entries, so that the work is bounded even if there are only such users.
    pub fn scan(&self, scope: ListScope<'_>) -> Result<ShardPage<ScannedUser>> {
        let mut users = Vec::new();
        let mut history_entries = 0;
        let stopped_at = scan_records(self.view, scope, RecordKind::User, &mut |id, _| {
            if users.len() >= scope.budget.entries || history_entries >= MAX_HISTORY_ENTRIES_PER_PAGE {
                return Ok(ControlFlow::Break(()));
            }
            let user_id = check_stored_id(UserId::new(id))?;
            let history = read_history(self.shard, self.view, &user_id, self.interpretation)?;
            if let Some(history) = &history {
                history_entries += history.positives.len() + history.negatives.len() + history.hidden.len();
            }
            users.push(ScannedUser { user_id, history: history.filter(|history| is_eligible(history, self.item_ids)) });
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(shard_page(users, stopped_at, scope.end_slot))
    }
}

fn is_eligible(history: &UserHistoryView, item_ids: &BTreeSet<ItemId>) -> bool {
    let mut interactions = history.positives.iter().chain(&history.negatives);
    history.consent.recommend
        && history.merged_into.is_none()
        && !history.blocks.iter().chain(&history.hidden).any(|item_id| item_ids.contains(item_id))
        && !interactions.any(|interaction| item_ids.contains(&interaction.item_id))
}
