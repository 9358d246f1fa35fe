//! The ranker's training examples, as a job with `keep_examples` offers them for export.

use crate::UserId;
use crate::training::{AlgorithmSettings, SettingValue};
use serde::{Deserialize, Serialize};

/// The key of the setting that makes a job keep its examples.
pub const KEEP_EXAMPLES_KEY: &str = "keep_examples";
/// The time for which the workers keep a job's examples.
pub const KEPT_EXAMPLES_HOURS: u64 = 6;
/// The approximate size at which a page of examples ends.
pub const EXAMPLE_PAGE_BYTES: usize = 2 << 20;

impl AlgorithmSettings {
    /// Returns true if the job keeps its ranker's examples for export.
    pub fn keeps_examples(&self) -> bool {
        self.values.get(KEEP_EXAMPLES_KEY) == Some(&SettingValue::Flag(true))
    }
}

/// What a group of examples should be used for. The splits follow each other in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExampleSplit {
    Train,
    Validation,
    Test,
}

impl ExampleSplit {
    /// Returns the name in the API.
    pub fn name(self) -> &'static str {
        match self {
            ExampleSplit::Train => "train",
            ExampleSplit::Validation => "validation",
            ExampleSplit::Test => "test",
        }
    }
}

/// Where a group of examples comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExampleKind {
    /// The request that the user could have made just before a like, without a context.
    Replayed,
    /// Such a request with a context, with only a part of the history, or between the lines of an order.
    Varied,
    /// A list that the user was shown and clicked on.
    Shown,
}

impl ExampleKind {
    /// Returns the name in the API.
    pub fn name(self) -> &'static str {
        match self {
            ExampleKind::Replayed => "replayed",
            ExampleKind::Varied => "varied",
            ExampleKind::Shown => "shown",
        }
    }
}

/// The candidates of one request. The lists have an entry for each candidate.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ExampleGroup {
    /// Unique within the job, and ascending within an export.
    pub id: u64,
    pub user_id: UserId,
    /// The time of the request, in Unix milliseconds.
    pub timestamp_ms: i64,
    pub split: ExampleSplit,
    pub kind: ExampleKind,
    pub item_ids: Vec<String>,
    /// 0 unless the user went on to like the item, and otherwise 1 to 3.
    pub labels: Vec<u32>,
    /// The positions in a shown list, from 1. They are 0 in other groups.
    pub positions: Vec<u32>,
    /// The features of one candidate after the other, in the order of [`ExamplePage::feature_names`].
    pub features: Vec<f32>,
}

/// The place of a page among a job's examples. The default is the first page.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExamplePosition {
    pub virtual_worker: u16,
    pub page: u16,
}

/// Asks a node for a page. The response is an [`ExamplePage`], or `None` from a node that does not have it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExamplePageRequest {
    pub job: u64,
    /// The attempt that succeeded. Other nodes may still have the pages of an earlier one.
    pub job_epoch: u64,
    pub position: ExamplePosition,
}

/// Some groups of a job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ExamplePage {
    /// The same on every page of a job.
    pub feature_names: Vec<String>,
    pub groups: Vec<ExampleGroup>,
    /// The approximate share of the job's examples that are on this page or before it.
    pub progress: f32,
    /// `None` on the last page.
    pub next: Option<ExamplePosition>,
}
