//! The behaviours that wait for an upgrade to be finalized, because older binaries cannot read what they write.

use crate::metadata::ClusterMetadata;

/// A behaviour that needs a field or a variant which not every readable format has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
