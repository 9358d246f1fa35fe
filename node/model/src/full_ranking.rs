//! Full ranking for offline evaluation: scores every item for every user and keeps each user's best items.
use crate::kernel::RankTask;
use crate::{ModelError, TrainingKernel, check_shape, parallel};

/// Item rows transposed in blocks of 16 for SIMD scoring. The layout is `[block][dim][16]`.
pub struct PackedItems {
    dim: usize,
    item_count: usize,
    packed: Vec<f32>,
}

impl PackedItems {
    /// Packs `rows`, which holds `dim` values for each item.
    ///
    /// # Errors
    /// Returns [`ModelError::ShapeMismatch`] if the length of `rows` is not a multiple of `dim`.
    pub fn new(dim: usize, rows: &[f32]) -> Result<Self, ModelError> {
        let dim = dim.max(1);
        let item_count = rows.len() / dim;
        check_shape("item rows", item_count * dim, rows.len())?;
        let mut packed = vec![0.0; item_count.next_multiple_of(16) * dim];
        for (item, row) in rows.chunks_exact(dim).enumerate() {
            let block = &mut packed[item / 16 * 16 * dim..][..16 * dim];
            for (k, &value) in row.iter().enumerate() {
                block[k * 16 + item % 16] = value;
            }
        }
        Ok(Self { dim, item_count, packed })
    }

    /// Returns each user's `n` highest-scoring items, best first, with ties broken by the lower item number.
    ///
    /// `users` holds `dim` values for each user, and `seen` holds each user's sorted items to exclude. A list is
    /// shorter than `n` if too few items remain.
    ///
    /// # Errors
    /// Returns [`ModelError::ShapeMismatch`] if `users` and `seen` describe different numbers of users.
    pub fn rank(
        &self,
        kernel: TrainingKernel,
        threads: usize,
        users: &[f32],
        seen: &[&[u32]],
        n: usize,
    ) -> Result<Vec<Vec<u32>>, ModelError> {
        check_shape("user rows", seen.len() * self.dim, users.len())?;
        const USERS_PER_TASK: usize = 128;
        let mut lists = vec![Vec::new(); seen.len()];
        let tasks = lists
            .chunks_mut(USERS_PER_TASK)
            .zip(users.chunks(USERS_PER_TASK * self.dim).zip(seen.chunks(USERS_PER_TASK)))
            .collect();
        parallel::for_each(
            threads,
            tasks,
            || (),
            |(), (lists, (users, seen)): (&mut [Vec<u32>], _)| {
                let task = RankTask {
                    dim: self.dim,
                    users,
                    items: &self.packed,
                    item_count: self.item_count,
                    seen,
                    n: n.max(1),
                };
                for (list, ranked) in lists.iter_mut().zip(kernel.rank_users(&task)) {
                    *list = ranked;
                }
            },
        );
        Ok(lists)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn the_ranking_is_that_of_a_full_sort(
            dim in 1usize..20,
            items in prop::collection::vec(-3i8..3, 1..900),
            users in 1usize..7,
            n in 1usize..12,
            seen in prop::collection::btree_set(0u32..40, 0..20),
        ) {
            let total = items.len() / dim;
            let rows: Vec<f32> = items[..total * dim].iter().map(|&v| f32::from(v)).collect();
            let x: Vec<f32> = (0..users * dim).map(|v| (v % 5) as f32 - 2.0).collect();
            let seen: Vec<u32> = seen.into_iter().collect();
            let lists = PackedItems::new(dim, &rows)
                .unwrap()
                .rank(TrainingKernel::detect(), 2, &x, &vec![&seen[..]; users], n)
                .unwrap();
            for (list, x) in lists.iter().zip(x.chunks(dim)) {
                // The values are small integers, so every order of summation is exact.
                let score = |i: u32| rows[i as usize * dim..][..dim].iter().zip(x).map(|(a, b)| a * b).sum::<f32>();
                let mut all: Vec<u32> = (0..total as u32).filter(|i| !seen.contains(i)).collect();
                all.sort_by(|a, b| score(*b).partial_cmp(&score(*a)).unwrap().then(a.cmp(b)));
                all.truncate(n);
                prop_assert_eq!(list, &all);
            }
        }
    }
}
