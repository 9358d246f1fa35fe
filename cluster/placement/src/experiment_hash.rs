//! The keyed hashes of an experiment: the one that assigns users to arms, and the mark in its recommendation ids.

use crate::SlotHasher;
use docent_types::UserId;
use docent_types::experiment::ExperimentId;
use siphasher::sip::SipHasher24;
use std::hash::Hasher;

/// The number of hexadecimal digits at the start of a recommendation id that the mark replaces.
const MARK_DIGITS: usize = 8;

/// Hashes for one experiment. They are independent of those of every other experiment, and of slots.
#[derive(Clone, Copy, Debug)]
pub struct ExperimentHasher {
    state: SipHasher24,
}

impl ExperimentHasher {
    /// Creates the hasher from the cluster's placement key, which clients do not know.
    pub fn new(placement: &SlotHasher, experiment: ExperimentId) -> ExperimentHasher {
        let mut state = SipHasher24::new_with_key(&placement.key());
        // Ids are UTF-8, which never contains this byte, so no other use of the key has this input.
        state.write(b"\xfeexperiment");
        state.write(&experiment.0.to_be_bytes());
        ExperimentHasher { state }
    }

    /// Returns the hash that decides the arm of a user who is not enrolled yet.
    pub fn user_hash(&self, user_id: &UserId) -> u64 {
        self.hash(b'u', user_id.as_str())
    }

    /// Replaces the start of a new recommendation id with a hash of the rest. An event that carries the id can then be
    /// credited to the experiment although the list is stored nowhere.
    pub fn mark(&self, recommendation_id: &str) -> String {
        let rest = recommendation_id.get(MARK_DIGITS..).unwrap_or_default();
        format!("{:08x}{rest}", self.hash(b'r', rest) as u32)
    }

    /// Returns true if an id has this experiment's mark. Any other text has it with a probability of 2^-32.
    pub fn has_mark(&self, recommendation_id: &str) -> bool {
        let Some((mark, rest)) = recommendation_id.split_at_checked(MARK_DIGITS) else { return false };
        u32::from_str_radix(mark, 16) == Ok(self.hash(b'r', rest) as u32)
    }

    fn hash(&self, purpose: u8, text: &str) -> u64 {
        let mut state = self.state;
        state.write(&[purpose]);
        state.write(text.as_bytes());
        state.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hasher(experiment: u64) -> ExperimentHasher {
        ExperimentHasher::new(&SlotHasher::new(&[1; 16]), ExperimentId(experiment))
    }

    #[test]
    fn only_the_ids_of_an_experiment_have_its_mark() {
        let plain = "5f0c1e7a9b3d4c68a2e1f07d6b8c9a34";
        let marked = hasher(1).mark(plain);
        assert_eq!(marked.len(), plain.len());
        assert!(hasher(1).has_mark(&marked));
        assert!(!hasher(2).has_mark(&marked));
        for other in [plain, "", "short", "aüüüüüüüü", &format!("{marked}0")] {
            assert!(!hasher(1).has_mark(other), "{other}");
        }
    }

    #[test]
    fn two_experiments_divide_the_users_independently() {
        let users = (0..4_000).map(|user| UserId::new(format!("u{user}")).unwrap());
        let same_half = users.filter(|user| hasher(1).user_hash(user) % 2 == hasher(2).user_hash(user) % 2).count();
        assert!((1_850..2_150).contains(&same_half), "{same_half}");
    }
}
