//! Everything that a trial may do to a cluster: the one vocabulary of both worlds and of the drills.
//!
//! A fault is one line of text, `partition node-1 from rest`, and is read back from it; see [`Kind`] for every verb. What a fault does stays
//! until another undoes it ([`Fault::undone`], [`Fault::Heal`]) or its member ends.

mod line;

use crate::name::{Group, Member};
use crate::target::Target;
use crate::text::named;
use std::collections::BTreeSet;

named! {
    /// The type of a fault, without target or parameters. It is the verb of the text form.
    "fault" Kind {
        /// Ends a process at once: SIGKILL. It stays dead until it is restarted.
        Kill = "kill",
        /// Stops a process where it stands: SIGSTOP.
        Pause = "pause",
        /// Lets a paused process go on: SIGCONT.
        Continue = "continue",
        /// Starts a dead process; a living one is asked to end in order (SIGTERM) and started again.
        Restart = "restart",
        /// Ends a process at once, removes all of its data, and starts it: a node as a new member, a coordinator under its old id.
        Wipe = "wipe",
        /// Ends a process at once and for good: no healing brings it or its disk back, and no operator removes it.
        KillForGood = "kill-for-good",
        /// Ends a process at once; what it had not synced is gone from its disk.
        PowerLoss = "power-loss",
        /// Nothing passes between two sides, in either direction.
        Partition = "partition",
        /// Nothing passes from one side to the other; back it does.
        OneWay = "one-way",
        /// Two sides hear only what is between them, not each other.
        Bridge = "bridge",
        /// Packets from and to a member are lost.
        Loss = "loss",
        /// Packets from and to a member come later.
        Delay = "delay",
        /// Packets come later by a random part of this.
        Jitter = "jitter",
        /// Packets overtake each other.
        Reorder = "reorder",
        /// Packets come twice.
        Duplicate = "duplicate",
        /// Every open connection of a member is reset, once.
        Reset = "reset",
        /// Connections between it and other members break and new ones are refused, as if processes had ended. It lives, and clients reach it.
        Refuse = "refuse",
        /// Limits a member's outgoing bandwidth.
        Bandwidth = "bandwidth",
        /// No byte can be written any more: ENOSPC.
        DiskFull = "disk-full",
        /// No file can be changed: EROFS.
        DiskReadOnly = "disk-read-only",
        /// Syncs fail: EIO.
        SyncError = "sync-error",
        /// Syncs take longer.
        SlowSync = "slow-sync",
        /// Keeps only part of the last unsynced write at the member's next unclean exit.
        TornWrite = "torn-write",
        /// Discards all unsynced writes at the member's next exit.
        LostWrites = "lost-writes",
        /// Bits on its disk change, once.
        BitRot = "bit-rot",
        /// Takes a copy of a member's directory. When the fault ends, the member goes on from that copy.
        CopyDisk = "copy-disk",
        /// Ends a process at once, puts the copy in the place of its directory, and starts it: a VM snapshot brought back.
        RestoreDisk = "restore-disk",
        /// The wall clock jumps, once.
        ClockJump = "clock-jump",
        /// The clock runs faster or slower.
        ClockDrift = "clock-drift",
        /// The share of one processor that a member may use.
        Cpu = "cpu",
        /// The memory that a member may use.
        Memory = "memory",
        /// A new node joins.
        Join = "join",
        /// A node gives everything away.
        Drain = "drain",
        /// A draining node is taken back.
        Resume = "resume",
        /// A drained or dead node is removed from the cluster for good.
        Remove = "remove",
        /// A node is removed and a new one joins in its place.
        Replace = "replace",
        /// Nodes and their disks are gone for good. Shards that are left without a majority go on from the survivor that has most of their
        /// log, by an operator's order, and the nodes are removed. What else had been acked is lost, and said: `recovered`.
        LoseForGood = "lose-for-good",
        /// A replica moves from one node to another.
        MoveShard = "move-shard",
        /// A group gets another leader.
        TransferLeader = "transfer-leader",
        /// A training job begins.
        Train = "train",
        /// A staged version goes live.
        Activate = "activate",
        /// The version before goes live again.
        RollBack = "roll-back",
        /// A member is stopped in order and started with another version of the program.
        RestartWith = "restart-with",
        /// Undoes faults of a layer.
        Heal = "heal",
    }
}

named! {
    /// The subsystem that a fault breaks and [`Fault::Heal`] repairs.
    "layer" Layer {
        /// Dead and paused processes run again.
        Process = "process",
        /// Nothing is cut, lost, late, repeated or bounded any more.
        Network = "network",
        /// Disks have room, can be written and synced, and forget nothing. What is lost or rotten stays so.
        Disk = "disk",
        /// Clocks run right again, from the true time.
        Clock = "clock",
        /// Processor and memory are unbounded again.
        Resource = "resource",
        /// Operator actions. Healing returns draining nodes to service.
        Operator = "operator",
        /// All of it.
        Everything = "everything",
    }
}

impl Kind {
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

    /// Whether a member that it hits may be of no use to its cluster while it lasts: what counts against a minority.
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
        /// The other side; [`Target::Rest`] for everybody else.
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
        /// Milliseconds, one way.
        ms: u32,
    },
    Jitter {
        on: Target,
        /// Milliseconds at most.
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
        /// Thousand bits a second.
        kbit: u32,
    },
    DiskFull(Target),
    DiskReadOnly(Target),
    SyncError(Target),
    SlowSync {
        on: Target,
        /// Milliseconds more for each sync.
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
        /// Milliseconds, forward or back.
        ms: i64,
    },
    ClockDrift {
        on: Target,
        /// Millionths faster, or slower.
        ppm: i32,
    },
    Cpu {
        on: Target,
        /// Of one processor.
        percent: u8,
    },
    Memory {
        on: Target,
        mib: u32,
    },
    Join {
        /// In which zone; `None` for the world's choice.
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
        /// The world's name for the binary: `previous`, `current`, or a path without spaces.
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

    /// The primary target; `None` if the fault aims at no particular member.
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

    /// The same fault at another first target; itself where it has none.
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

    /// The fault that undoes this one on the members it hit. `None` if it ends by itself or cannot be undone.
    ///
    /// The end of a network, disk, clock or resource fault heals that whole layer of these members, other faults of it included.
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
