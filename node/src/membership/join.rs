//! Sends one request to join the cluster, and stores the id and certificates with which the coordinators respond.

use crate::internal_error;
use crate::membership::certificates::NodeCertificates;
use crate::membership::coordinators::{RemoteCoordinators, is_untrusted_coordinator};
use crate::membership::identity::{IdentityRecord, NodeIdentity};
use crate::settings::NodeSettings;
use docent_proto::internal::coordinator::{CoordinatorRequest, CoordinatorResponse, JoinRequest};
use docent_runtime::Deadline;
use docent_security::{JoinToken, MemberKeys};
use docent_types::admission::CertificateRequest;
use docent_types::pseudonym::DataKeyFingerprint;
use docent_types::{Error, NodeId, Result};
use std::time::Duration;

/// Joins the cluster, or reports the current addresses of a node that is already a member. Either way the node
/// gets new certificates.
///
/// # Errors
/// Fails if the coordinators reject the node, or with `Unavailable` if they have not responded within `timeout`.
pub(crate) async fn join(
    settings: &NodeSettings,
    coordinators: &RemoteCoordinators,
    identity: &mut NodeIdentity,
    data_key_fingerprint: DataKeyFingerprint,
    certificates: &NodeCertificates,
    timeout: Duration,
) -> Result<NodeId> {
    let keys = MemberKeys::generate()?;
    let certificate_request = keys.certificate_request(&certificates.server_names);
    let request = join_request(settings, &identity.record, data_key_fingerprint, certificate_request)?;
    let token_authority = match identity.record.member {
        None => Some(request.token.parse::<JoinToken>()?.claims().authority),
        Some(_) => None,
    };
    let coordinators = coordinators.without_certificate(token_authority);
    match coordinators.call(&CoordinatorRequest::Join(request), Deadline::after(timeout)).await {
        Ok(CoordinatorResponse::Joined { cluster, node, certificates: issued }) => {
            // The certificates are stored before the id, so that a node with an id always has some.
            match certificates.replace(keys, issued) {
                Err(error) if identity.record.member.is_some() => {
                    tracing::warn!(%error, "cannot use the new certificates; continuing with the stored ones");
                }
                replaced => replaced?,
            }
            identity.record_join(cluster, node)?;
            Ok(node)
        }
        Ok(other) => Err(internal_error(format!("unexpected response to a join request: {other:?}"))),
        Err(error) if is_untrusted_coordinator(&error) => {
            let remedy = match identity.record.member {
                None => "create the join token with `docent token create` and this cluster's current secret file",
                Some(_) => {
                    "check the setting coordinators. If this data directory is a copy from before a rotation of \
                            the cluster secret, remove the node and start it with an empty directory and a new token"
                }
            };
            Err(Error { message: format!("{error}; {remedy}"), ..error })
        }
        Err(error) => Err(error),
    }
}

fn join_request(
    settings: &NodeSettings,
    record: &IdentityRecord,
    data_key_fingerprint: DataKeyFingerprint,
    certificate_request: CertificateRequest,
) -> Result<JoinRequest> {
    let token = match record.member {
        Some(_) => String::new(),
        None => read_token(settings)?.to_string(),
    };
    Ok(JoinRequest {
        token,
        nonce: record.nonce,
        previous: record.member,
        name: settings.name.clone(),
        internal_addr: settings.internal_addr(),
        query_addr: settings.query_addr(),
        zone: settings.failure_zone(),
        data_key_fingerprint,
        certificate_request,
    })
}

/// Reads the token that a node with a new data directory needs.
pub(crate) fn read_token(settings: &NodeSettings) -> Result<JoinToken> {
    let Some(path) = &settings.token_file else {
        let message = "this data directory is new and no token_file is set: create a token with `docent token create`";
        return Err(Error::invalid("token_file", message));
    };
    JoinToken::read(path)
}
