//! Decides whose erasure lists apply to a backup, among the collections that descend from the same data.
//!
//! A restore makes either a *replacement*, which takes the place of a lost collection, or a *copy*, which exists beside
//! it. What people ask of a replacement concerns the original's backups, and what is done to a copy does not. Nobody
//! declares which one a restore is, and a copy may be promoted later, so the answer comes from when each collection was
//! seen in use:
//!
//! - A collection replaces the one that it was restored from if it has the same name, and that one was never seen again.
//! - It is a copy if the original was still active when the copy was last seen.
//! - Otherwise only the operator knows.

use crate::manifest::BackupManifest;
use docent_types::ClusterId;
use docent_types::backup::ClusterLineage;
use std::collections::{BTreeMap, BTreeSet};

/// The time at which the collections of the running target cluster are seen. No clock can be ahead of it.
pub(crate) const PRESENT_MS: i64 = i64::MAX;

/// The operator's answers about related collections, each given by its name or by its id.
#[derive(Clone, Debug, Default)]
pub struct DeclaredRoles {
    pub replacements: Vec<String>,
    pub copies: Vec<String>,
}

/// What a related collection is to a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CollectionRole {
    /// It is the backup's collection, one of its ancestors, or a replacement of either. Its list applies.
    Original,
    /// Its list does not apply.
    Copy,
    Undecided,
}

#[derive(Debug)]
struct RelatedCollection {
    name: String,
    lineage: ClusterLineage,
    /// The times of its lists and backups, in milliseconds since 1970.
    seen_ms: BTreeSet<i64>,
}

impl RelatedCollection {
    fn id(&self) -> ClusterId {
        self.lineage.latest()
    }

    /// Returns the time of its restore or, if its id does not have that, the first time at which it was seen.
    fn start_ms(&self) -> i64 {
        if self.id() == self.lineage.origin() {
            return i64::MIN;
        }
        self.lineage.restored_ms().or(self.seen_ms.first().copied()).unwrap_or(PRESENT_MS)
    }

    fn is_among(&self, names_or_ids: &[String]) -> bool {
        names_or_ids.contains(&self.name) || names_or_ids.contains(&self.id().to_string())
    }
}

/// A collection, followed by its replacements.
type Succession<'a> = Vec<&'a RelatedCollection>;

/// What is known about the collections that descend from the same data as a backup.
#[derive(Debug, Default)]
pub(crate) struct LineageHistory {
    collections: BTreeMap<ClusterId, RelatedCollection>,
    /// The last time at which each was known not to be dropped. A dropped collection still writes lists.
    last_active_ms: BTreeMap<ClusterId, i64>,
}

impl LineageHistory {
    /// Records a collection, with a time at which it existed if one is known.
    pub(crate) fn record_seen(&mut self, name: &str, lineage: &ClusterLineage, seen_ms: Option<i64>) {
        let collection = self.collections.entry(lineage.latest()).or_insert_with(|| RelatedCollection {
            name: name.to_owned(),
            lineage: lineage.clone(),
            seen_ms: BTreeSet::new(),
        });
        collection.seen_ms.extend(seen_ms);
    }

    pub(crate) fn record_active(&mut self, id: ClusterId, active_ms: i64) {
        let last_active_ms = self.last_active_ms.entry(id).or_insert(active_ms);
        *last_active_ms = active_ms.max(*last_active_ms);
    }

    pub(crate) fn record_backup(&mut self, backup: &BackupManifest) {
        self.record_seen(backup.collection.name.as_str(), &backup.lineage, Some(backup.created_ms));
        self.record_active(backup.lineage.latest(), backup.created_ms);
    }

    /// Returns the role of each recorded collection in the restore of `backup`.
    pub(crate) fn assign_roles(
        &self,
        backup: &BackupManifest,
        declared: &DeclaredRoles,
    ) -> BTreeMap<ClusterId, CollectionRole> {
        let is_original = |collection: &&RelatedCollection| {
            backup.lineage.includes(&collection.lineage) || collection.is_among(&declared.replacements)
        };
        let (originals, others): (Vec<Succession<'_>>, Vec<Succession<'_>>) =
            self.find_successions(backup, declared).into_iter().partition(|members| members.iter().any(is_original));
        let originals = originals.concat();

        let mut roles: BTreeMap<_, _> = originals.iter().map(|each| (each.id(), CollectionRole::Original)).collect();
        for members in others {
            // The replacement of a copy is a copy too.
            let first = members[0];
            let is_copy = first.is_among(&declared.copies) || self.is_outlived(first, &originals, backup);
            let role = if is_copy { CollectionRole::Copy } else { CollectionRole::Undecided };
            roles.extend(members.iter().map(|member| (member.id(), role)));
        }
        roles
    }

    fn find_successions(&self, backup: &BackupManifest, declared: &DeclaredRoles) -> Vec<Succession<'_>> {
        let mut collections: Vec<&RelatedCollection> = self.collections.values().collect();
        collections.sort_by_key(|collection| (collection.start_ms(), collection.lineage.ids().len()));
        let mut successions: Vec<Succession<'_>> = Vec::new();
        for collection in collections {
            let is_declared = collection.is_among(&declared.copies) || collection.is_among(&declared.replacements);
            let is_open = !is_declared || backup.lineage.includes(&collection.lineage);
            match successions.iter_mut().find(|members| is_open && self.replaces(collection, members)) {
                Some(members) => members.push(collection),
                None => successions.push(vec![collection]),
            }
        }
        successions
    }

    /// Returns true if `collection` was restored from one of `members`, under their name, after all were last seen.
    fn replaces(&self, collection: &RelatedCollection, members: &[&RelatedCollection]) -> bool {
        let mut ancestors = collection.lineage.ids().iter().rev().skip(1);
        let Some(parent) = ancestors.find(|id| self.collections.contains_key(id)) else { return false };
        let has_ended = |member: &&RelatedCollection| {
            let last_ms = member.seen_ms.last().max(self.last_active_ms.get(&member.id()));
            last_ms.is_none_or(|last_ms| *last_ms < collection.start_ms())
        };
        members.iter().any(|member| member.id() == *parent && member.name == collection.name)
            && members.iter().all(has_ended)
    }

    /// Returns true if one of the `originals` that `collection` could have replaced was active when that was last seen.
    fn is_outlived(
        &self,
        collection: &RelatedCollection,
        originals: &[&RelatedCollection],
        backup: &BackupManifest,
    ) -> bool {
        let mut ancestors = collection.lineage.ids().iter().rev();
        let Some(fork) = ancestors.find(|id| backup.lineage.ids().contains(id)) else { return false };
        let last_seen_ms = collection.seen_ms.last().copied().unwrap_or(PRESENT_MS);
        originals.iter().filter(|original| original.lineage.ids().contains(fork)).any(|original| {
            let Some(&active_ms) = self.last_active_ms.get(&original.id()) else { return false };
            // A cluster may be left running after its users have moved to one with the same collections. Nobody would
            // then restore a backup that it took after the move, or restore into it.
            let may_have_moved = original.name == collection.name
                && backup.created_ms < collection.start_ms()
                && active_ms != PRESENT_MS;
            active_ms >= last_seen_ms && !may_have_moved
        })
    }
}

#[cfg(test)]
mod tests {
    use super::CollectionRole::{Copy, Original, Undecided};
    use super::*;
    use crate::manifest::tests::sample_manifest;

    fn shop() -> ClusterLineage {
        ClusterLineage::new(ClusterId(1))
    }

    fn restored(source: &ClusterLineage, restored_ms: i64) -> ClusterLineage {
        source.with_descendant(ClusterLineage::restored_id(restored_ms, 0))
    }

    /// Returns the roles of collections that were last seen, and active, at the given times.
    fn roles(
        backup: (&ClusterLineage, i64),
        seen: &[(&str, &ClusterLineage, i64)],
        declared: &DeclaredRoles,
    ) -> Vec<CollectionRole> {
        let backup = BackupManifest { lineage: backup.0.clone(), created_ms: backup.1, ..sample_manifest() };
        let mut history = LineageHistory::default();
        for (name, lineage, seen_ms) in seen {
            history.record_seen(name, lineage, Some(*seen_ms));
            history.record_active(lineage.latest(), *seen_ms);
        }
        history.record_backup(&backup);
        let roles = history.assign_roles(&backup, declared);
        seen.iter().map(|(_, lineage, _)| roles[&lineage.latest()]).collect()
    }

    #[test]
    fn a_restored_collection_is_a_replacement_or_a_copy_only_where_the_times_show_it() {
        let shop = shop();
        let other = restored(&shop, 20);
        for (name, backup_ms, shop_ms, expected) in [
            ("shop", 10, 15, Original),
            ("shop", 10, 25, Undecided),
            ("shop", 25, 25, Undecided),
            ("shop", 10, 35, Undecided),
            ("shop", 25, 35, Copy),
            ("shop", 10, PRESENT_MS, Copy),
            ("staging", 10, 15, Undecided),
            ("staging", 10, 25, Undecided),
            ("staging", 10, 30, Copy),
        ] {
            let seen = [("shop", &shop, shop_ms), (name, &other, 30)];
            let found = roles((&shop, backup_ms), &seen, &DeclaredRoles::default());
            assert_eq!(found, [Original, expected], "{name}, backup at {backup_ms}, shop seen at {shop_ms}");
        }
    }

    #[test]
    fn the_roles_outlast_the_loss_of_a_cluster_with_copies() {
        let shop = shop();
        let staging = restored(&shop, 20);
        let sibling = restored(&shop, 21);
        let nested = restored(&staging, 30);
        let new_staging = restored(&staging, 50);
        let new_shop = restored(&shop, 51);
        let third_shop = restored(&shop, 70);
        let seen = [
            ("shop", &shop, 40),
            ("staging", &staging, 40),
            ("sibling", &sibling, 40),
            ("nested", &nested, 40),
            ("staging", &new_staging, 90),
            ("shop", &new_shop, 60),
            ("shop", &third_shop, 80),
        ];
        let none = DeclaredRoles::default();
        assert_eq!(roles((&shop, 10), &seen, &none), [Original, Copy, Copy, Copy, Copy, Original, Original]);
        assert_eq!(roles((&new_shop, 55), &seen, &none), [Original, Copy, Copy, Copy, Copy, Original, Original]);
        assert_eq!(roles((&staging, 25), &seen, &none), [Original, Original, Copy, Copy, Original, Original, Original]);
    }

    #[test]
    fn a_shop_that_is_restored_from_its_staging_copy_is_not_taken_for_its_replacement() {
        let shop = shop();
        let staging = restored(&shop, 20);
        let seen = [("shop", &shop, 30), ("staging", &staging, 30), ("shop", &restored(&staging, 40), 50)];
        assert_eq!(roles((&shop, 10), &seen, &DeclaredRoles::default()), [Original, Copy, Undecided]);
    }

    #[test]
    fn an_id_without_a_time_counts_from_its_first_list_or_backup() {
        let shop = shop();
        let other = shop.with_descendant(ClusterId(2));
        let none = DeclaredRoles::default();
        assert_eq!(roles((&shop, 10), &[("shop", &shop, 15), ("shop", &other, 30)], &none), [Original, Original]);
        let overlapping = [("shop", &shop, 25), ("shop", &other, 20), ("shop", &other, 30)];
        assert_eq!(roles((&shop, 10), &overlapping, &none)[1], Undecided);
    }

    #[test]
    fn the_operator_overrules_the_times_except_for_the_backups_own_collection() {
        let shop = shop();
        let seen = [("shop", &shop, 15), ("shop", &restored(&shop, 20), 30), ("moved", &restored(&shop, 21), 22)];
        let declared = DeclaredRoles { replacements: vec!["moved".to_owned()], copies: vec!["shop".to_owned()] };
        assert_eq!(roles((&shop, 10), &seen, &declared), [Original, Copy, Original]);
    }
}
