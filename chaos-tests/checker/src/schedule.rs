//! Fault schedules: timed faults that can be printed, replayed and shrunk. The text format has one step per line:
//!
//! ```text
//! seed 42
//! 2000ms for 5000ms kill leader-of-most-shards
//! 9000ms when training 90% kill training-driver
//! ```

mod generator;
mod nemesis;
mod shrink;

pub use crate::trigger::{FaultTrigger, MovePhase};
pub use generator::{FaultSpace, FaultSpaceError};
pub use nemesis::{Nemesis, NemesisAction};
pub use shrink::{MinimizedSchedule, minimize};

use crate::fault::Fault;
use crate::text::{TextParseError, WordParser, as_text};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// A fault with its start time, an optional duration and an optional trigger.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FaultStep {
    /// The start time, in milliseconds from the start of [`crate::RunPhase::Chaos`].
    pub at_ms: u64,
    /// The time after which the fault is undone. With `None` it lasts until the phase ends.
    pub duration_ms: Option<u64>,
    /// A condition to wait for after the start time. The step is skipped if it is not met before the phase ends.
    pub trigger: Option<FaultTrigger>,
    pub fault: Fault,
}

impl FaultStep {
    /// Creates a step whose fault lasts until the phase ends.
    pub fn starting_at(at_ms: u64, fault: Fault) -> FaultStep {
        FaultStep { at_ms, duration_ms: None, trigger: None, fault }
    }

    /// Creates a step whose fault is undone after the given duration.
    pub fn with_duration(at_ms: u64, duration_ms: u64, fault: Fault) -> FaultStep {
        FaultStep { at_ms, duration_ms: Some(duration_ms), trigger: None, fault }
    }

    /// Makes the step wait for `trigger` before its fault is injected.
    pub fn with_trigger(self, trigger: FaultTrigger) -> FaultStep {
        FaultStep { trigger: Some(trigger), ..self }
    }

    /// Returns the end time, ignoring any wait for a trigger, or `None` if the step has no duration.
    pub fn end_ms(&self) -> Option<u64> {
        self.duration_ms.map(|duration_ms| self.at_ms.saturating_add(duration_ms))
    }
}

impl fmt::Display for FaultStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}ms ", self.at_ms)?;
        if let Some(duration_ms) = self.duration_ms {
            write!(f, "for {duration_ms}ms ")?;
        }
        if let Some(trigger) = self.trigger {
            write!(f, "when {trigger} ")?;
        }
        write!(f, "{}", self.fault)
    }
}

impl FromStr for FaultStep {
    type Err = TextParseError;
    fn from_str(line: &str) -> Result<FaultStep, TextParseError> {
        let mut words = WordParser::new("step", line);
        let at_ms = words.duration_ms()?;
        let duration_ms = if words.consume_if("for") { Some(words.duration_ms()?) } else { None };
        let trigger = if words.consume_if("when") { Some(FaultTrigger::parse_words(&mut words)?) } else { None };
        let fault = words.remainder().parse()?;
        Ok(FaultStep { at_ms, duration_ms, trigger, fault })
    }
}

as_text!(FaultStep);

/// The faults to inject into a cluster, in chronological order.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FaultSchedule {
    /// Determines all random choices that are made while the schedule runs.
    pub seed: u64,
    /// The steps, sorted by start time.
    pub steps: Vec<FaultStep>,
}

impl FaultSchedule {
    /// Creates a schedule, sorting the steps by start time. Steps with equal times keep their order.
    pub fn new(seed: u64, mut steps: Vec<FaultStep>) -> FaultSchedule {
        steps.sort_by_key(|step| step.at_ms);
        FaultSchedule { seed, steps }
    }

    /// Returns the seed for a step's random choices. It is the same in every replay, even if other steps were removed.
    pub fn seed_for_step(&self, step: &FaultStep) -> u64 {
        const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
        const FNV_PRIME: u64 = 0x0000_0100_0000_01b3;

        // Hash the step's text with FNV-1a. Its index would change when shrinking removes earlier steps.
        let mut hash = self.seed ^ FNV_OFFSET_BASIS;
        for byte in step.to_string().bytes() {
            hash = (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME);
        }
        hash
    }

    /// Returns the time by which all steps have ended, ignoring waits for triggers.
    pub fn length_ms(&self) -> u64 {
        self.steps.iter().map(|step| step.end_ms().unwrap_or(step.at_ms)).max().unwrap_or(0)
    }
}

impl fmt::Display for FaultSchedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}", self.seed)?;
        for step in &self.steps {
            writeln!(f, "{step}")?;
        }
        Ok(())
    }
}

impl FromStr for FaultSchedule {
    type Err = TextParseError;
    /// Parses a `seed` line followed by one step per line. Empty lines and comments after `#` are ignored.
    fn from_str(text: &str) -> Result<FaultSchedule, TextParseError> {
        let mut lines = text.lines().map(strip_comment).filter(|line| !line.is_empty());

        let seed_line = lines.next().unwrap_or_default();
        let mut words = WordParser::new("schedule", seed_line);
        words.expect_literal("seed")?;
        let seed = words.number("")?;
        words.expect_end()?;

        let steps = lines.map(str::parse).collect::<Result<_, _>>()?;
        Ok(FaultSchedule::new(seed, steps))
    }
}

/// Removes a `#` comment and the surrounding whitespace from a line.
fn strip_comment(line: &str) -> &str {
    line.split('#').next().unwrap_or_default().trim()
}

#[cfg(test)]
mod tests;
