//! Threads for scans, so that those which carry raft and answer clients never wait for one.

use docent_runtime::Threads;
use docent_types::{Error, Kind, Result};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The way in which a scan gets a thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// The caller's own: the scan is so short that waking another thread would be a large part of it.
    Inline,
    /// The next one that is free.
    Usual,
    /// The same, but all of these together have half of the threads at most: a crawler's history must not hold up everybody else.
    Low,
}

/// Runs as many scans at a time as there are processors, and at least two. Waiting callers are bounded by the gateways' admission.
#[derive(Debug)]
pub struct Pool {
    threads: Threads,
    all: Arc<Semaphore>,
    low: Arc<Semaphore>,
}

impl Pool {
    /// A pool on these threads.
    pub fn new(threads: Threads) -> Pool {
        let size = threads.parallelism().max(2);
        Pool { threads, all: Arc::new(Semaphore::new(size)), low: Arc::new(Semaphore::new(size / 2)) }
    }

    /// Runs `scan`. If the caller gives up before its turn it is never begun.
    ///
    /// # Errors
    /// `Internal` if it panicked.
    pub async fn run<T: Send + 'static>(
        &self,
        priority: Priority,
        scan: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T> {
        let low = match priority {
            Priority::Inline => return Ok(scan()),
            Priority::Usual => None,
            Priority::Low => turn(&self.low).await,
        };
        let turns = (low, turn(&self.all).await);
        let work = move || {
            let _turns = turns;
            scan()
        };
        self.threads.blocking(work).await.map_err(|error| Error::new(Kind::Internal, error.to_string()))
    }
}

/// Never `None`: nobody closes these semaphores.
async fn turn(of: &Arc<Semaphore>) -> Option<OwnedSemaphorePermit> {
    of.clone().acquire_owned().await.ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::join_all;
    use std::sync::OnceLock;

    #[tokio::test]
    async fn a_usual_scan_gets_a_thread_however_many_long_ones_came_first() {
        let (pool, gate) = (Pool::new(Threads::Os), Arc::new(OnceLock::new()));
        // They end only after the usual one has run.
        let long = vec![gate.clone(); 300].into_iter().map(|gate| pool.run(Priority::Low, move || *gate.wait()));
        let usual = pool.run(Priority::Usual, move || *gate.get_or_init(|| std::thread::current().id()));
        let (long, usual) = tokio::join!(join_all(long), usual);
        assert!(long.iter().all(|seen| *seen == usual));
        assert_ne!(usual.unwrap(), std::thread::current().id());
    }
}
