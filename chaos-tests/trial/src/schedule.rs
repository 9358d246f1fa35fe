//! Fault schedules: timed faults that can be printed, replayed and shrunk. The text format has one step per line:
//!
//! ```text
//! seed 42
//! 2000ms for 5000ms kill leader-of-most-shards
//! 9000ms when training 90% kill training-driver
//! ```

mod conductor;
mod generate;
mod shrink;

pub use conductor::{Conductor, Done};
pub use generate::{Space, SpaceError};
pub use shrink::{Minimised, minimise};

use crate::fault::Fault;
use crate::text::{ParseError, Words, as_text, named};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

named! {
    /// The progress of a replica move.
    "phase of a move" MovePhase {
        /// The new replica was allocated; it may be empty.
        Begun = "begun",
        /// The new replica is a learner and is catching up.
        Learner = "learner",
        /// The membership is joint.
        Joint = "joint",
        /// The old replica has left the group but has not been deleted yet.
        Leaving = "leaving",
    }
}

/// A condition that a step waits for once it is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Trigger {
    /// `training 90%`: a training job has completed this percentage of its epochs.
    Training { percent: u8 },
    /// `move joint`: a replica move has reached this phase.
    Move(MovePhase),
    /// `model staged`: a model version is waiting to be activated.
    Staged,
}

impl fmt::Display for Trigger {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Trigger::Training { percent } => write!(to, "training {percent}%"),
            Trigger::Move(phase) => write!(to, "move {phase}"),
            Trigger::Staged => to.write_str("model staged"),
        }
    }
}

impl Trigger {
    fn read(words: &mut Words<'_>) -> Result<Trigger, ParseError> {
        match words.word("what to wait for")? {
            "training" => Ok(Trigger::Training { percent: words.percent()? }),
            "move" => Ok(Trigger::Move(words.parsed("the phase of a move")?)),
            "model" => words.literal("staged").map(|()| Trigger::Staged),
            other => words
                .fail(format!("`{other}` is nothing to wait for; known are training 90%, move joint, model staged")),
        }
    }
}

impl FromStr for Trigger {
    type Err = ParseError;
    fn from_str(text: &str) -> Result<Trigger, ParseError> {
        let mut words = Words::of("trigger", text);
        let trigger = Trigger::read(&mut words)?;
        words.end()?;
        Ok(trigger)
    }
}

/// A fault with its start time, an optional duration and an optional trigger.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Step {
    /// The start time, in milliseconds from the start of [`crate::RunPhase::Chaos`].
    pub at_ms: u64,
    /// The time after which the fault is undone. With `None` it lasts until the phase ends.
    pub for_ms: Option<u64>,
    /// A condition to wait for after the start time. The step is skipped if it is not met before the phase ends.
    pub when: Option<Trigger>,
    pub fault: Fault,
}

impl Step {
    /// Creates a step whose fault lasts until the phase ends.
    pub fn at(at_ms: u64, fault: Fault) -> Step {
        Step { at_ms, for_ms: None, when: None, fault }
    }

    /// Creates a step whose fault is undone after the given duration.
    pub fn during(at_ms: u64, for_ms: u64, fault: Fault) -> Step {
        Step { at_ms, for_ms: Some(for_ms), when: None, fault }
    }

    /// Makes the step wait for `trigger` before its fault is injected.
    pub fn once(self, trigger: Trigger) -> Step {
        Step { when: Some(trigger), ..self }
    }

    /// Returns the end time, ignoring any wait for a trigger, or `None` if the step has no duration.
    pub fn until_ms(&self) -> Option<u64> {
        self.for_ms.map(|length| self.at_ms.saturating_add(length))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(to, "{}ms ", self.at_ms)?;
        if let Some(length) = self.for_ms {
            write!(to, "for {length}ms ")?;
        }
        if let Some(trigger) = self.when {
            write!(to, "when {trigger} ")?;
        }
        write!(to, "{}", self.fault)
    }
}

impl FromStr for Step {
    type Err = ParseError;
    fn from_str(line: &str) -> Result<Step, ParseError> {
        let mut words = Words::of("step", line);
        let at_ms = words.duration_ms()?;
        let for_ms = if words.take("for") { Some(words.duration_ms()?) } else { None };
        let when = if words.take("when") { Some(Trigger::read(&mut words)?) } else { None };
        Ok(Step { at_ms, for_ms, when, fault: words.rest().parse()? })
    }
}

as_text!(Trigger, Step);

/// The faults to inject into a cluster, in chronological order.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Schedule {
    /// Determines all random choices that are made while the schedule runs.
    pub seed: u64,
    /// The steps, sorted by start time.
    pub steps: Vec<Step>,
}

impl Schedule {
    /// Creates a schedule, sorting the steps by start time. Steps with equal times keep their order.
    pub fn new(seed: u64, mut steps: Vec<Step>) -> Schedule {
        steps.sort_by_key(|step| step.at_ms);
        Schedule { seed, steps }
    }

    /// Returns the seed for a step's random choices. It is the same in every replay, even if other steps were removed.
    pub fn seed_of(&self, step: &Step) -> u64 {
        // Hash the step's text with FNV-1a. Its index would change when shrinking removes earlier steps.
        let text = format!("{step}");
        text.bytes().fold(self.seed ^ 0xcbf2_9ce4_8422_2325, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
        })
    }

    /// Returns the time by which all steps have ended, ignoring waits for triggers.
    pub fn length_ms(&self) -> u64 {
        self.steps.iter().map(|step| step.until_ms().unwrap_or(step.at_ms)).max().unwrap_or(0)
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(to, "seed {}", self.seed)?;
        self.steps.iter().try_for_each(|step| writeln!(to, "{step}"))
    }
}

impl FromStr for Schedule {
    type Err = ParseError;
    /// Parses a `seed` line followed by one step per line. Empty lines and comments after `#` are ignored.
    fn from_str(text: &str) -> Result<Schedule, ParseError> {
        let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
        let mut lines = lines.filter(|line| !line.is_empty());
        let first = lines.next().unwrap_or_default();
        let mut words = Words::of("schedule", first);
        words.literal("seed")?;
        let seed = words.number("")?;
        words.end()?;
        Ok(Schedule::new(seed, lines.map(str::parse).collect::<Result<_, _>>()?))
    }
}

#[cfg(test)]
mod tests;
