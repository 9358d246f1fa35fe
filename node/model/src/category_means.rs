//! The mean row of the items in each category, from which an item added after training gets its cold-start vector.
use crate::reduction_tree::TreeSum;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, btree_map::Entry};
use std::{cmp::Reverse, sync::Arc};

/// The sum of item rows for each category. Virtual workers' sums are combined by [`crate::reduction_tree`].
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct CategorySums {
    /// For each category, the number of its rows and their sum (`dim` values).
    pub sums: BTreeMap<Arc<str>, (u64, Vec<f64>)>,
}

impl CategorySums {
    /// Adds one item's row to each of its categories.
    pub fn push<'a>(&mut self, categories: impl IntoIterator<Item = &'a Arc<str>>, row: &[f32]) {
        for category in categories {
            let (count, sum) = self.sums.entry(category.clone()).or_insert_with(|| (0, vec![0.0; row.len()]));
            *count += 1;
            for (sum, &value) in sum.iter_mut().zip(row) {
                *sum += f64::from(value);
            }
        }
    }

    /// Returns the name, item count and mean row of the `categories_max` largest categories, sorted by name. Categories
    /// of equal size are chosen by name.
    #[must_use]
    pub fn means(&self, categories_max: usize) -> Vec<(Arc<str>, u64, Vec<f32>)> {
        let mut largest: Vec<_> = self.sums.iter().collect();
        largest.sort_by_key(|(name, (count, _))| (Reverse(*count), (*name).clone()));
        largest.truncate(categories_max);
        largest.sort_by_key(|(name, _)| (*name).clone());

        let mut means = Vec::with_capacity(largest.len());
        for (name, (count, sum)) in largest {
            let mean = sum.iter().map(|value| (value / *count as f64) as f32).collect();
            means.push((name.clone(), *count, mean));
        }
        means
    }
}

impl TreeSum for CategorySums {
    fn add(&mut self, right: Self) {
        for (category, (right_count, right_sum)) in right.sums {
            match self.sums.entry(category) {
                Entry::Vacant(vacant) => {
                    vacant.insert((right_count, right_sum));
                }
                Entry::Occupied(mut occupied) => {
                    let (count, sum) = occupied.get_mut();
                    *count += right_count;
                    sum.add(right_sum);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_category_mean_covers_the_items_of_all_workers() {
        let a: Arc<str> = "a".into();
        let b: Arc<str> = "b".into();
        let mut left = CategorySums::default();
        let mut right = CategorySums::default();
        left.push([&a, &b], &[1.0, 2.0]);
        right.push([&a], &[3.0, 4.0]);
        left.add(right);
        assert_eq!(left.means(9), vec![(a.clone(), 2, vec![2.0, 3.0]), (b, 1, vec![1.0, 2.0])]);
        assert_eq!(left.means(1), vec![(a, 2, vec![2.0, 3.0])]);
    }
}
