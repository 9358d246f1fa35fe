//! Describes the latest purge as far as the caller may see it.

use docent_api::purges::PurgeStatus;
use docent_gateway::Gateway;

/// Returns the status of the latest purge. The key of a collection gets no messages, which may be about the others.
pub(crate) fn purge_status(gateway: &Gateway) -> Option<PurgeStatus> {
    let mut status = PurgeStatus::from_metadata(&gateway.newest_metadata())?;
    if gateway.principal().own_collection().is_some() {
        for node in &mut status.pending_nodes {
            node.message = "not finished yet".to_owned();
        }
        for error in status.erasure_list_writers.iter_mut().flat_map(|writer| &mut writer.error) {
            *error = "the cluster's operator can see the cause".to_owned();
        }
    }
    Some(status)
}
