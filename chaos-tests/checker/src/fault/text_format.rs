//! Formats and parses a fault as one line of text: `<verb> <target> ...`. Numbers are followed by their unit.

use super::{Fault, FaultKind};
use crate::names::GroupName;
use crate::target::{FaultTarget, is_valid_zone_name};
use crate::text::{TextParseError, WordParser, as_text};
use std::fmt;
use std::str::FromStr;

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = self.kind();
        match self {
            Fault::Partition { side, from } => write!(f, "{verb} {side} from {from}"),
            Fault::OneWay { from, to: other } => write!(f, "{verb} {from} to {other}"),
            Fault::Bridge { side, from, through } => write!(f, "{verb} {side} from {from} through {through}"),
            Fault::Loss { on, percent }
            | Fault::Reorder { on, percent }
            | Fault::Duplicate { on, percent }
            | Fault::Cpu { on, percent } => write!(f, "{verb} {on} {percent}%"),
            Fault::Delay { on, ms } | Fault::Jitter { on, ms } | Fault::SlowSync { on, ms } => {
                write!(f, "{verb} {on} {ms}ms")
            }
            Fault::Bandwidth { on, kbit } => write!(f, "{verb} {on} {kbit}kbit"),
            Fault::BitRot { on, bits } => write!(f, "{verb} {on} {bits}bits"),
            Fault::ClockJump { on, ms } => write!(f, "{verb} {on} {ms:+}ms"),
            Fault::ClockDrift { on, ppm } => write!(f, "{verb} {on} {ppm:+}ppm"),
            Fault::Memory { on, mib } => write!(f, "{verb} {on} {mib}MiB"),
            Fault::Join { zone: None }
            | Fault::Train
            | Fault::ImportVectors
            | Fault::ImportRanker
            | Fault::RollBack
            | Fault::Activate { version: None } => {
                write!(f, "{verb}")
            }
            Fault::Join { zone: Some(zone) } => write!(f, "{verb} {zone}"),
            Fault::Activate { version: Some(version) } => write!(f, "{verb} {version}"),
            Fault::MoveShard { shard, from, to: other } => write!(f, "{verb} {shard} from {from} to {other}"),
            Fault::SplitShard(shard) | Fault::CancelSplit(shard) => write!(f, "{verb} {shard}"),
            Fault::TransferLeader { group, to: other } => write!(f, "{verb} {group} to {other}"),
            Fault::RestartWith { on, version } => write!(f, "{verb} {on} {version}"),
            Fault::Heal { on, layer } => write!(f, "{verb} {on} {layer}"),
            // The remaining faults have no parameter besides their target.
            other => match other.target() {
                Some(target) => write!(f, "{verb} {target}"),
                None => write!(f, "{verb}"),
            },
        }
    }
}

impl FromStr for Fault {
    type Err = TextParseError;
    fn from_str(line: &str) -> Result<Fault, TextParseError> {
        let mut words = WordParser::new("fault", line);
        let kind: FaultKind = words.parse_next("a fault, such as kill")?;
        let fault = match kind {
            FaultKind::Kill => Fault::Kill(words.target()?),
            FaultKind::Pause => Fault::Pause(words.target()?),
            FaultKind::Continue => Fault::Continue(words.target()?),
            FaultKind::Restart => Fault::Restart(words.target()?),
            FaultKind::Wipe => Fault::Wipe(words.target()?),
            FaultKind::KillPermanently => Fault::KillPermanently(words.target()?),
            FaultKind::PowerLoss => Fault::PowerLoss(words.target()?),
            FaultKind::Reset => Fault::Reset(words.target()?),
            FaultKind::Refuse => Fault::Refuse(words.target()?),
            FaultKind::DiskFull => Fault::DiskFull(words.target()?),
            FaultKind::DiskReadOnly => Fault::DiskReadOnly(words.target()?),
            FaultKind::SyncError => Fault::SyncError(words.target()?),
            FaultKind::TornWrite => Fault::TornWrite(words.target()?),
            FaultKind::LostWrites => Fault::LostWrites(words.target()?),
            FaultKind::CopyDisk => Fault::CopyDisk(words.target()?),
            FaultKind::RestoreDisk => Fault::RestoreDisk(words.target()?),
            FaultKind::Drain => Fault::Drain(words.target()?),
            FaultKind::Resume => Fault::Resume(words.target()?),
            FaultKind::Remove => Fault::Remove(words.target()?),
            FaultKind::Replace => Fault::Replace(words.target()?),
            FaultKind::LosePermanently => Fault::LosePermanently(words.target()?),
            FaultKind::RecoverCoordinators => Fault::RecoverCoordinators(words.target()?),
            FaultKind::SplitShard => Fault::SplitShard(words.group()?),
            FaultKind::CancelSplit => Fault::CancelSplit(words.group()?),
            FaultKind::Train => Fault::Train,
            FaultKind::ImportVectors => Fault::ImportVectors,
            FaultKind::ImportRanker => Fault::ImportRanker,
            FaultKind::RollBack => Fault::RollBack,
            FaultKind::Partition
            | FaultKind::OneWay
            | FaultKind::Bridge
            | FaultKind::MoveShard
            | FaultKind::TransferLeader => parse_two_sided_fault(kind, &mut words)?,
            FaultKind::Join | FaultKind::Activate | FaultKind::RestartWith | FaultKind::Heal => {
                parse_fault_with_name(kind, &mut words)?
            }
            _ => parse_fault_with_amount(kind, &mut words)?,
        };
        words.expect_end()?;
        Ok(fault)
    }
}

impl WordParser<'_> {
    fn target(&mut self) -> Result<FaultTarget, TextParseError> {
        self.parse_next("a target, such as node-2")
    }

    fn group(&mut self) -> Result<GroupName, TextParseError> {
        self.parse_next("a shard, such as users/3")
    }
}

/// Parses a fault that involves two parties: a partition, a replica move or a leadership transfer.
fn parse_two_sided_fault(kind: FaultKind, words: &mut WordParser<'_>) -> Result<Fault, TextParseError> {
    if kind == FaultKind::MoveShard {
        let shard = words.group()?;
        words.expect_literal("from")?;
        let from = words.target()?;
        words.expect_literal("to")?;
        return Ok(Fault::MoveShard { shard, from, to: words.target()? });
    }
    if kind == FaultKind::TransferLeader {
        let group = words.group()?;
        words.expect_literal("to")?;
        return Ok(Fault::TransferLeader { group, to: words.target()? });
    }
    let side = words.target()?;
    words.expect_literal(if kind == FaultKind::OneWay { "to" } else { "from" })?;
    let other = words.target()?;
    Ok(match kind {
        FaultKind::OneWay => Fault::OneWay { from: side, to: other },
        FaultKind::Partition => Fault::Partition { side, from: other },
        _ => {
            words.expect_literal("through")?;
            Fault::Bridge { side, from: other, through: words.target()? }
        }
    })
}

/// Parses a fault whose parameter names a zone, a version or a layer.
fn parse_fault_with_name(kind: FaultKind, words: &mut WordParser<'_>) -> Result<Fault, TextParseError> {
    let next_word = words.clone().next_word("").ok();
    Ok(match (kind, next_word) {
        (FaultKind::Join, None) => Fault::Join { zone: None },
        (FaultKind::Join, Some(zone)) if is_valid_zone_name(zone) => {
            Fault::Join { zone: words.next_word("a zone").ok().map(str::to_owned) }
        }
        (FaultKind::Join, Some(zone)) => {
            return words.fail(format!("`{zone}` is not a valid zone name: use letters, digits, - and _"));
        }
        (FaultKind::Activate, None) => Fault::Activate { version: None },
        (FaultKind::Activate, Some(_)) => Fault::Activate { version: Some(words.number("")?) },
        (FaultKind::RestartWith, _) => {
            Fault::RestartWith { on: words.target()?, version: words.next_word("the name of a version")?.to_owned() }
        }
        _ => Fault::Heal { on: words.target()?, layer: words.parse_next("a layer, such as network")? },
    })
}

/// Parses a fault that has a target and an amount.
fn parse_fault_with_amount(kind: FaultKind, words: &mut WordParser<'_>) -> Result<Fault, TextParseError> {
    let on = words.target()?;
    Ok(match kind {
        FaultKind::Loss => Fault::Loss { on, percent: words.percent()? },
        FaultKind::Reorder => Fault::Reorder { on, percent: words.percent()? },
        FaultKind::Duplicate => Fault::Duplicate { on, percent: words.percent()? },
        FaultKind::Cpu => Fault::Cpu { on, percent: words.percent()? },
        FaultKind::Delay => Fault::Delay { on, ms: words.number("ms")? },
        FaultKind::Jitter => Fault::Jitter { on, ms: words.number("ms")? },
        FaultKind::SlowSync => Fault::SlowSync { on, ms: words.number("ms")? },
        FaultKind::Bandwidth => Fault::Bandwidth { on, kbit: words.number("kbit")? },
        FaultKind::BitRot => Fault::BitRot { on, bits: words.number("bits")? },
        FaultKind::ClockJump => Fault::ClockJump { on, ms: words.number("ms")? },
        FaultKind::ClockDrift => Fault::ClockDrift { on, ppm: words.number("ppm")? },
        FaultKind::Memory => Fault::Memory { on, mib: words.number("MiB")? },
        other => return words.fail(format!("{other} has no amount")),
    })
}

as_text!(Fault);
