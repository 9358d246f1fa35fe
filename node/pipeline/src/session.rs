//! The session token, which records what a client has seen so that no later response is based on older state.

use docent_types::metadata::ClusterMetadata;
use docent_types::{CollectionId, Error, LogPosition, Result, codec};
use serde::{Deserialize, Serialize};

/// The newest state that a client has observed. The client holds it as an opaque token: a hex-encoded, versioned
/// record.
///
/// The activation epoch makes a node wait for a model activation that it has not learned of yet. The log position is
/// not checked, because user state is read linearizably at the leader. It is carried so that weaker reads can be added.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionToken {
    /// The newest log position of the user's state on which a response was based.
    user_log_position: Option<LogPosition>,
    /// The epoch of the model activation that served the previous response.
    activation_epoch: u64,
    /// The low bits of the id of the cluster that issued the token, combined with the collection's, or 0 without a
    /// token. A restored cluster or collection has a new id, and restarts its positions and epochs.
    cluster_tag: u32,
}

/// The maximum length of a token, far longer than any token that a node issues.
const MAX_TOKEN_BYTES: usize = 128;

impl SessionToken {
    /// Parses a client's token. Without a token, returns a new session.
    ///
    /// # Errors
    /// `Invalid` for anything but a token of this format.
    pub fn parse(token: Option<&str>) -> Result<SessionToken> {
        let Some(token) = token else { return Ok(SessionToken::default()) };
        decode_hex(token)
            .and_then(|bytes| codec::decode("session", &bytes).ok())
            .ok_or_else(|| Error::invalid("session", "session is not a token from an earlier response; leave it out"))
    }

    /// Returns the epoch of the model activation that served the session's previous response, or 0.
    pub fn activation_epoch(self) -> u64 {
        self.activation_epoch
    }

    /// Returns true if another cluster or collection issued the token, so its position and epoch mean nothing here.
    pub(crate) fn is_foreign(self, metadata: &ClusterMetadata, collection: CollectionId) -> bool {
        self != SessionToken::default() && self.cluster_tag != cluster_tag(metadata, collection)
    }

    /// Returns this session, or a new one if this collection did not issue it.
    pub fn reset_if_foreign(self, metadata: &ClusterMetadata, collection: CollectionId) -> SessionToken {
        let cluster_tag = cluster_tag(metadata, collection);
        if self.cluster_tag == cluster_tag { self } else { SessionToken { cluster_tag, ..SessionToken::default() } }
    }

    /// Advances the session past a response that was served at this log position and activation epoch.
    ///
    /// If the token has a higher epoch that this node did not reach while the request waited, that epoch is dropped. It
    /// might never be reached, for example after the coordinators were recovered from an older state, and every later
    /// request would wait for it.
    pub(crate) fn advance(self, position: Option<LogPosition>, activation_epoch: u64) -> SessionToken {
        let user_log_position = match (self.user_log_position, position) {
            (Some(old), Some(new)) if old.shard == new.shard => {
                Some(LogPosition { index: old.index.max(new.index), ..new })
            }
            (old, new) => new.or(old),
        };
        SessionToken { user_log_position, activation_epoch, ..self }
    }

    /// Returns the session without its log position, for a caller who must not learn about other clients' writes.
    #[must_use]
    pub fn without_log_position(self) -> SessionToken {
        SessionToken { user_log_position: None, ..self }
    }

    /// Encodes the session as a hex token.
    pub fn encode(self) -> String {
        let bytes = codec::encode(&self);
        let nibbles = bytes.iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
        nibbles.map(|nibble| char::from(b"0123456789abcdef"[usize::from(nibble)])).collect()
    }
}

fn cluster_tag(metadata: &ClusterMetadata, collection: CollectionId) -> u32 {
    metadata.cluster.as_ref().map_or(0, |cluster| cluster.id.0 as u32 ^ collection.0)
}

fn decode_hex(token: &str) -> Option<Vec<u8>> {
    if token.len() > MAX_TOKEN_BYTES || !token.len().is_multiple_of(2) || !token.is_ascii() {
        return None;
    }
    (0..token.len()).step_by(2).map(|offset| u8::from_str_radix(&token[offset..offset + 2], 16).ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::{Keyspace, ShardId};
    use proptest::prelude::*;

    fn at(shard: u16, index: u64) -> Option<LogPosition> {
        Some(LogPosition { shard: ShardId::in_default_collection(Keyspace::Users, shard), index })
    }

    #[test]
    fn a_session_keeps_its_newest_position_and_takes_the_epoch_of_the_response() {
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
        fn an_invalid_token_is_rejected_with_the_name_of_its_field(token in "\\PC{0,140}") {
            if let Err(error) = SessionToken::parse(Some(&token)) {
                prop_assert_eq!(error.field.as_deref(), Some("session"));
            }
        }
    }
}
