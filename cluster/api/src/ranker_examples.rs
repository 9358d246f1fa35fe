//! The export of the examples on which a job fitted its ranker.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A page of the ranker's examples.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ExamplePage {
    /// Names of the features, which docs/reference/ranking-features.md describes. They are the same on every page of a job.
    pub feature_names: Vec<String>,
    /// The groups. A page may have none although more follow.
    pub groups: Vec<ExampleGroup>,
    /// Number of this page's groups that were left out, because their users have opted out or were erased or merged.
    pub omitted_groups: u32,
    /// Approximate share of the examples that have been read, from 0 to 1.
    pub progress: f32,
    /// Value of `cursor` for the next page. It is absent on the last one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

/// The candidates of one request, which a ranker learns to order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExampleGroup {
    /// Id of the group. Ids ascend within an export.
    pub group: u64,
    /// Id of the user. It is a pseudonym without the role for personal data.
    pub user_id: String,
    /// Time of the request, in milliseconds since 1970.
    pub timestamp_ms: i64,
    /// `train`, `validation` or `test`, which follow each other in time.
    pub split: String,
    /// `replayed` for the request just before a like, `varied` for one with a context or only a part of the history,
    /// and `shown` for a list that the user saw.
    pub kind: String,
    /// Ids of the candidates.
    pub item_ids: Vec<String>,
    /// For each candidate: 0 unless the user went on to like it, and otherwise 1 to 3.
    pub labels: Vec<u32>,
    /// For each candidate: its position in a shown list, from 1, and otherwise 0.
    pub positions: Vec<u32>,
    /// The features of one candidate after the other, as little-endian 32-bit floats in Base64.
    pub features: String,
}
