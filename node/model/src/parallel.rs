//! Independent tasks on a given number of threads.
use crossbeam::{channel, queue::ArrayQueue};
use std::sync::atomic::{AtomicBool, Ordering};

/// See [`set_yielding`].
static IS_YIELDING: AtomicBool = AtomicBool::new(false);

/// Runs `work` on every task, on up to `threads` threads, each with scratch memory of its own. Which thread takes which task is
/// left to chance, so `work` must write only to its task.
///
/// # Panics
/// When `work` panics, with its panic.
pub fn for_each<T: Send, S>(
    threads: usize,
    tasks: Vec<T>,
    scratch: impl Fn() -> S + Sync,
    work: impl Fn(&mut S, T) + Sync,
) {
    let threads = threads.clamp(1, tasks.len().max(1));
    if threads == 1 {
        let mut own = scratch();
        for task in tasks {
            work(&mut own, task);
            yield_if_enabled();
        }
        return;
    }
    let queue = ArrayQueue::new(tasks.len());
    for task in tasks {
        // The queue holds exactly as many as there are tasks.
        let _ = queue.push(task);
    }
    let drain = || {
        let mut own = scratch();
        while let Some(task) = queue.pop() {
            work(&mut own, task);
            yield_if_enabled();
        }
    };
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

/// Sets whether the threads of this process yield their processor after each task; at first they do not. It changes no
/// result.
///
/// A yield lets a waiting query run now and not at the end of the time slice. Beside a busy process it costs nearly all
/// of the thread's time, so the node allows it only while training has its guaranteed share (decision 0057).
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
/// As [`for_each`].
pub fn map<T: Send, R: Send>(threads: usize, tasks: Vec<T>, work: impl Fn(T) -> R + Sync) -> Vec<R> {
    let mut done: Vec<Option<R>> = tasks.iter().map(|_| None).collect();
    let both = tasks.into_iter().zip(&mut done).collect();
    for_each(threads, both, || (), |(), (task, place)| *place = Some(work(task)));
    // Every task is done once `for_each` returns.
    done.into_iter().flatten().collect()
}

/// Gives `take` what `work` makes of every task, as it comes: on up to `takers` threads more, so that who computes does not wait for a disk. With
/// one thread each task is done when it is taken, by one taker.
///
/// # Panics
/// As [`for_each`].
pub fn map_and_consume<T: Send, R: Send, O: Send>(
    threads: usize,
    takers: usize,
    tasks: Vec<T>,
    work: impl Fn(T) -> R + Sync,
    take: impl Fn(&mut dyn Iterator<Item = R>) -> O + Sync,
) -> Vec<O> {
    if threads <= 1 {
        return vec![take(&mut tasks.into_iter().map(work))];
    }
    let (made, ready) = channel::bounded(threads);
    let take = &take;
    let outcome = crossbeam::thread::scope(|scope| {
        let taker = |ready: channel::Receiver<R>| scope.spawn(move |_| take(&mut ready.into_iter()));
        let taking: Vec<_> = vec![ready; takers].into_iter().map(taker).collect();
        // Nobody receives it once all have stopped taking.
        for_each(threads, tasks, || (), |(), task| drop(made.send(work(task))));
        drop(made);
        taking.into_iter().map(|taker| taker.join()).collect()
    });
    outcome.and_then(|taken| taken).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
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
    fn what_is_made_is_taken_as_far_as_it_is_wanted() {
        for threads in [1, 3] {
            let take = |wanted: usize| {
                let take = |made: &mut dyn Iterator<Item = u32>| made.take(wanted).collect::<Vec<_>>();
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
            for_each(threads, out.iter_mut().enumerate().collect(), || (), |(), (at, slot)| *slot += at as u32);
            assert!(out.iter().enumerate().all(|(at, v)| at as u32 == *v));
        }
    }
}
