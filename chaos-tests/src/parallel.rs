//! Runs independent tests side by side.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Applies `work` to each input on `thread_count` threads, and at least one. The results are in the inputs' order.
pub fn map<T: Sync, R: Send>(inputs: &[T], thread_count: usize, work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let next_index = AtomicUsize::new(0);
    let results = Mutex::new(BTreeMap::new());
    std::thread::scope(|scope| {
        for _ in 0..thread_count.max(1).min(inputs.len()) {
            scope.spawn(|| {
                loop {
                    let index = next_index.fetch_add(1, Ordering::Relaxed);
                    let Some(input) = inputs.get(index) else { break };
                    let result = work(input);
                    results.lock().insert(index, result);
                }
            });
        }
    });
    results.into_inner().into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_input_has_its_result_in_order() {
        for thread_count in [0, 2, 9] {
            assert_eq!(map(&[1_u32, 2, 3], thread_count, |number| number * 2), [2, 4, 6]);
        }
    }
}
