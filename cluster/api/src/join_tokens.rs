//! Join tokens, which admit nodes to the cluster.

use docent_types::admission::JoinTokenStatus;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A join token that has been used or revoked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JoinToken {
    /// The 32 hexadecimal digits with which the token starts.
    pub id: String,
    /// `active` if it admits another node, and otherwise `used`, `expired`, `revoked` or `rotated`.
    pub state: String,
    /// Whether it is for any number of nodes. Absent if it was revoked before any node used it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub is_reusable: Option<bool>,
    /// When it expires, in milliseconds since 1970. Absent if it does not expire or was never used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<i64>,
    /// Ids of the nodes that it has admitted.
    pub nodes: Vec<u64>,
}

impl From<JoinTokenStatus> for JoinToken {
    fn from(status: JoinTokenStatus) -> JoinToken {
        JoinToken {
            id: status.id.to_string(),
            state: status.state.name().to_owned(),
            is_reusable: status.record.claims.map(|claims| claims.is_reusable),
            expires_ms: status.record.claims.and_then(|claims| claims.expires_ms),
            nodes: status.record.nodes.iter().map(|node| node.0).collect(),
        }
    }
}

/// The join tokens that the cluster knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ListJoinTokensResponse {
    /// The tokens, by id.
    pub tokens: Vec<JoinToken>,
}
