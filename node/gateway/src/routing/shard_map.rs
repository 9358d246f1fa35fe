//! A small map from shards to values.

use docent_types::ShardId;

/// Values in the order of their shards. A request touches few shards, so a sorted vector is as fast as a `BTreeMap`,
/// whose code would be compiled again for each type of value.
#[derive(Clone, Debug)]
pub struct ShardMap<T> {
    shards: Vec<ShardId>,
    values: Vec<T>,
}

impl<T> Default for ShardMap<T> {
    fn default() -> ShardMap<T> {
        ShardMap { shards: Vec::new(), values: Vec::new() }
    }
}

impl<T> ShardMap<T> {
    pub(crate) fn with_capacity(capacity: usize) -> ShardMap<T> {
        ShardMap { shards: Vec::with_capacity(capacity), values: Vec::with_capacity(capacity) }
    }

    /// Returns the shard's value, which is `initial` if it had none.
    pub(crate) fn get_or_insert(&mut self, shard: ShardId, initial: T) -> &mut T {
        // Shards are usually added in ascending order.
        let is_beyond_last = self.shards.last().is_none_or(|last| *last < shard);
        let position = if is_beyond_last { Err(self.shards.len()) } else { self.shards.binary_search(&shard) };
        let index = match position {
            Ok(index) => index,
            Err(index) => {
                self.shards.insert(index, shard);
                self.values.insert(index, initial);
                index
            }
        };
        &mut self.values[index]
    }

    pub fn get(&self, shard: &ShardId) -> Option<&T> {
        Some(&self.values[self.shards.binary_search(shard).ok()?])
    }

    pub fn into_values(self) -> std::vec::IntoIter<T> {
        self.values.into_iter()
    }
}

impl<T> ShardMap<Vec<T>> {
    /// Appends `entry` to the shard's list.
    pub fn push(&mut self, shard: ShardId, entry: T) {
        self.get_or_insert(shard, Vec::new()).push(entry);
    }
}

impl<T> IntoIterator for ShardMap<T> {
    type Item = (ShardId, T);
    type IntoIter = std::iter::Zip<std::vec::IntoIter<ShardId>, std::vec::IntoIter<T>>;

    fn into_iter(self) -> Self::IntoIter {
        self.shards.into_iter().zip(self.values)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::Keyspace;

    #[test]
    fn shards_are_sorted_and_the_entries_of_each_keep_their_order() {
        let shard = |index| ShardId::in_default_collection(Keyspace::Users, index);
        let mut groups = ShardMap::default();
        for (index, entry) in [(2, 'c'), (0, 'b'), (2, 'a')] {
            groups.push(shard(index), entry);
        }
        assert_eq!(groups.get(&shard(1)), None);
        assert_eq!(Vec::from_iter(groups), [(shard(0), vec!['b']), (shard(2), vec!['c', 'a'])]);
    }
}
