//! The requests of [`super::ServiceId::Comparisons`]. Each has a response type of its own.

use docent_types::UserId;
use docent_types::comparison::{ComparedUser, EventSplit};
use docent_types::listing::PageBudget;
use docent_types::schema::Schema;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A request about one attempt of a comparison's job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ComparisonRequest {
    pub job: u64,
    pub epoch: u64,
    pub action: ComparisonAction,
}

/// What a [`ComparisonRequest`] asks for. The driver sends all but the last to the nodes that have pinned its snapshot.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ComparisonAction {
    /// Summarizes the times of the likes that `split` does not hold out.
    SampleTimes { virtual_worker: u16, schema: Arc<Schema>, split: EventSplit },
    /// Samples up to `limit` users with held-out likes of items whose fingerprints are not among `ignored_items`.
    SampleUsers { virtual_worker: u16, schema: Arc<Schema>, split: EventSplit, ignored_items: Vec<u64>, limit: u32 },
    /// Hides the held-out events from the attempt's training, and from the next two actions.
    SetSplit(EventSplit),
    /// Counts the likes of each item in periods before the cut.
    CountLikes { virtual_worker: u16 },
    /// Reads histories as the attempt's candidate sees them.
    ReadHistories { virtual_worker: u16, histories: Vec<HistoryRequest> },
    /// Returns an `Option` of a [`ComparedUserPage`], which only the driver of a finished comparison has.
    ReadUsers { start: u32, budget: PageBudget },
}

/// Names the history of one request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HistoryRequest {
    pub user_id: UserId,
    /// The time of the request, in Unix milliseconds.
    pub time_ms: i64,
    /// The time up to which held-out events belong to the history too, if any do.
    pub held_out_until_ms: Option<i64>,
}

/// Some of a comparison's users, those whose lists changed most first.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ComparedUserPage {
    pub users: Vec<ComparedUser>,
    /// The `start` of the next page, if there is one.
    pub next_start: Option<u32>,
}
