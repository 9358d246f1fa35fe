//! Chooses the copy of the cluster metadata from which a recovery continues, or the reason to refuse. It is pure.

use docent_types::collection::CollectionState;
use docent_types::metadata::{ClusterMetadata, MAX_GENERATION};
use docent_types::{Error, ErrorKind, NodeId, Result};
use std::collections::{BTreeMap, BTreeSet};

/// The result of [`choose_metadata`].
#[derive(Debug)]
pub(crate) struct ChosenMetadata {
    /// The node that has offered it, or `None` if it is from the coordinator's own directory.
    pub(crate) node: Option<NodeId>,
    pub(crate) metadata: ClusterMetadata,
    /// A generation above that of every copy.
    pub(crate) next_generation: u64,
}

/// Chooses the newest among the nodes' `offers` and the `local` copy, which may be empty, old or another cluster's.
/// The offers of removed nodes and of those that the operator has `given_up` are ignored.
///
/// # Errors
/// `Conflict` if there is no copy, if a node that may know more has made no offer, or if offers contradict each other.
pub(crate) fn choose_metadata(
    local: &ClusterMetadata,
    offers: &BTreeMap<NodeId, ClusterMetadata>,
    given_up: &BTreeSet<NodeId>,
) -> Result<ChosenMetadata> {
    let mut candidates: BTreeMap<NodeId, &ClusterMetadata> =
        offers.iter().filter(|(node, _)| !given_up.contains(*node)).map(|(node, offer)| (*node, offer)).collect();
    let copies: Vec<&ClusterMetadata> = candidates.values().copied().chain([local]).collect();
    // A removed node may still have a valid certificate.
    candidates.retain(|node, offer| {
        !copies.iter().any(|copy| copy.cluster == offer.cluster && copy.admission.removed_nodes.contains(node))
    });

    let (node, metadata) = match newest_offer(&candidates)? {
        Some((node, offer)) if !is_proven_newer(local, offer) => (Some(node), offer),
        _ => (None, local),
    };
    if metadata.nodes.is_empty() {
        return Err(conflict(
            "no node has sent its cluster metadata, and this coordinator's directory knows no node. Stop the other \
             coordinators, start the nodes, and check that they can reach this coordinator's address",
        ));
    }
    let members = metadata.nodes.keys().filter(|id| !metadata.admission.removed_nodes.contains(*id));
    let missing: Vec<String> =
        members.filter(|id| !candidates.contains_key(*id) && !given_up.contains(*id)).map(NodeId::to_string).collect();
    if !missing.is_empty() {
        return Err(conflict(format!(
            "these nodes have not sent their cluster metadata, which may be the newest: {}. Stop the other \
             coordinators, start these nodes with this release, and run the command again. If they are lost, add \
             `--give-up {}`: changes that only they know are then undone",
            missing.join(", "),
            missing.join(",")
        )));
    }

    let next_generation = candidates.values().map(|offer| offer.generation()).fold(local.generation(), u64::max) + 1;
    if next_generation > MAX_GENERATION {
        return Err(conflict("the cluster metadata has used up its generations; restore a backup into a new cluster"));
    }
    Ok(ChosenMetadata { node, metadata: metadata.clone(), next_generation })
}

/// Returns the newest offer. If some nodes have followed coordinators that ran on an old copy, it is the newest of the
/// original history, provided that nothing of lasting effect happened in the other.
fn newest_offer<'a>(offers: &BTreeMap<NodeId, &'a ClusterMetadata>) -> Result<Option<(NodeId, &'a ClusterMetadata)>> {
    let mut newest: Option<(NodeId, &ClusterMetadata)> = None;
    for (&node, &offer) in offers {
        if newest.is_none_or(|(_, best)| is_preferred(offer, best)) {
            newest = Some((node, offer));
        }
    }
    let Some((best_node, best)) = newest else { return Ok(None) };
    for (node, offer) in offers {
        let would_lose_changes = !best.supersedes(offer.position()) && has_changes_missing_from(offer, best);
        if offer.cluster != best.cluster || would_lose_changes {
            return Err(conflict(format!(
                "nodes {best_node} and {node} have followed different coordinators, and each has changes that the \
                 other lacks. Take a backup through each, and name the one whose changes are to be undone with \
                 --give-up"
            )));
        }
    }
    Ok(newest)
}

fn is_preferred(offer: &ClusterMetadata, best: &ClusterMetadata) -> bool {
    if best.supersedes(offer.position()) {
        return false;
    }
    offer.supersedes(best.position()) || branched_off_ms(offer, best) < branched_off_ms(best, offer)
}

/// Returns the start of the first timeline of `copy` after those that `other` shares, or `None` if it has only
/// continued a shared one.
fn branched_off_ms(copy: &ClusterMetadata, other: &ClusterMetadata) -> Option<i64> {
    let own_timelines = copy.timelines.iter().rev().take_while(|timeline| !other.timelines.contains(timeline));
    own_timelines.last().map(|timeline| timeline.started_ms)
}

/// Returns true if `copy` has a collection, a shard, an import, a node or a revocation that `other` lacks.
fn has_changes_missing_from(copy: &ClusterMetadata, other: &ClusterMetadata) -> bool {
    let has_data = copy.collections.active().any(|collection| {
        other.collections.get(collection.id).is_none_or(|known| has_data_missing_from(collection, known))
    });
    let has_node =
        copy.nodes.keys().any(|node| !other.nodes.contains_key(node) && !other.admission.removed_nodes.contains(node));
    let mut revoked_keys = copy.api_keys.values().filter(|key| key.revoked_ms.is_some());
    let has_revocation =
        revoked_keys.any(|key| other.api_keys.get(&key.id).is_some_and(|known| known.revoked_ms.is_none()));
    has_data || has_node || has_revocation
}

fn has_data_missing_from(copy: &CollectionState, other: &CollectionState) -> bool {
    let has_shard = copy
        .shards
        .keys()
        .any(|shard| other.hosted_shard(*shard).is_none() && !other.retired_shards.contains_key(shard));
    let has_import = copy
        .imports
        .last_key_value()
        .is_some_and(|(number, import)| other.imports.get(number).is_none_or(|known| known.source != import.source));
    // Copies that have diverged may have given one id to two collections.
    has_shard || has_import || copy.created_ms != other.created_ms
}

/// Returns true if `local` has all changes of `offer`, and more. Without timelines, its index proves nothing.
fn is_proven_newer(local: &ClusterMetadata, offer: &ClusterMetadata) -> bool {
    local.cluster == offer.cluster
        && !local.timelines.is_empty()
        && local.index > offer.index
        && local.includes(offer.position())
}

fn conflict(message: impl Into<String>) -> Error {
    Error::new(ErrorKind::Conflict, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::property_tests::MetadataFixture;
    use docent_types::import::ImportEntry;

    /// Returns the metadata of nodes 101 and 102 at index 10.
    fn old_copy() -> ClusterMetadata {
        continued(MetadataFixture::with_nodes(2).state.metadata(), 1, 10)
    }

    fn continued(parent: &ClusterMetadata, started_ms: i64, index: u64) -> ClusterMetadata {
        let mut metadata = parent.clone();
        metadata.begin_timeline(started_ms as u64, started_ms);
        metadata.index = index;
        metadata
    }

    fn chosen_index(local: &ClusterMetadata, offers: &[&ClusterMetadata], given_up: &[u64]) -> Result<u64> {
        let offers = (101..).map(NodeId).zip(offers.iter().copied().cloned()).collect();
        let given_up = given_up.iter().copied().map(NodeId).collect();
        choose_metadata(local, &offers, &given_up).map(|chosen| chosen.metadata.index)
    }

    #[test]
    fn the_local_copy_is_chosen_only_if_it_continues_that_of_the_nodes() {
        let old = old_copy();
        let new = continued(&old, 2, 20);
        for local in [ClusterMetadata::default(), old.clone(), continued(&old, 3, 99)] {
            assert_eq!(chosen_index(&local, &[&old, &new], &[]), Ok(20));
        }
        assert_eq!(chosen_index(&continued(&new, 3, 30), &[&old, &new], &[]), Ok(30));
    }

    #[test]
    fn every_node_must_report_unless_it_is_given_up_or_removed() {
        let mut old = old_copy();
        assert!(chosen_index(&ClusterMetadata::default(), &[], &[]).is_err());
        assert!(chosen_index(&old, &[&old], &[]).unwrap_err().message.contains("--give-up 102"));
        assert_eq!(chosen_index(&old, &[&old], &[102]), Ok(10));

        let from_removed_node = continued(&old, 2, 99);
        old.admission.removed_nodes.insert(NodeId(102));
        assert_eq!(chosen_index(&ClusterMetadata::default(), &[&old, &from_removed_node], &[]), Ok(10));
    }

    #[test]
    fn of_two_histories_the_original_is_chosen_unless_that_would_lose_changes() {
        let old = old_copy();
        let original = continued(&old, 2, 20);
        let mut restarted = continued(&old, 3, 99);
        assert_eq!(chosen_index(&restarted, &[&restarted, &original], &[]), Ok(20));
        assert_eq!(chosen_index(&restarted, &[&original, &restarted], &[]), Ok(20));

        restarted.collections.default_collection_mut().imports.insert(1, ImportEntry::default());
        assert!(chosen_index(&restarted, &[&original, &restarted], &[]).is_err());
        assert_eq!(chosen_index(&restarted, &[&original, &restarted], &[101]), Ok(99));
    }
}
