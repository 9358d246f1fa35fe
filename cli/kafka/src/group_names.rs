//! The default names of consumer groups. In one group, two readers of a topic would each get only a part of its records.

use docent_commands::commands::connect::RecordKind;
use docent_commands::import::connector_health::stored_name;
use docent_proto::v1;
use docent_types::collection::DEFAULT_COLLECTION_NAME;
use std::collections::BTreeSet;

/// The number of hexadecimal digits at the end of a collection's own group.
const ID_DIGITS: usize = 12;

/// Returns the default group of release 0.3.0, which is the same in every cluster.
pub(super) fn shared_group(collection: &str, topics: &[String]) -> String {
    let topics = topics.join("-");
    if collection == DEFAULT_COLLECTION_NAME {
        format!("docent-{topics}")
    } else {
        format!("docent.{collection}.{topics}")
    }
}

/// Returns the name under which a group reports to the cluster.
pub(super) fn connector_name(group: &str) -> String {
    stored_name(&format!("kafka {group}"))
}

/// Returns true if a connector has reported that it reads into the collection as this group.
pub(super) fn has_reported(placement: &v1::Placement, group: &str) -> bool {
    placement.connectors.as_ref().is_some_and(|connectors| connectors.names.contains(&connector_name(group)))
}

/// The groups under which some topics may have been read into a collection.
pub(super) struct DefaultGroups {
    /// No other cluster, collection or restored copy has this name.
    pub(super) own: String,
    /// See [`shared_group`].
    pub(super) shared: String,
    /// Those of the collections from whose backups this one descends.
    pub(super) ancestors: BTreeSet<String>,
}

impl DefaultGroups {
    pub(super) fn new(placement: &v1::Placement, topics: &[String], kind: RecordKind) -> DefaultGroups {
        let kind = match kind {
            RecordKind::Events => "events",
            RecordKind::Items => "items",
            RecordKind::Users => "users",
        };
        // Two clusters with the same secret have the same id, but each draws a placement key. A restored copy keeps that
        // key, but draws an id. Any change of this text would leave every connector without its position.
        let group_of = |collection: &str, lineage_id: &str| {
            let identity = format!("{lineage_id} {} {kind} {}", placement.placement_key_fingerprint, topics.join(" "));
            format!("{}.{}", shared_group(collection, topics), &blake3::hash(identity.as_bytes()).to_hex()[..ID_DIGITS])
        };

        let mut ancestor_ids = placement.lineage.clone();
        let own_id = ancestor_ids.pop().unwrap_or_default();
        let mut ancestors = BTreeSet::new();
        for id in &ancestor_ids {
            // A copy may have another name than its origin.
            for collection in [&placement.collection, &placement.pseudonym_scope] {
                ancestors.extend([group_of(collection, id), shared_group(collection, topics)]);
            }
        }
        let shared = shared_group(&placement.collection, topics);
        DefaultGroups { own: group_of(&placement.collection, &own_id), shared, ancestors }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn groups(lineage: &str, key: &str, topics: &str, kind: RecordKind) -> DefaultGroups {
        let words = |text: &str| Vec::from_iter(text.split(' ').map(str::to_owned));
        let placement = v1::Placement {
            lineage: words(lineage),
            placement_key_fingerprint: key.to_owned(),
            collection: "default".to_owned(),
            pseudonym_scope: "default".to_owned(),
            ..Default::default()
        };
        DefaultGroups::new(&placement, &words(topics), kind)
    }

    #[test]
    fn no_two_readers_get_the_same_group_and_a_name_never_changes() {
        let original = groups("1", "key", "a b", RecordKind::Events);
        assert_eq!((original.own.as_str(), original.shared.as_str()), ("docent-a-b.56e54190e1fc", "docent-a-b"));
        let restored = groups("1 2", "key", "a b", RecordKind::Events);
        assert_eq!(restored.ancestors, [original.own.clone(), original.shared].into());
        for other in [
            restored,
            groups("2", "key", "a b", RecordKind::Events),
            groups("1", "other", "a b", RecordKind::Events),
            groups("1", "key", "a-b", RecordKind::Events),
            groups("1", "key", "a b", RecordKind::Users),
        ] {
            assert_ne!(other.own, original.own);
        }
    }
}
