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
        let newest = |latest: &mut u64, write: &RegisterWrite<T>| {
            *latest = write.called_us.max(*latest);
            Some(*latest)
        };
        let latest_call = acked.iter().scan(0, newest).collect();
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
        let before = self.acked.partition_point(|write| write.acked_us.is_some_and(|acked| acked < called_us));
        let newest_call = before.checked_sub(1).map(|place| self.latest_call[place]);
        let from = match newest_call {
            Some(call) => self.acked.partition_point(|write| write.acked_us.is_some_and(|acked| acked < call)),
            None => 0,
        };
        let ahead = (from..self.acked.len()).take_while(|place| self.earliest_call[*place] <= returned_us);
        let beside = ahead.map(|place| &self.acked[place]).chain(&self.unknown);
        (beside.filter(|write| write.called_us <= returned_us).collect(), newest_call.is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(writes: &[(u64, Option<u64>)], from: u64, until: u64) -> (Vec<u64>, bool) {
        let write = |(id, (called_us, acked_us)): (usize, &(u64, Option<u64>))| RegisterWrite {
            id: id as u64,
            called_us: *called_us,
            acked_us: *acked_us,
            value: (),
        };
        let writers = RegisterWrites::new(writes.iter().enumerate().map(write).collect());
        let (candidates, may_be_none) = writers.visible_writes(from, until);
        let mut ids: Vec<u64> = candidates.iter().map(|write| write.id).collect();
        ids.sort_unstable();
        (ids, may_be_none)
    }

    #[test]
    fn a_read_sees_only_the_last_write_or_a_concurrent_one() {
        let writes = [(0, Some(10)), (20, Some(30)), (40, Some(60)), (100, Some(110))];
        assert_eq!(seen(&writes, 35, 36), (vec![1], false));
        assert_eq!(seen(&writes, 35, 50), (vec![1, 2], false));
        assert_eq!(seen(&writes, 5, 6), (vec![0], true));
        assert_eq!(seen(&writes, 70, 90), (vec![2], false));
    }

    #[test]
    fn concurrent_writes_may_apply_in_either_order() {
        assert_eq!(seen(&[(0, Some(30)), (20, Some(25))], 40, 50), (vec![0, 1], false));
        assert_eq!(seen(&[(0, Some(30)), (31, Some(35))], 40, 50), (vec![1], false));
    }

    #[test]
    fn an_unknown_write_may_be_seen_for_ever_after() {
        assert_eq!(seen(&[(0, None), (20, Some(30))], 1_000, 1_001), (vec![0, 1], false));
        assert_eq!(seen(&[(50, None)], 40, 45), (vec![], true));
    }
}
