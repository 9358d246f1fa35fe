//! The faults and operator actions that a run can apply to a cluster. All backends share these definitions.
//!
//! A fault is written and parsed as one line of text, such as `partition node-1 from rest`; [`FaultKind`] lists the
//! verbs. Its effect lasts until another fault undoes it ([`Fault::inverse`], [`Fault::Heal`]) or the affected member
//! exits.

mod text_format;

use crate::names::{GroupName, MemberName};
use crate::target::FaultTarget;
use crate::text::named;
use std::collections::BTreeSet;

named! {
    /// The type of a fault, without target or parameters. It is the verb of the text form.
    "fault" FaultKind {
        /// Kills a process with SIGKILL. It stays down until it is restarted.
        Kill = "kill",
        /// Suspends a process with SIGSTOP.
        Pause = "pause",
        /// Resumes a paused process with SIGCONT.
        Continue = "continue",
        /// Starts a process. If it is running, it is first shut down gracefully with SIGTERM.
        Restart = "restart",
        /// Kills a process, deletes its data and starts it again. A node joins as a new member, while a coordinator
        /// keeps its id.
        Wipe = "wipe",
        /// Kills a process permanently. Healing restores neither it nor its disk, and no operator removes it from the
        /// cluster.
        KillPermanently = "kill-permanently",
        /// Kills a process and discards its unsynced writes.
        PowerLoss = "power-loss",
        /// Drops all traffic between two sides, in both directions.
        Partition = "partition",
        /// Drops traffic from one side to the other, but not in the opposite direction.
        OneWay = "one-way",
        /// Partitions two sides from each other, while both can still reach a third group of members.
        Bridge = "bridge",
        /// Drops a percentage of the packets to and from a member.
        Loss = "loss",
        /// Delays packets to and from a member.
        Delay = "delay",
        /// Delays packets by a random time, up to a maximum.
        Jitter = "jitter",
        /// Reorders a percentage of packets.
        Reorder = "reorder",
        /// Duplicates a percentage of packets.
        Duplicate = "duplicate",
        /// Resets all open connections of a member, once.
        Reset = "reset",
        /// Breaks a member's connections to other members and refuses new ones, as if the processes had exited. The
        /// member keeps running, and clients can still reach it.
        Refuse = "refuse",
        /// Limits a member's outgoing bandwidth.
        Bandwidth = "bandwidth",
        /// Makes writes fail with ENOSPC.
        DiskFull = "disk-full",
        /// Makes changes to files fail with EROFS.
        DiskReadOnly = "disk-read-only",
        /// Makes syncs fail with EIO.
        SyncError = "sync-error",
        /// Adds latency to each sync.
        SlowSync = "slow-sync",
        /// Keeps only part of the last unsynced write at the member's next unclean exit.
        TornWrite = "torn-write",
        /// Discards all unsynced writes at the member's next exit.
        LostWrites = "lost-writes",
        /// Flips bits on a member's disk, once.
        BitRot = "bit-rot",
        /// Copies a member's data directory. When the fault ends, the member restarts from that copy.
        CopyDisk = "copy-disk",
        /// Kills a process and restarts it from the copy of its data directory, like restoring a VM snapshot.
        RestoreDisk = "restore-disk",
        /// Moves the wall clock forwards or backwards, once.
        ClockJump = "clock-jump",
        /// Makes the clock run faster or slower.
        ClockDrift = "clock-drift",
        /// Limits a member to a percentage of one CPU.
        Cpu = "cpu",
        /// Limits a member's memory.
        Memory = "memory",
        /// Adds a new node to the cluster.
        Join = "join",
        /// Moves all replicas off a node.
        Drain = "drain",
        /// Returns a draining node to service.
        Resume = "resume",
        /// Permanently removes a drained or dead node from the cluster.
        Remove = "remove",
        /// Removes a node and adds a new one in its place.
        Replace = "replace",
        /// Destroys nodes and their disks, then recovers as an operator would: each shard without a majority continues
        /// from the survivor with the longest log, and the nodes are removed. Acknowledged writes beyond that log are
        /// lost, which the `recovered` observation records.
        LosePermanently = "lose-permanently",
        /// Recovers the coordinators as an operator would: stops them all, runs `docent recover --coordinator` on the
        /// target, starts it, and starts the others on empty directories.
        RecoverCoordinators = "recover-coordinators",
        /// Moves a replica from one node to another.
        MoveShard = "move-shard",
        /// Splits a shard in two.
        SplitShard = "split-shard",
        /// Cancels the split of a shard.
        CancelSplit = "cancel-split",
        /// Transfers the leadership of a group.
        TransferLeader = "transfer-leader",
        /// Starts a training job.
        Train = "train",
        /// Uploads vectors of items and users, and starts the job that imports them.
        ImportVectors = "import-vectors",
        /// Uploads trees, and starts the job that makes them the ranker of a version.
        ImportRanker = "import-ranker",
        /// Activates a staged model version.
        Activate = "activate",
        /// Reactivates the previous model version.
        RollBack = "roll-back",
        /// Shuts a member down gracefully and starts it with another version of the binary.
        RestartWith = "restart-with",
        /// Undoes faults of a layer.
        Heal = "heal",
    }
}

named! {
    /// The subsystem that a fault breaks and [`Fault::Heal`] repairs.
    "layer" FaultLayer {
        /// Process faults. Healing restarts killed processes and resumes paused ones.
        Process = "process",
        /// Network faults. Healing ends partitions, packet loss, delays, duplication and bandwidth limits.
        Network = "network",
        /// Disk faults. Healing makes writes and syncs work again, but does not restore lost or corrupted data.
        Disk = "disk",
        /// Clock faults. Healing restores the true time and rate.
        Clock = "clock",
        /// CPU and memory limits. Healing removes them.
        Resource = "resource",
        /// Operator actions. Healing returns draining nodes to service.
        Operator = "operator",
        /// All layers together.
        Everything = "everything",
    }
}

impl FaultKind {
    /// Returns the subsystem that this kind of fault affects.
    pub fn layer(self) -> FaultLayer {
        match self {
            FaultKind::Kill
            | FaultKind::Pause
            | FaultKind::Continue
            | FaultKind::Restart
            | FaultKind::Wipe
            | FaultKind::PowerLoss
            | FaultKind::KillPermanently => FaultLayer::Process,
            FaultKind::Partition
            | FaultKind::OneWay
            | FaultKind::Bridge
            | FaultKind::Loss
            | FaultKind::Delay
            | FaultKind::Jitter
            | FaultKind::Reorder
            | FaultKind::Duplicate
            | FaultKind::Reset
            | FaultKind::Refuse
            | FaultKind::Bandwidth => FaultLayer::Network,
            FaultKind::DiskFull
            | FaultKind::DiskReadOnly
            | FaultKind::SyncError
            | FaultKind::SlowSync
            | FaultKind::TornWrite
            | FaultKind::LostWrites
            | FaultKind::BitRot
            | FaultKind::CopyDisk
            | FaultKind::RestoreDisk => FaultLayer::Disk,
            FaultKind::ClockJump | FaultKind::ClockDrift => FaultLayer::Clock,
            FaultKind::Cpu | FaultKind::Memory => FaultLayer::Resource,
            FaultKind::Join
            | FaultKind::Drain
            | FaultKind::Resume
            | FaultKind::Remove
            | FaultKind::Replace
            | FaultKind::MoveShard
            | FaultKind::SplitShard
            | FaultKind::CancelSplit
            | FaultKind::LosePermanently
            | FaultKind::RecoverCoordinators
            | FaultKind::TransferLeader
            | FaultKind::Train
            | FaultKind::ImportVectors
            | FaultKind::ImportRanker
            | FaultKind::Activate
            | FaultKind::RollBack
            | FaultKind::RestartWith => FaultLayer::Operator,
            FaultKind::Heal => FaultLayer::Everything,
        }
    }

    /// Returns true if the fault may make its targets unavailable, so that they cannot be counted towards a quorum.
    pub fn takes_down(self) -> bool {
        matches!(
            self,
            FaultKind::Kill
                | FaultKind::Pause
                | FaultKind::Wipe
                | FaultKind::KillPermanently
                | FaultKind::PowerLoss
                | FaultKind::Partition
                | FaultKind::OneWay
                | FaultKind::Bridge
                | FaultKind::Refuse
                | FaultKind::DiskFull
                | FaultKind::DiskReadOnly
                | FaultKind::SyncError
                | FaultKind::BitRot
                | FaultKind::CopyDisk
                | FaultKind::RestoreDisk
                | FaultKind::RestartWith
                | FaultKind::Restart
                | FaultKind::Replace
                | FaultKind::LosePermanently
                | FaultKind::RecoverCoordinators
        )
    }
}

/// An action on a cluster. Each variant is documented at the [`FaultKind`] of the same name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    Kill(FaultTarget),
    Pause(FaultTarget),
    Continue(FaultTarget),
    Restart(FaultTarget),
    Wipe(FaultTarget),
    KillPermanently(FaultTarget),
    PowerLoss(FaultTarget),
    Partition {
        side: FaultTarget,
        /// The other side; [`FaultTarget::Rest`] selects all remaining members.
        from: FaultTarget,
    },
    OneWay {
        /// The senders whose packets are dropped.
        from: FaultTarget,
        /// The receivers that do not get those packets.
        to: FaultTarget,
    },
    Bridge {
        side: FaultTarget,
        from: FaultTarget,
        /// The members that still reach both sides; may be [`FaultTarget::Rest`].
        through: FaultTarget,
    },
    Loss {
        on: FaultTarget,
        percent: u8,
    },
    Delay {
        on: FaultTarget,
        /// The added one-way delay, in milliseconds.
        ms: u32,
    },
    Jitter {
        on: FaultTarget,
        /// The maximum added delay, in milliseconds.
        ms: u32,
    },
    Reorder {
        on: FaultTarget,
        percent: u8,
    },
    Duplicate {
        on: FaultTarget,
        percent: u8,
    },
    Reset(FaultTarget),
    Refuse(FaultTarget),
    Bandwidth {
        on: FaultTarget,
        /// The limit, in kilobits per second.
        kbit: u32,
    },
    DiskFull(FaultTarget),
    DiskReadOnly(FaultTarget),
    SyncError(FaultTarget),
    SlowSync {
        on: FaultTarget,
        /// The latency added to each sync, in milliseconds.
        ms: u32,
    },
    TornWrite(FaultTarget),
    LostWrites(FaultTarget),
    BitRot {
        on: FaultTarget,
        /// Number of bits to flip.
        bits: u32,
    },
    CopyDisk(FaultTarget),
    RestoreDisk(FaultTarget),
    ClockJump {
        on: FaultTarget,
        /// The jump in milliseconds. A negative value moves the clock backwards.
        ms: i64,
    },
    ClockDrift {
        on: FaultTarget,
        /// The drift in parts per million. A negative value slows the clock down.
        ppm: i32,
    },
    Cpu {
        on: FaultTarget,
        /// The limit, as a percentage of one CPU.
        percent: u8,
    },
    Memory {
        on: FaultTarget,
        mib: u32,
    },
    Join {
        /// The new node's zone; `None` lets the backend choose.
        zone: Option<String>,
    },
    Drain(FaultTarget),
    Resume(FaultTarget),
    Remove(FaultTarget),
    Replace(FaultTarget),
    LosePermanently(FaultTarget),
    RecoverCoordinators(FaultTarget),
    MoveShard {
        shard: GroupName,
        from: FaultTarget,
        to: FaultTarget,
    },
    SplitShard(GroupName),
    CancelSplit(GroupName),
    TransferLeader {
        group: GroupName,
        to: FaultTarget,
    },
    Train,
    ImportVectors,
    ImportRanker,
    Activate {
        /// Defaults to the newest staged version.
        version: Option<u64>,
    },
    RollBack,
    RestartWith {
        on: FaultTarget,
        /// The backend's name for the binary: `previous`, `current`, or a path without spaces.
        version: String,
    },
    Heal {
        on: FaultTarget,
        layer: FaultLayer,
    },
}

impl Fault {
    pub fn kind(&self) -> FaultKind {
        match self {
            Fault::Kill(_) => FaultKind::Kill,
            Fault::Pause(_) => FaultKind::Pause,
            Fault::Continue(_) => FaultKind::Continue,
            Fault::Restart(_) => FaultKind::Restart,
            Fault::Wipe(_) => FaultKind::Wipe,
            Fault::KillPermanently(_) => FaultKind::KillPermanently,
            Fault::PowerLoss(_) => FaultKind::PowerLoss,
            Fault::Partition { .. } => FaultKind::Partition,
            Fault::OneWay { .. } => FaultKind::OneWay,
            Fault::Bridge { .. } => FaultKind::Bridge,
            Fault::Loss { .. } => FaultKind::Loss,
            Fault::Delay { .. } => FaultKind::Delay,
            Fault::Jitter { .. } => FaultKind::Jitter,
            Fault::Reorder { .. } => FaultKind::Reorder,
            Fault::Duplicate { .. } => FaultKind::Duplicate,
            Fault::Reset(_) => FaultKind::Reset,
            Fault::Refuse(_) => FaultKind::Refuse,
            Fault::Bandwidth { .. } => FaultKind::Bandwidth,
            Fault::DiskFull(_) => FaultKind::DiskFull,
            Fault::DiskReadOnly(_) => FaultKind::DiskReadOnly,
            Fault::SyncError(_) => FaultKind::SyncError,
            Fault::SlowSync { .. } => FaultKind::SlowSync,
            Fault::TornWrite(_) => FaultKind::TornWrite,
            Fault::LostWrites(_) => FaultKind::LostWrites,
            Fault::BitRot { .. } => FaultKind::BitRot,
            Fault::CopyDisk(_) => FaultKind::CopyDisk,
            Fault::RestoreDisk(_) => FaultKind::RestoreDisk,
            Fault::ClockJump { .. } => FaultKind::ClockJump,
            Fault::ClockDrift { .. } => FaultKind::ClockDrift,
            Fault::Cpu { .. } => FaultKind::Cpu,
            Fault::Memory { .. } => FaultKind::Memory,
            Fault::Join { .. } => FaultKind::Join,
            Fault::Drain(_) => FaultKind::Drain,
            Fault::Resume(_) => FaultKind::Resume,
            Fault::Remove(_) => FaultKind::Remove,
            Fault::Replace(_) => FaultKind::Replace,
            Fault::LosePermanently(_) => FaultKind::LosePermanently,
            Fault::RecoverCoordinators(_) => FaultKind::RecoverCoordinators,
            Fault::MoveShard { .. } => FaultKind::MoveShard,
            Fault::SplitShard(_) => FaultKind::SplitShard,
            Fault::CancelSplit(_) => FaultKind::CancelSplit,
            Fault::TransferLeader { .. } => FaultKind::TransferLeader,
            Fault::Train => FaultKind::Train,
            Fault::ImportVectors => FaultKind::ImportVectors,
            Fault::ImportRanker => FaultKind::ImportRanker,
            Fault::Activate { .. } => FaultKind::Activate,
            Fault::RollBack => FaultKind::RollBack,
            Fault::RestartWith { .. } => FaultKind::RestartWith,
            Fault::Heal { .. } => FaultKind::Heal,
        }
    }

    /// Returns the primary target, or `None` if the fault targets no particular member.
    pub fn target(&self) -> Option<&FaultTarget> {
        match self {
            Fault::Kill(on)
            | Fault::Pause(on)
            | Fault::Continue(on)
            | Fault::Restart(on)
            | Fault::Wipe(on)
            | Fault::PowerLoss(on)
            | Fault::Reset(on)
            | Fault::Refuse(on)
            | Fault::DiskFull(on)
            | Fault::DiskReadOnly(on)
            | Fault::SyncError(on)
            | Fault::TornWrite(on)
            | Fault::LostWrites(on)
            | Fault::Drain(on)
            | Fault::Resume(on)
            | Fault::Remove(on)
            | Fault::Replace(on)
            | Fault::LosePermanently(on)
            | Fault::RecoverCoordinators(on)
            | Fault::KillPermanently(on)
            | Fault::CopyDisk(on)
            | Fault::RestoreDisk(on)
            | Fault::Loss { on, .. }
            | Fault::Delay { on, .. }
            | Fault::Jitter { on, .. }
            | Fault::Reorder { on, .. }
            | Fault::Duplicate { on, .. }
            | Fault::Bandwidth { on, .. }
            | Fault::SlowSync { on, .. }
            | Fault::BitRot { on, .. }
            | Fault::ClockJump { on, .. }
            | Fault::ClockDrift { on, .. }
            | Fault::Cpu { on, .. }
            | Fault::Memory { on, .. }
            | Fault::RestartWith { on, .. }
            | Fault::Heal { on, .. }
            | Fault::Partition { side: on, .. }
            | Fault::Bridge { side: on, .. }
            | Fault::OneWay { from: on, .. }
            | Fault::MoveShard { from: on, .. }
            | Fault::TransferLeader { to: on, .. } => Some(on),
            Fault::Join { .. }
            | Fault::Train
            | Fault::ImportVectors
            | Fault::ImportRanker
            | Fault::Activate { .. }
            | Fault::RollBack
            | Fault::SplitShard(_)
            | Fault::CancelSplit(_) => None,
        }
    }

    /// Returns a copy with a different primary target. A fault without a target is returned unchanged.
    pub fn with_target(&self, target: FaultTarget) -> Fault {
        let mut fault = self.clone();
        match &mut fault {
            Fault::Kill(on)
            | Fault::Pause(on)
            | Fault::Continue(on)
            | Fault::Restart(on)
            | Fault::Wipe(on)
            | Fault::PowerLoss(on)
            | Fault::Reset(on)
            | Fault::Refuse(on)
            | Fault::DiskFull(on)
            | Fault::DiskReadOnly(on)
            | Fault::SyncError(on)
            | Fault::TornWrite(on)
            | Fault::LostWrites(on)
            | Fault::Drain(on)
            | Fault::Resume(on)
            | Fault::Remove(on)
            | Fault::Replace(on)
            | Fault::LosePermanently(on)
            | Fault::RecoverCoordinators(on)
            | Fault::KillPermanently(on)
            | Fault::CopyDisk(on)
            | Fault::RestoreDisk(on)
            | Fault::Loss { on, .. }
            | Fault::Delay { on, .. }
            | Fault::Jitter { on, .. }
            | Fault::Reorder { on, .. }
            | Fault::Duplicate { on, .. }
            | Fault::Bandwidth { on, .. }
            | Fault::SlowSync { on, .. }
            | Fault::BitRot { on, .. }
            | Fault::ClockJump { on, .. }
            | Fault::ClockDrift { on, .. }
            | Fault::Cpu { on, .. }
            | Fault::Memory { on, .. }
            | Fault::RestartWith { on, .. }
            | Fault::Heal { on, .. }
            | Fault::Partition { side: on, .. }
            | Fault::Bridge { side: on, .. }
            | Fault::OneWay { from: on, .. }
            | Fault::MoveShard { from: on, .. }
            | Fault::TransferLeader { to: on, .. } => *on = target,
            Fault::Join { .. }
            | Fault::Train
            | Fault::ImportVectors
            | Fault::ImportRanker
            | Fault::Activate { .. }
            | Fault::RollBack
            | Fault::SplitShard(_)
            | Fault::CancelSplit(_) => {}
        }
        fault
    }

    /// Returns the fault that undoes this one on the affected members, or `None` if it is momentary or irreversible.
    ///
    /// Undoing a network, disk, clock or resource fault heals that entire layer on those members, which also ends their
    /// other faults of that layer.
    pub fn inverse(&self, affected_members: &BTreeSet<MemberName>) -> Option<Fault> {
        let on: FaultTarget = affected_members.iter().copied().collect();
        match self.kind() {
            FaultKind::Continue
            | FaultKind::Restart
            | FaultKind::Wipe
            | FaultKind::Reset
            | FaultKind::BitRot
            | FaultKind::Heal
            | FaultKind::KillPermanently
            | FaultKind::RestoreDisk => None,
            FaultKind::CopyDisk => Some(Fault::RestoreDisk(on)),
            FaultKind::Kill | FaultKind::PowerLoss => Some(Fault::Restart(on)),
            FaultKind::Pause => Some(Fault::Continue(on)),
            FaultKind::Drain => Some(Fault::Resume(on)),
            FaultKind::RestartWith => Some(Fault::RestartWith { on, version: "current".to_owned() }),
            kind if kind.layer() == FaultLayer::Operator => None,
            kind => Some(Fault::Heal { on, layer: kind.layer() }),
        }
    }
}

#[cfg(test)]
mod tests;
