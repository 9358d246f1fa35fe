//! Finds the writes to a register that a read may observe: the last one before it, or any concurrent one.

/// A write to one key.
#[derive(Clone, Debug)]
pub(super) struct RegisterWrite<T> {
    pub(super) id: u64,
    pub(super) called_us: u64,
    /// `None` if the outcome is unknown. The write may then take effect at any time after its call, or never.
    pub(super) acked_us: Option<u64>,
    pub(super) value: T,
}

/// All writes to one key, indexed by time.
#[derive(Clone, Debug)]
pub(super) struct RegisterWrites<T> {
    /// The acknowledged writes, sorted by the time of acknowledgement.
    acked: Vec<RegisterWrite<T>>,
    unknown: Vec<RegisterWrite<T>>,
    /// Element `i` is the latest call time in `acked[..=i]`.
    latest_call: Vec<u64>,
    /// Element `i` is the earliest call time in `acked[i..]`.
    earliest_call: Vec<u64>,
}

impl<T> RegisterWrites<T> {
    pub(super) fn new(writes: Vec<RegisterWrite<T>>) -> RegisterWrites<T> {
        let (mut acked, unknown): (Vec<_>, Vec<_>) = writes.into_iter().partition(|write| write.acked_us.is_some());
        acked.sort_by_key(|write| write.acked_us);

        let mut latest = 0;
        let mut latest_call: Vec<u64> = Vec::with_capacity(acked.len());
        for write in &acked {
            latest = latest.max(write.called_us);
            latest_call.push(latest);
        }

        let mut earliest = u64::MAX;
        let mut earliest_call: Vec<u64> = Vec::with_capacity(acked.len());
        for write in acked.iter().rev() {
            earliest = earliest.min(write.called_us);
            earliest_call.push(earliest);
        }
        earliest_call.reverse();

        RegisterWrites { acked, unknown, latest_call, earliest_call }
    }

    /// Returns the writes that a read between these times may observe, and whether it may observe the initial value.
    ///
    /// A write is excluded if it was definitely overwritten: another write began after it was acknowledged, and was
    /// itself acknowledged before the read began.
    pub(super) fn visible_writes(&self, called_us: u64, returned_us: u64) -> (Vec<&RegisterWrite<T>>, bool) {
        let completed_count = self.count_acked_before(called_us);
        let may_see_initial_value = completed_count == 0;
        let overwritten_count =
            if may_see_initial_value { 0 } else { self.count_acked_before(self.latest_call[completed_count - 1]) };

        let acked_candidates = (overwritten_count..self.acked.len())
            .take_while(|index| self.earliest_call[*index] <= returned_us)
            .map(|index| &self.acked[index]);
        let visible = acked_candidates.chain(&self.unknown).filter(|write| write.called_us <= returned_us).collect();
        (visible, may_see_initial_value)
    }

    fn count_acked_before(&self, time_us: u64) -> usize {
        self.acked.partition_point(|write| write.acked_us.is_some_and(|acked_us| acked_us < time_us))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn visible_ids(writes: &[(u64, Option<u64>)], from_us: u64, until_us: u64) -> (Vec<u64>, bool) {
        let mut register_writes = Vec::new();
        for (id, &(called_us, acked_us)) in (0..).zip(writes) {
            register_writes.push(RegisterWrite { id, called_us, acked_us, value: () });
        }
        let register = RegisterWrites::new(register_writes);
        let (candidates, may_see_initial_value) = register.visible_writes(from_us, until_us);
        let mut ids: Vec<u64> = candidates.iter().map(|write| write.id).collect();
        ids.sort_unstable();
        (ids, may_see_initial_value)
    }

    #[test]
    fn a_read_sees_only_the_last_write_or_a_concurrent_one() {
        let writes = [(0, Some(10)), (20, Some(30)), (40, Some(60)), (100, Some(110))];
        assert_eq!(visible_ids(&writes, 35, 36), (vec![1], false));
        assert_eq!(visible_ids(&writes, 35, 50), (vec![1, 2], false));
        assert_eq!(visible_ids(&writes, 5, 6), (vec![0], true));
        assert_eq!(visible_ids(&writes, 70, 90), (vec![2], false));
    }

    #[test]
    fn concurrent_writes_may_apply_in_either_order() {
        assert_eq!(visible_ids(&[(0, Some(30)), (20, Some(25))], 40, 50), (vec![0, 1], false));
        assert_eq!(visible_ids(&[(0, Some(30)), (31, Some(35))], 40, 50), (vec![1], false));
    }

    #[test]
    fn a_write_with_an_unknown_outcome_may_be_seen_at_any_later_time() {
        assert_eq!(visible_ids(&[(0, None), (20, Some(30))], 1_000, 1_001), (vec![0, 1], false));
        assert_eq!(visible_ids(&[(50, None)], 40, 45), (vec![], true));
    }
}
