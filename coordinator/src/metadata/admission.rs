//! Join tokens, the authentication of nodes that ask for certificates, and the certificate authorities of rotations.

use super::members::node_removed_error;
use super::{ApplyResult, CommandEffect, CommandOutput, CoordinatorState, conflict};
use docent_types::admission::{CaFingerprint, JoinTokenClaims, JoinTokenId, JoinTokenState, describe_duration};
use docent_types::{Error, ErrorKind, NodeId, Result};

/// The most tokens that can be revoked before their first use. Every node holds the list.
const MAX_UNUSED_REVOCATIONS: usize = 1_000;

impl CoordinatorState {
    /// Returns the claims of a token that admits another node at `now_ms`.
    pub(super) fn check_token(&self, token: Option<JoinTokenClaims>, now_ms: i64) -> Result<JoinTokenClaims> {
        let claims = token.ok_or_else(|| refused_token("is missing"))?;
        let admission = &self.metadata.admission;
        match admission.token_state(&claims, now_ms) {
            JoinTokenState::Active => Ok(claims),
            JoinTokenState::Used => {
                let node = admission.join_tokens[&claims.id].nodes.first().copied().unwrap_or_default();
                Err(conflict(format!(
                    "the join token was used by node {node}; create another with `docent token create`"
                )))
            }
            JoinTokenState::Expired => Err(refused_token("has expired")),
            JoinTokenState::Revoked => Err(refused_token("was revoked")),
            JoinTokenState::Rotated => Err(refused_token("is from a cluster secret that has been replaced")),
        }
    }

    pub(super) fn revoke_join_token(&mut self, id: JoinTokenId) -> ApplyResult {
        let tokens = &self.metadata.admission.join_tokens;
        if tokens.get(&id).is_some_and(|record| record.is_revoked) {
            return Ok(CommandEffect::Unchanged(CommandOutput::Done));
        }
        let unused_count = tokens.values().filter(|record| record.claims.is_none()).count();
        if !tokens.contains_key(&id) && unused_count >= MAX_UNUSED_REVOCATIONS {
            return Err(conflict(format!(
                "{MAX_UNUSED_REVOCATIONS} unused join tokens are revoked already; rotate the cluster secret instead, \
                 which ends all of its tokens"
            )));
        }
        self.metadata_mut().admission.join_tokens.entry(id).or_default().is_revoked = true;
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    /// Returns a warning if the token with which `node` joined would admit its machine again at `now_ms`.
    pub(crate) fn join_token_warning(&self, node: NodeId, now_ms: i64) -> Option<String> {
        let admission = &self.metadata.admission;
        let claims = admission.join_tokens.values().find(|record| record.nodes.contains(&node))?.claims?;
        if admission.token_state(&claims, now_ms) != JoinTokenState::Active {
            return None;
        }
        let period = match claims.expires_ms {
            Some(expires_ms) => format!("for another {}", describe_duration(expires_ms.saturating_sub(now_ms))),
            None => "and never expires".to_owned(),
        };
        Some(format!(
            "node {node} joined with a reusable token that still admits nodes {period}; if its machine is no longer \
             trusted, run `docent token revoke {}`",
            claims.id
        ))
    }

    /// Checks that a request for certificates comes from the data directory that joined as `node`.
    pub(crate) fn authenticate_node(&self, node: NodeId, nonce_hash: u128) -> Result<()> {
        if self.metadata.admission.removed_nodes.contains(&node) {
            return Err(node_removed_error(node));
        }
        if self.bookkeeping.node_nonces.get(&node) != Some(&nonce_hash) {
            let message = format!("this data directory has not joined the cluster as node {node}");
            return Err(Error::new(ErrorKind::Unauthenticated, message));
        }
        Ok(())
    }

    pub(super) fn introduce_authority(&mut self, authority: CaFingerprint) -> ApplyResult {
        if self.metadata.admission.retired_authorities.contains(&authority) {
            return Err(conflict("a secret that was replaced cannot be used again"));
        }
        self.metadata_mut().admission.newest_authority = Some(authority);
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    pub(super) fn retire_authority(&mut self, authority: CaFingerprint) -> ApplyResult {
        if self.metadata.admission.newest_authority.is_none_or(|newest| newest == authority) {
            return Err(conflict("a secret can be retired only after another has replaced it"));
        }
        self.metadata_mut().admission.retired_authorities.insert(authority);
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }
}

fn refused_token(problem: &str) -> Error {
    let message = format!("the join token {problem}; create another with `docent token create`");
    Error::new(ErrorKind::Unauthenticated, message)
}
