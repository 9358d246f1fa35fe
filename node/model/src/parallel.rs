//! Runs independent tasks on a given number of threads.
use crossbeam::channel;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

/// See [`set_yielding`].
static IS_YIELDING: AtomicBool = AtomicBool::new(false);

/// Runs `work` on every task, on up to `threads` threads. Each thread calls `scratch` once to create its own buffers.
///
/// The assignment of tasks to threads is not deterministic, so a result must depend only on its task.
///
/// # Panics
/// Propagates a panic of `work`.
pub fn for_each<T: Send, S>(
    threads: usize,
    tasks: Vec<T>,
    scratch: impl Fn() -> S + Sync,
    work: impl Fn(&mut S, T) + Sync,
) {
    let threads = threads.clamp(1, tasks.len().max(1));
    let queue = Mutex::new(tasks.into_iter());
    run_on_threads(threads, &|| {
        let mut buffers = scratch();
        loop {
            // The lock is released at the end of this statement, before the work begins.
            let Some(task) = queue.lock().next() else { break };
            work(&mut buffers, task);
            yield_if_enabled();
        }
    });
}

/// Runs `drain` on the calling thread and on `threads - 1` others. It is not generic, so that it is compiled once.
fn run_on_threads(threads: usize, drain: &(dyn Fn() + Sync)) {
    if threads == 1 {
        return drain();
    }
    let outcome = crossbeam::thread::scope(|scope| {
        for _ in 1..threads {
            scope.spawn(|_| drain());
        }
        drain();
    });
    if let Err(panic) = outcome {
        std::panic::resume_unwind(panic);
    }
}

/// Sets whether this process's training threads yield the CPU after each task. It is off by default and affects no
/// result.
///
/// Yielding lets a waiting query run immediately instead of at the end of the time slice. On a busy machine it can
/// starve training, so the node enables it only while training gets its guaranteed share of the CPU.
pub fn set_yielding(is_yielding: bool) {
    IS_YIELDING.store(is_yielding, Ordering::Relaxed);
}

fn yield_if_enabled() {
    if IS_YIELDING.load(Ordering::Relaxed) {
        std::thread::yield_now();
    }
}

/// Applies `work` to every task and returns the results in task order; see [`for_each`].
///
/// # Panics
/// Propagates a panic of `work`.
pub fn map<T: Send, R: Send>(threads: usize, tasks: Vec<T>, work: impl Fn(T) -> R + Sync) -> Vec<R> {
    let mut results: Vec<Option<R>> = tasks.iter().map(|_| None).collect();
    let tasks_with_results = tasks.into_iter().zip(&mut results).collect();
    for_each(threads, tasks_with_results, || (), |(), (task, result)| *result = Some(work(task)));
    // Every task is done once `for_each` returns.
    results.into_iter().flatten().collect()
}

/// Maps the tasks with `work` and streams the results, in no fixed order, to `consumer_count` additional threads that
/// each run `consume`. Returns the consumers' outputs.
///
/// This keeps the computing threads from waiting for a disk. If `threads` is 1, a single consumer runs on the calling
/// thread and computes each result as it needs it.
///
/// # Panics
/// Propagates a panic of `work` or `consume`.
pub fn map_and_consume<T: Send, R: Send, O: Send>(
    threads: usize,
    consumer_count: usize,
    tasks: Vec<T>,
    work: impl Fn(T) -> R + Sync,
    consume: impl Fn(&mut dyn Iterator<Item = R>) -> O + Sync,
) -> Vec<O> {
    if threads <= 1 {
        return vec![consume(&mut tasks.into_iter().map(work))];
    }
    let (sender, receiver) = channel::bounded(threads);
    let consume = &consume;
    let outcome = crossbeam::thread::scope(|scope| {
        let consumers: Vec<_> = vec![receiver; consumer_count]
            .into_iter()
            .map(|receiver| scope.spawn(move |_| consume(&mut receiver.into_iter())))
            .collect();
        // Sending fails only after all consumers have stopped, and then the result is not needed.
        for_each(threads, tasks, || (), |(), task| drop(sender.send(work(task))));
        drop(sender);
        consumers.into_iter().map(|consumer| consumer.join()).collect()
    });
    outcome.and_then(|outputs| outputs).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_in_the_order_of_their_tasks() {
        for threads in [1, 3] {
            assert_eq!(map(threads, (0..50).collect(), |task: u32| task * 2), (0..100).step_by(2).collect::<Vec<_>>());
        }
    }

    #[test]
    fn consumers_receive_all_results_and_may_stop_early() {
        for threads in [1, 3] {
            let take = |wanted: usize| {
                let take = |results: &mut dyn Iterator<Item = u32>| results.take(wanted).collect::<Vec<_>>();
                let mut taken = map_and_consume(threads, 2, (0..50).collect(), |task: u32| task * 2, take).concat();
                taken.sort_unstable();
                taken
            };
            assert_eq!(take(60), (0..100).step_by(2).collect::<Vec<_>>());
            assert_eq!(take(7).len(), 7 * threads.min(2));
        }
    }

    #[test]
    fn every_task_is_done_once_on_any_number_of_threads() {
        for threads in [0, 1, 2, 7] {
            let mut out = vec![0u32; 100];
            for_each(threads, out.iter_mut().enumerate().collect(), || (), |(), (index, slot)| *slot += index as u32);
            assert!(out.iter().enumerate().all(|(index, v)| index as u32 == *v));
        }
    }
}
