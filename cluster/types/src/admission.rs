//! The data that decides who is a member of the cluster: join tokens, certificates and their authorities, and removed
//! nodes. `docent-security` has the cryptography. See `docs/design/security.md#one-secret-for-the-members`.

use crate::error::{Error, Result};
use crate::health::{HealthProblem, HealthProblemKind};
use crate::id::NodeId;
use crate::limits::MAX_NAME_BYTES;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The highest coordinator id. A coordinator's id is its position in the settings, counted from 1.
pub const MAX_COORDINATOR_ID: u64 = 99;

impl NodeId {
    /// Returns true if this is the id of a coordinator, and not of a node.
    pub fn is_coordinator(self) -> bool {
        (1..=MAX_COORDINATOR_ID).contains(&self.0)
    }
}

/// Checks a node's setting `name`.
///
/// # Errors
/// `Invalid` unless it has 1 to 64 letters, digits, dots, hyphens and underscores. This also rejects a reference to a
/// variable that was not expanded, which would give all nodes the same name.
pub fn check_node_name(name: &str) -> Result<()> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    if !(1..=MAX_NAME_BYTES).contains(&name.len()) || !name.bytes().all(is_allowed) {
        let message = format!("name must have 1 to {MAX_NAME_BYTES} letters, digits, dots, hyphens and underscores");
        return Err(Error::invalid("name", message));
    }
    Ok(())
}

/// The part of the cluster metadata that says who may join and who may no longer connect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberAdmission {
    /// Every node that has ever been removed. Its certificate is refused although it has not expired.
    pub removed_nodes: BTreeSet<NodeId>,
    /// The tokens that have been used or revoked. Tokens are created offline, so the cluster knows no others.
    pub join_tokens: BTreeMap<JoinTokenId, JoinTokenRecord>,
    /// The certificate authority of the latest rotation, from which every node must get a certificate. It is `None` if
    /// the secret has never been rotated.
    pub newest_authority: Option<CaFingerprint>,
    /// The certificate authorities of the secrets that rotations have replaced.
    pub retired_authorities: BTreeSet<CaFingerprint>,
}

/// The SHA-256 hash of a certificate authority's public key (its DER `SubjectPublicKeyInfo`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CaFingerprint(pub [u8; 32]);

impl fmt::Display for CaFingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// The random id of a join token. It is the token's first 32 digits, and is not a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct JoinTokenId(pub u128);

impl fmt::Display for JoinTokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl std::str::FromStr for JoinTokenId {
    type Err = Error;

    fn from_str(text: &str) -> Result<JoinTokenId> {
        let is_well_formed = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        match u128::from_str_radix(text, 16) {
            Ok(id) if is_well_formed => Ok(JoinTokenId(id)),
            _ => Err(Error::invalid("id", "the id of a join token is the 32 hexadecimal digits before its first dot")),
        }
    }
}

/// What a join token permits. The token's MAC covers all of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinTokenClaims {
    pub id: JoinTokenId,
    /// True if the token admits any number of nodes, and false if it admits one.
    pub is_reusable: bool,
    /// The time from which it admits no node, in milliseconds since the Unix epoch.
    pub expires_ms: Option<i64>,
    /// The certificate authority of the secret that signed the token.
    pub authority: CaFingerprint,
}

/// What the cluster knows about a join token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinTokenRecord {
    /// The token's claims, or `None` if it was revoked before any node used it.
    pub claims: Option<JoinTokenClaims>,
    pub is_revoked: bool,
    /// The nodes that it has admitted, including those that were removed since.
    pub nodes: Vec<NodeId>,
}

/// Whether a join token admits another node, and if not, why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinTokenState {
    Active,
    /// The token is for one node, and has admitted it.
    Used,
    Expired,
    Revoked,
    /// The secret that signed the token has been replaced.
    Rotated,
}

impl JoinTokenState {
    /// Returns the name used on the wire.
    pub fn name(self) -> &'static str {
        match self {
            JoinTokenState::Active => "active",
            JoinTokenState::Used => "used",
            JoinTokenState::Expired => "expired",
            JoinTokenState::Revoked => "revoked",
            JoinTokenState::Rotated => "rotated",
        }
    }
}

/// A join token as it is listed for an operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinTokenStatus {
    pub id: JoinTokenId,
    pub state: JoinTokenState,
    pub record: JoinTokenRecord,
}

impl MemberAdmission {
    /// Returns the state of the token with these claims at the time `now_ms`.
    pub fn token_state(&self, claims: &JoinTokenClaims, now_ms: i64) -> JoinTokenState {
        let record = self.join_tokens.get(&claims.id);
        if record.is_some_and(|record| record.is_revoked) {
            JoinTokenState::Revoked
        } else if !claims.is_reusable && record.is_some() {
            JoinTokenState::Used
        } else if self.retired_authorities.contains(&claims.authority) {
            JoinTokenState::Rotated
        } else if claims.expires_ms.is_some_and(|expires_ms| now_ms >= expires_ms) {
            JoinTokenState::Expired
        } else {
            JoinTokenState::Active
        }
    }

    /// Lists the known tokens in order of id, with their states at the time `now_ms`.
    pub fn token_statuses(&self, now_ms: i64) -> Vec<JoinTokenStatus> {
        let statuses = self.join_tokens.iter().map(|(id, record)| {
            let state = record.claims.map_or(JoinTokenState::Revoked, |claims| self.token_state(&claims, now_ms));
            JoinTokenStatus { id: *id, state, record: record.clone() }
        });
        statuses.collect()
    }
}

/// A member's request for certificates. The private keys never leave the member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateRequest {
    /// The public key for connections between members, as an uncompressed P-256 point.
    pub member_key: Vec<u8>,
    /// The public key for serving clients, in the same form.
    pub server_key: Vec<u8>,
    /// The host names and IP addresses under which clients reach the member.
    pub server_names: Vec<String>,
}

/// The certificates that one certificate authority has issued to a member, each in DER.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedCertificates {
    /// The authority's own certificate.
    pub authority: Vec<u8>,
    /// The certificate for connections between members, which names the member's id.
    pub member: Vec<u8>,
    /// The certificate for serving clients, which names hosts.
    pub server: Vec<u8>,
    /// When both expire, in milliseconds since the Unix epoch.
    pub expires_ms: i64,
    /// The time from their issue to their expiry.
    pub lifetime_ms: i64,
}

/// A member's report on its newest certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateStatus {
    pub authority: CaFingerprint,
    /// The time until it expires, by the member's clock. It is negative once it has expired.
    pub remaining_ms: i64,
    /// True if the member should have renewed it long ago.
    pub is_renewal_overdue: bool,
}

impl CertificateStatus {
    /// Returns the problem to show for `member` if its renewal is overdue.
    pub fn problem(&self, member: NodeId) -> Option<HealthProblem> {
        if !self.is_renewal_overdue {
            return None;
        }
        let expiry = match self.remaining_ms {
            ..=0 => "has expired".to_owned(),
            remaining_ms => format!("expires in {}", describe_duration(remaining_ms)),
        };
        let message = format!(
            "the certificate of member {member} {expiry} and has not been renewed; without it the member cannot connect \
             to the others. Check that the coordinators have a leader, and see the member's log"
        );
        Some(HealthProblem {
            kind: HealthProblemKind::CertificateOverdue,
            shard: None,
            member: Some(member),
            message,
            collection: None,
        })
    }
}

/// Describes a duration in the largest unit that gives at least 2, such as "36 hours".
pub fn describe_duration(duration_ms: i64) -> String {
    let seconds = duration_ms / 1_000;
    for (unit, unit_seconds) in [("days", 86_400), ("hours", 3_600), ("minutes", 60)] {
        if seconds >= 2 * unit_seconds {
            return format!("{} {unit}", seconds / unit_seconds);
        }
    }
    format!("{seconds} s")
}
