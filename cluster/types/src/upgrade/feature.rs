//! The behaviours that wait for an upgrade to be finalized, because older binaries cannot read what they write.

use crate::metadata::ClusterMetadata;

/// A behaviour that needs a field or a variant which the previous release lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(serde::Deserialize))]
pub enum Feature {
    /// Jobs mark the pairs of items that only one user has, and searches for browsers do without them.
    PublicAnonymity,
    /// Jobs choose the goal from the likes that a backend has reported.
    ReportedGoal,
    /// An erasure list also has blocks and take-downs, and is written soon after each change.
    ExtendedErasureLists,
    /// A user's record keeps the periods in which they had opted out of collection.
    OptOutPeriods,
    /// A deleted variant keeps the name of its product, and exports carry the tombstones of items.
    DeletedVariantProducts,
    /// Exports carry the hints of erased orders, and a shard stores the placement keys of imported hints.
    ErasedOrderExports,
    /// An erasure rejects the events that were dated in the future by their ids, and not by their times.
    FutureEventErasures,
    /// A command names the state that it acts on, and the coordinators reject it if that has changed.
    ActionPreconditions,
    /// A rollback keeps the versions of schedules from going live.
    LastingRollbacks,
    /// A member reports the machine on which it runs.
    MachineNames,
    /// A node keeps the large records of its meta store in files of their own.
    MetaStoreFiles,
    /// An item shard knows the slots that each import has touched.
    ItemImportSlots,
    /// Events are typed, and are logged and stored in blocks.
    EventBlocks,
    /// A search says whether it is one of many, for which no end user waits.
    BulkSearches,
    /// A shard reads a user without counting their events.
    UserProfileReads,
    /// Results and the counts of experiments keep currencies apart.
    RevenueByCurrency,
    /// A merge keeps the visitor's enrollment beside that of the account.
    MergedEnrollments,
    /// Gateways report whether checkouts and purchases arrive.
    SaleReports,
    /// Items, users, event ids, filters and vectors may be larger.
    HigherLimits,
    /// Orders are written as typed readings, and their copies are settled in the shard.
    TypedOrders,
    /// An import's entry has its changes to the schema and the types of its events.
    ImportDeclarations,
    /// An upload's cursor has the formats of its columns.
    UploadColumnFormats,
    /// Shards serve the rows of a user's history, the latest items, the items for a text, and the values of items.
    ContentLists,
    /// Results and experiments count the schema's goal.
    GoalCounts,
    /// Jobs store how similar items allow for time on offer, distance and rare words.
    SimilarityBeyondChance,
    /// A collection has text encoders, and its items have their embeddings.
    TextEncoders,
    /// A job can compare candidates.
    Comparisons,
}

impl Feature {
    /// Returns the first format in which members may use the feature.
    pub const fn format(self) -> u8 {
        match self {
            Feature::PublicAnonymity
            | Feature::ReportedGoal
            | Feature::OptOutPeriods
            | Feature::ExtendedErasureLists
            | Feature::DeletedVariantProducts
            | Feature::ErasedOrderExports
            | Feature::FutureEventErasures
            | Feature::ActionPreconditions
            | Feature::LastingRollbacks
            | Feature::MetaStoreFiles
            | Feature::ItemImportSlots
            | Feature::EventBlocks
            | Feature::BulkSearches
            | Feature::UserProfileReads
            | Feature::HigherLimits
            | Feature::TypedOrders
            | Feature::ImportDeclarations
            | Feature::UploadColumnFormats
            | Feature::ContentLists
            | Feature::GoalCounts
            | Feature::SimilarityBeyondChance
            | Feature::TextEncoders
            | Feature::Comparisons
            | Feature::RevenueByCurrency
            | Feature::MergedEnrollments
            | Feature::SaleReports
            | Feature::MachineNames => 36,
        }
    }
}

impl ClusterMetadata {
    /// Returns true if the cluster has been finalized at a format that has `feature`.
    pub fn supports(&self, feature: Feature) -> bool {
        self.format() >= feature.format()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{FORMAT_VERSION, MIN_PEER_FORMAT};

    #[test]
    fn every_feature_is_newer_than_the_oldest_peer() {
        assert_eq!(MIN_PEER_FORMAT + 1, FORMAT_VERSION, "raise MIN_PEER_FORMAT to the format of the last release");
        // Decoding each index finds all variants, without a list from which one could be missing.
        for feature in (0..u8::MAX).map_while(|index| postcard::from_bytes::<Feature>(&[index]).ok()) {
            assert!(feature.format() > MIN_PEER_FORMAT, "every member has {feature:?}: delete it and its fallback");
            assert!(feature.format() <= FORMAT_VERSION, "{feature:?} needs a format that does not exist");
        }
    }
}
