//! The session token: what a client has seen, so that no later answer goes back behind it.

use crate::routing::metadata_view::MetadataView;
use docent_types::{Error, LogPosition, Result, codec};
use serde::{Deserialize, Serialize};

/// The newest state that a client has observed. The client holds it as an opaque token: a hex-encoded, versioned
/// record.
///
/// The position is held without help, because user state is read linearizably at the leader; it is kept for later, weaker reads. The epoch
/// makes a node that has not heard of an activation yet wait for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionToken {
    /// The newest state of the user that went into an answer.
    pub(crate) user_log_position: Option<LogPosition>,
    /// The activation that the previous answer was made with.
    pub(crate) activation_epoch: u64,
    /// The low bits of the id of the cluster that issued the token; 0 without a token. A restored cluster has a new id,
    /// and counts its positions and epochs anew.
    cluster_tag: u32,
}

/// Far above any token of ours.
const MAX_TOKEN_BYTES: usize = 128;

impl SessionToken {
    /// Reads a client's token.
    ///
    /// # Errors
    /// `Invalid` for anything but a token of this format.
    pub fn parse(token: Option<&str>) -> Result<SessionToken> {
        let Some(token) = token else { return Ok(SessionToken::default()) };
        let bad = || Error::invalid("session", "session is not a token from an earlier answer; leave it out");
        if token.len() > MAX_TOKEN_BYTES || !token.len().is_multiple_of(2) || !token.is_ascii() {
            return Err(bad());
        }
        let byte = |i: usize| u8::from_str_radix(&token[i..i + 2], 16).ok();
        let bytes: Option<Vec<u8>> = (0..token.len()).step_by(2).map(byte).collect();
        codec::decode("session", &bytes.ok_or_else(bad)?).map_err(|_| bad())
    }

    /// Returns true if another cluster issued the token, so that its position and epoch mean nothing here.
    pub(crate) fn is_foreign(self, view: &MetadataView) -> bool {
        self != SessionToken::default() && self.cluster_tag != cluster_tag(view)
    }

    /// Returns this session, or a new one if this cluster did not issue it.
    pub(crate) fn reset_if_foreign(self, view: &MetadataView) -> SessionToken {
        let cluster = cluster_tag(view);
        if self.cluster_tag == cluster {
            self
        } else {
            SessionToken { cluster_tag: cluster, ..SessionToken::default() }
        }
    }

    /// Advances the session past an answer served at this position and epoch.
    ///
    /// A higher epoch that the answer has waited for in vain is dropped. It may never come, as after the coordinators were
    /// recovered from an older state, and every later query would wait for it.
    pub(crate) fn advance(self, user: Option<LogPosition>, epoch: u64) -> SessionToken {
        let user = match (self.user_log_position, user) {
            (Some(old), Some(new)) if old.shard == new.shard => {
                Some(LogPosition { index: old.index.max(new.index), ..new })
            }
            (old, new) => new.or(old),
        };
        SessionToken { user_log_position: user, activation_epoch: epoch, ..self }
    }

    /// Encodes the session as a hex token.
    pub fn encode(self) -> String {
        codec::encode(&self).iter().map(|byte| format!("{byte:02x}")).collect()
    }
}

fn cluster_tag(view: &MetadataView) -> u32 {
    view.cluster_metadata.cluster.as_ref().map_or(0, |cluster| cluster.id.0 as u32)
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::{Keyspace, ShardId};
    use proptest::prelude::*;

    fn at(shard: u16, index: u64) -> Option<LogPosition> {
        Some(LogPosition { shard: ShardId { keyspace: Keyspace::Users, index: shard }, index })
    }

    #[test]
    fn a_session_keeps_its_newest_position_and_takes_the_epoch_of_the_answer() {
        let session = SessionToken { user_log_position: at(1, 9), activation_epoch: 4, cluster_tag: 7 };
        assert_eq!(session.advance(at(1, 7), 4), session);
        assert_eq!(
            session.advance(at(2, 7), 5),
            SessionToken { user_log_position: at(2, 7), activation_epoch: 5, ..session }
        );
        assert_eq!(session.advance(None, 3), SessionToken { activation_epoch: 3, ..session });
        assert_eq!(SessionToken::parse(Some(&session.encode())).unwrap(), session);
    }

    proptest! {
        #[test]
        fn any_other_text_is_refused_by_field(token in "\\PC{0,140}") {
            if let Err(error) = SessionToken::parse(Some(&token)) {
                prop_assert_eq!(error.field.as_deref(), Some("session"));
            }
        }
    }
}
