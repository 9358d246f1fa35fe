//! Splits the replayed requests by time, for a ranker that is trained outside of Docent.
//!
//! The export of examples and the evaluation of an imported ranker use the same rule. Newer events move the boundaries
//! forward, so a later job does not test on what an earlier one has exported for training.

use super::ReplayedUser;
use docent_types::ranker_examples::ExampleSplit;
use serde::{Deserialize, Serialize};

/// The percentages of the requests that lie before the validation split, and before the test split.
const VALIDATION_FROM_PERCENT: usize = 60;
const TEST_FROM_PERCENT: usize = 75;

/// Orders requests by time, and simultaneous ones by user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SplitKey {
    pub(super) time_ms: i64,
    user_bucket: u8,
}

impl SplitKey {
    /// Returns the key of a request. `time_ms` is `None` unless the job's data is split by time.
    pub(crate) fn new(time_ms: Option<i64>, user_hash: u64) -> SplitKey {
        // The lowest bit of the hash chooses the user's fold, and the highest ones decide who is sampled.
        SplitKey { time_ms: time_ms.unwrap_or(0), user_bucket: (user_hash >> 1) as u8 }
    }
}

/// The first keys of the validation and test splits.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct SplitBoundaries {
    validation_from: SplitKey,
    test_from: SplitKey,
}

impl SplitBoundaries {
    /// Chooses the boundaries from the users of all workers.
    pub(crate) fn choose(users: &[ReplayedUser]) -> SplitBoundaries {
        let mut keys = Vec::from_iter(users.iter().flat_map(|user| &user.requests).map(|request| request.split_key));
        if keys.is_empty() {
            // Data without times has examples, but none of them stands for a request.
            keys.extend((0..=u8::MAX).map(|user_bucket| SplitKey { time_ms: 0, user_bucket }));
        }
        keys.sort_unstable();
        SplitBoundaries {
            validation_from: keys[keys.len() * VALIDATION_FROM_PERCENT / 100],
            test_from: keys[keys.len() * TEST_FROM_PERCENT / 100],
        }
    }

    pub(crate) fn split(self, key: SplitKey) -> ExampleSplit {
        if key >= self.test_from {
            ExampleSplit::Test
        } else if key >= self.validation_from {
            ExampleSplit::Validation
        } else {
            ExampleSplit::Train
        }
    }
}
