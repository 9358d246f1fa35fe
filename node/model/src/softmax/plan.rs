//! Divides the users into the mini-batches of an epoch's steps.
use super::{
    SoftmaxHyperparameters,
    random::{RandomPurpose, RandomStream},
};

/// The minimum number of steps per epoch. Without it, a small dataset would fit in one batch and get only one update
/// per epoch.
pub const MIN_STEPS_PER_EPOCH: u64 = 12;

/// Returns the number of steps per epoch, given the total number of positives of all virtual workers.
#[must_use]
pub fn steps_per_epoch(settings: &SoftmaxHyperparameters, positives: u64) -> u32 {
    let steps = positives.div_ceil(u64::from(settings.batch.max(1))).max(MIN_STEPS_PER_EPOCH);
    u32::try_from(steps).unwrap_or(u32::MAX)
}

/// Shuffles a virtual worker's users and splits them into one batch for each step of an epoch.
///
/// `history_lens` holds each user's number of positives. The batches have about equal numbers of positives, and users
/// without any are skipped.
#[must_use]
pub fn assign_batches(
    settings: &SoftmaxHyperparameters,
    epoch: u32,
    virtual_worker: u16,
    history_lens: &[u32],
    steps: u32,
) -> Vec<Vec<u32>> {
    let mut users: Vec<u32> = (0..history_lens.len() as u32).filter(|user| history_lens[*user as usize] > 0).collect();
    RandomStream::new(settings.seed, RandomPurpose::Order, epoch, 0, virtual_worker).shuffle(&mut users);
    let total_positives: u64 = history_lens.iter().map(|len| u64::from(*len)).sum();
    let mut batches = vec![Vec::new(); steps as usize];
    let mut assigned_positives = 0;
    for user in users {
        // The result is below `steps`, because `assigned_positives` is below `total_positives`.
        let step = u128::from(assigned_positives) * u128::from(steps) / u128::from(total_positives.max(1));
        batches[step as usize].push(user);
        assigned_positives += u64::from(history_lens[user as usize]);
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn every_user_with_positives_is_in_one_step(
            sizes in prop::collection::vec(0u32..50, 0..60),
            steps in 1u32..20,
            epoch in 0u32..3,
        ) {
            let batches = assign_batches(&SoftmaxHyperparameters::default(), epoch, 5, &sizes, steps);
            prop_assert_eq!(batches.len(), steps as usize);
            let mut users: Vec<u32> = batches.concat();
            users.sort_unstable();
            let expected: Vec<u32> = (0..sizes.len() as u32).filter(|user| sizes[*user as usize] > 0).collect();
            prop_assert_eq!(users, expected);
            // A batch exceeds the average size by at most one user's history.
            let total: u32 = sizes.iter().sum();
            let largest = sizes.iter().max().copied().unwrap_or(0);
            for users in &batches {
                let positives: u32 = users.iter().map(|user| sizes[*user as usize]).sum();
                prop_assert!(positives <= total.div_ceil(steps) + largest);
            }
        }
    }

    #[test]
    fn each_epoch_and_virtual_worker_has_a_different_order() {
        let order = |epoch, virtual_worker| {
            assign_batches(&SoftmaxHyperparameters::default(), epoch, virtual_worker, &[1; 30], 1).concat()
        };
        assert_eq!(order(0, 0), order(0, 0));
        assert_ne!(order(0, 0), order(1, 0));
        assert_ne!(order(0, 0), order(0, 1));
        assert_eq!(
            steps_per_epoch(&SoftmaxHyperparameters { batch: 100, ..SoftmaxHyperparameters::default() }, 1301),
            14
        );
        assert_eq!(steps_per_epoch(&SoftmaxHyperparameters::default(), 0), 12);
    }
}
