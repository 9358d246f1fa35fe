//! The conditions that a step of a schedule can wait for, such as a phase of a replica move.

use crate::text::{TextParseError, WordParser, as_text, named};
use std::fmt;
use std::str::FromStr;

named! {
    /// The progress of a replica move.
    "phase of a move" MovePhase {
        /// The new replica was allocated; it may be empty.
        Begun = "begun",
        /// The new replica is a learner and is catching up.
        Learner = "learner",
        /// The group is in joint consensus, in which the old and the new voters must both agree.
        Joint = "joint",
        /// The old replica has left the group but has not been deleted yet.
        Leaving = "leaving",
    }
}

/// A condition that a step waits for once it is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultTrigger {
    /// `training 90%`: a training job has completed this percentage of its epochs.
    Training { percent: u8 },
    /// `move joint`: a replica move has reached this phase.
    Move(MovePhase),
    /// `model staged`: a model version is waiting to be activated.
    Staged,
}

impl fmt::Display for FaultTrigger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FaultTrigger::Training { percent } => write!(f, "training {percent}%"),
            FaultTrigger::Move(phase) => write!(f, "move {phase}"),
            FaultTrigger::Staged => f.write_str("model staged"),
        }
    }
}

impl FaultTrigger {
    pub(crate) fn parse_words(words: &mut WordParser<'_>) -> Result<FaultTrigger, TextParseError> {
        match words.next_word("a trigger")? {
            "training" => Ok(FaultTrigger::Training { percent: words.percent()? }),
            "move" => Ok(FaultTrigger::Move(words.parse_next("the phase of a move")?)),
            "model" => words.expect_literal("staged").map(|()| FaultTrigger::Staged),
            other => words
                .fail(format!("`{other}` is not a trigger; expected `training 90%`, `move joint` or `model staged`")),
        }
    }
}

impl FromStr for FaultTrigger {
    type Err = TextParseError;
    fn from_str(text: &str) -> Result<FaultTrigger, TextParseError> {
        let mut words = WordParser::new("trigger", text);
        let trigger = FaultTrigger::parse_words(&mut words)?;
        words.expect_end()?;
        Ok(trigger)
    }
}

as_text!(FaultTrigger);
