//! The faults and operator actions that a run can apply to a cluster. All backends share these definitions.
//!
//! A fault is written and parsed as one line of text, such as `partition node-1 from rest`; [`FaultKind`] lists the
//! verbs. Its effect lasts until another fault undoes it ([`Fault::inverse`], [`Fault::Heal`]) or the affected member
//! exits.

mod line;

use crate::name::{Group, Member};
use crate::target::Target;
use crate::text::named;
use std::collections::BTreeSet;

named! {
    /// The type of a fault, without target or parameters. It is the verb of the text form.
    "fault" Kind {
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
        KillForGood = "kill-for-good",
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
        LoseForGood = "lose-for-good",
        /// Moves a replica from one node to another.
        MoveShard = "move-shard",
        /// Transfers the leadership of a group.
        TransferLeader = "transfer-leader",
        /// Starts a training job.
        Train = "train",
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
    "layer" Layer {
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

impl Kind {
    /// Returns the subsystem that this kind of fault affects.
    pub fn layer(self) -> Layer {
        match self {
            Kind::Kill | Kind::Pause | Kind::Continue | Kind::Restart | Kind::Wipe | Kind::PowerLoss => Layer::Process,
            Kind::KillForGood => Layer::Process,
            Kind::Partition | Kind::OneWay | Kind::Bridge | Kind::Loss | Kind::Delay => Layer::Network,
            Kind::Jitter | Kind::Reorder | Kind::Duplicate | Kind::Reset | Kind::Refuse | Kind::Bandwidth => {
                Layer::Network
            }
            Kind::DiskFull | Kind::DiskReadOnly | Kind::SyncError | Kind::SlowSync => Layer::Disk,
            Kind::TornWrite | Kind::LostWrites | Kind::BitRot | Kind::CopyDisk | Kind::RestoreDisk => Layer::Disk,
            Kind::ClockJump | Kind::ClockDrift => Layer::Clock,
            Kind::Cpu | Kind::Memory => Layer::Resource,
            Kind::Join | Kind::Drain | Kind::Resume | Kind::Remove | Kind::Replace | Kind::MoveShard => Layer::Operator,
            Kind::LoseForGood
            | Kind::TransferLeader
            | Kind::Train
            | Kind::Activate
            | Kind::RollBack
            | Kind::RestartWith => Layer::Operator,
            Kind::Heal => Layer::Everything,
        }
    }

    /// Returns true if the fault may make its targets unavailable, so that they cannot be counted towards a quorum.
    pub fn takes_down(self) -> bool {
        matches!(
            self,
            Kind::Kill
                | Kind::Pause
                | Kind::Wipe
                | Kind::KillForGood
                | Kind::PowerLoss
                | Kind::Partition
                | Kind::OneWay
                | Kind::Bridge
                | Kind::Refuse
                | Kind::DiskFull
                | Kind::DiskReadOnly
                | Kind::SyncError
                | Kind::BitRot
                | Kind::CopyDisk
                | Kind::RestoreDisk
                | Kind::RestartWith
                | Kind::Restart
                | Kind::Replace
                | Kind::LoseForGood
        )
    }
}

/// An action on a cluster. Each variant is documented at the [`Kind`] of the same name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    Kill(Target),
    Pause(Target),
    Continue(Target),
    Restart(Target),
    Wipe(Target),
    KillForGood(Target),
    PowerLoss(Target),
    Partition {
        side: Target,
        /// The other side; [`FaultTarget::Rest`] selects all remaining members.
        from: Target,
    },
    OneWay {
        /// The senders whose packets are dropped.
        from: Target,
        /// The receivers that miss them.
        to: Target,
    },
    Bridge {
        side: Target,
        from: Target,
        /// The members that still reach both sides; may be [`Target::Rest`].
        through: Target,
    },
    Loss {
        on: Target,
        percent: u8,
    },
    Delay {
        on: Target,
        /// The added one-way delay, in milliseconds.
        ms: u32,
    },
    Jitter {
        on: Target,
        /// The maximum added delay, in milliseconds.
        ms: u32,
    },
    Reorder {
        on: Target,
        percent: u8,
    },
    Duplicate {
        on: Target,
        percent: u8,
    },
    Reset(Target),
    Refuse(Target),
    Bandwidth {
        on: Target,
        /// The limit, in kilobits per second.
        kbit: u32,
    },
    DiskFull(Target),
    DiskReadOnly(Target),
    SyncError(Target),
    SlowSync {
        on: Target,
        /// The latency added to each sync, in milliseconds.
        ms: u32,
    },
    TornWrite(Target),
    LostWrites(Target),
    BitRot {
        on: Target,
        /// Number of bits to flip.
        bits: u32,
    },
    CopyDisk(Target),
    RestoreDisk(Target),
    ClockJump {
        on: Target,
        /// The jump in milliseconds. A negative value moves the clock backwards.
        ms: i64,
    },
    ClockDrift {
        on: Target,
        /// The drift in parts per million. A negative value slows the clock down.
        ppm: i32,
    },
    Cpu {
        on: Target,
        /// The limit, as a percentage of one CPU.
        percent: u8,
    },
    Memory {
        on: Target,
        mib: u32,
    },
    Join {
        /// The new node's zone; `None` lets the backend choose.
        zone: Option<String>,
    },
    Drain(Target),
    Resume(Target),
    Remove(Target),
    Replace(Target),
    LoseForGood(Target),
    MoveShard {
        shard: Group,
        from: Target,
        to: Target,
    },
    TransferLeader {
        group: Group,
        to: Target,
    },
    Train,
    Activate {
        /// Defaults to the newest staged version.
        version: Option<u64>,
    },
    RollBack,
    RestartWith {
        on: Target,
        /// The backend's name for the binary: `previous`, `current`, or a path without spaces.
        version: String,
    },
    Heal {
        on: Target,
        layer: Layer,
    },
}

impl Fault {
    pub fn kind(&self) -> Kind {
        match self {
            Fault::Kill(_) => Kind::Kill,
            Fault::Pause(_) => Kind::Pause,
            Fault::Continue(_) => Kind::Continue,
            Fault::Restart(_) => Kind::Restart,
            Fault::Wipe(_) => Kind::Wipe,
            Fault::KillForGood(_) => Kind::KillForGood,
            Fault::PowerLoss(_) => Kind::PowerLoss,
            Fault::Partition { .. } => Kind::Partition,
            Fault::OneWay { .. } => Kind::OneWay,
            Fault::Bridge { .. } => Kind::Bridge,
            Fault::Loss { .. } => Kind::Loss,
            Fault::Delay { .. } => Kind::Delay,
            Fault::Jitter { .. } => Kind::Jitter,
            Fault::Reorder { .. } => Kind::Reorder,
            Fault::Duplicate { .. } => Kind::Duplicate,
            Fault::Reset(_) => Kind::Reset,
            Fault::Refuse(_) => Kind::Refuse,
            Fault::Bandwidth { .. } => Kind::Bandwidth,
            Fault::DiskFull(_) => Kind::DiskFull,
            Fault::DiskReadOnly(_) => Kind::DiskReadOnly,
            Fault::SyncError(_) => Kind::SyncError,
            Fault::SlowSync { .. } => Kind::SlowSync,
            Fault::TornWrite(_) => Kind::TornWrite,
            Fault::LostWrites(_) => Kind::LostWrites,
            Fault::BitRot { .. } => Kind::BitRot,
            Fault::CopyDisk(_) => Kind::CopyDisk,
            Fault::RestoreDisk(_) => Kind::RestoreDisk,
            Fault::ClockJump { .. } => Kind::ClockJump,
            Fault::ClockDrift { .. } => Kind::ClockDrift,
            Fault::Cpu { .. } => Kind::Cpu,
            Fault::Memory { .. } => Kind::Memory,
            Fault::Join { .. } => Kind::Join,
            Fault::Drain(_) => Kind::Drain,
            Fault::Resume(_) => Kind::Resume,
            Fault::Remove(_) => Kind::Remove,
            Fault::Replace(_) => Kind::Replace,
            Fault::LoseForGood(_) => Kind::LoseForGood,
            Fault::MoveShard { .. } => Kind::MoveShard,
            Fault::TransferLeader { .. } => Kind::TransferLeader,
            Fault::Train => Kind::Train,
            Fault::Activate { .. } => Kind::Activate,
            Fault::RollBack => Kind::RollBack,
            Fault::RestartWith { .. } => Kind::RestartWith,
            Fault::Heal { .. } => Kind::Heal,
        }
    }

    /// Returns the primary target, or `None` if the fault targets no particular member.
    pub fn target(&self) -> Option<&Target> {
        match self {
            Fault::Kill(on) | Fault::Pause(on) | Fault::Continue(on) | Fault::Restart(on) | Fault::Wipe(on) => Some(on),
            Fault::PowerLoss(on) | Fault::Reset(on) | Fault::Refuse(on) | Fault::DiskFull(on) => Some(on),
            Fault::DiskReadOnly(on) => Some(on),
            Fault::SyncError(on) | Fault::TornWrite(on) | Fault::LostWrites(on) | Fault::Drain(on) => Some(on),
            Fault::Resume(on) | Fault::Remove(on) | Fault::Replace(on) | Fault::LoseForGood(on) => Some(on),
            Fault::KillForGood(on) | Fault::CopyDisk(on) | Fault::RestoreDisk(on) => Some(on),
            Fault::Loss { on, .. } | Fault::Delay { on, .. } | Fault::Jitter { on, .. } => Some(on),
            Fault::Reorder { on, .. } | Fault::Duplicate { on, .. } | Fault::Bandwidth { on, .. } => Some(on),
            Fault::SlowSync { on, .. } | Fault::BitRot { on, .. } | Fault::ClockJump { on, .. } => Some(on),
            Fault::ClockDrift { on, .. } | Fault::Cpu { on, .. } | Fault::Memory { on, .. } => Some(on),
            Fault::RestartWith { on, .. } | Fault::Heal { on, .. } => Some(on),
            Fault::Partition { side: on, .. } | Fault::Bridge { side: on, .. } | Fault::OneWay { from: on, .. } => {
                Some(on)
            }
            Fault::MoveShard { from: on, .. } | Fault::TransferLeader { to: on, .. } => Some(on),
            Fault::Join { .. } | Fault::Train | Fault::Activate { .. } | Fault::RollBack => None,
        }
    }

    /// Returns a copy with a different primary target. A fault without a target is returned unchanged.
    pub fn with_target(&self, target: Target) -> Fault {
        let mut fault = self.clone();
        match &mut fault {
            Fault::Kill(on) | Fault::Pause(on) | Fault::Continue(on) | Fault::Restart(on) | Fault::Wipe(on) => {
                *on = target
            }
            Fault::PowerLoss(on) | Fault::Reset(on) | Fault::Refuse(on) | Fault::DiskFull(on) => *on = target,
            Fault::DiskReadOnly(on) => *on = target,
            Fault::SyncError(on) | Fault::TornWrite(on) | Fault::LostWrites(on) | Fault::Drain(on) => *on = target,
            Fault::Resume(on) | Fault::Remove(on) | Fault::Replace(on) | Fault::LoseForGood(on) => *on = target,
            Fault::KillForGood(on) | Fault::CopyDisk(on) | Fault::RestoreDisk(on) => *on = target,
            Fault::Loss { on, .. } | Fault::Delay { on, .. } | Fault::Jitter { on, .. } => *on = target,
            Fault::Reorder { on, .. } | Fault::Duplicate { on, .. } | Fault::Bandwidth { on, .. } => *on = target,
            Fault::SlowSync { on, .. } | Fault::BitRot { on, .. } | Fault::ClockJump { on, .. } => *on = target,
            Fault::ClockDrift { on, .. } | Fault::Cpu { on, .. } | Fault::Memory { on, .. } => *on = target,
            Fault::RestartWith { on, .. } | Fault::Heal { on, .. } => *on = target,
            Fault::Partition { side: on, .. } | Fault::Bridge { side: on, .. } | Fault::OneWay { from: on, .. } => {
                *on = target
            }
            Fault::MoveShard { from: on, .. } | Fault::TransferLeader { to: on, .. } => *on = target,
            Fault::Join { .. } | Fault::Train | Fault::Activate { .. } | Fault::RollBack => {}
        }
        fault
    }

    /// Returns the fault that undoes this one on the affected members, or `None` if it is momentary or irreversible.
    ///
    /// Undoing a network, disk, clock or resource fault heals that entire layer on those members, which also ends their
    /// other faults of that layer.
    pub fn undone(&self, hit: &BTreeSet<Member>) -> Option<Fault> {
        let on: Target = hit.iter().copied().collect();
        match self.kind() {
            Kind::Continue | Kind::Restart | Kind::Wipe | Kind::Reset | Kind::BitRot | Kind::Heal => None,
            Kind::KillForGood | Kind::RestoreDisk => None,
            Kind::CopyDisk => Some(Fault::RestoreDisk(on)),
            Kind::Kill | Kind::PowerLoss => Some(Fault::Restart(on)),
            Kind::Pause => Some(Fault::Continue(on)),
            Kind::Drain => Some(Fault::Resume(on)),
            Kind::RestartWith => Some(Fault::RestartWith { on, version: "current".to_owned() }),
            kind if kind.layer() == Layer::Operator => None,
            kind => Some(Fault::Heal { on, layer: kind.layer() }),
        }
    }
}

#[cfg(test)]
mod tests;
