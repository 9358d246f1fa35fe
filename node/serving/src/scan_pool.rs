//! Threads for scans, so that those which carry raft and answer clients never wait for one.

use docent_runtime::BlockingExecutor;
use docent_types::{Error, ErrorKind, Result};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The way in which a scan gets a thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanPriority {
    /// The caller's own: the scan is so short that waking another thread would be a large part of it.
    Inline,
    /// The next one that is free.
    Normal,
    /// The same, but all of these together have half of the threads at most: a crawler's history must not hold up everybody else.
    Low,
}

/// Runs as many scans at a time as there are processors, and at least two. Waiting callers are bounded by the gateways' admission.
#[derive(Debug)]
pub struct ScanPool {
    executor: BlockingExecutor,
    permits: Arc<Semaphore>,
    low_priority_permits: Arc<Semaphore>,
}

impl ScanPool {
    /// A pool on these threads.
    pub fn new(threads: BlockingExecutor) -> ScanPool {
        let size = threads.parallelism().max(2);
        ScanPool {
            executor: threads,
            permits: Arc::new(Semaphore::new(size)),
            low_priority_permits: Arc::new(Semaphore::new(size / 2)),
        }
    }

    /// Runs `scan`. If the caller gives up before its turn it is never begun.
    ///
    /// # Errors
    /// `Internal` if it panicked.
    pub async fn run<T: Send + 'static>(
        &self,
        priority: ScanPriority,
        scan: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T> {
        let low = match priority {
            ScanPriority::Inline => return Ok(scan()),
            ScanPriority::Normal => None,
            ScanPriority::Low => acquire_permit(&self.low_priority_permits).await,
        };
        let turns = (low, acquire_permit(&self.permits).await);
        let work = move || {
            let _turns = turns;
            scan()
        };
        self.executor.run_blocking(work).await.map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))
    }
}

/// Never `None`: nobody closes these semaphores.
async fn acquire_permit(of: &Arc<Semaphore>) -> Option<OwnedSemaphorePermit> {
    of.clone().acquire_owned().await.ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::join_all;
    use std::sync::OnceLock;

    #[tokio::test]
    async fn a_usual_scan_gets_a_thread_however_many_long_ones_came_first() {
        let (pool, gate) = (ScanPool::new(BlockingExecutor::Os), Arc::new(OnceLock::new()));
        // They end only after the usual one has run.
        let long = vec![gate.clone(); 300].into_iter().map(|gate| pool.run(ScanPriority::Low, move || *gate.wait()));
        let usual = pool.run(ScanPriority::Normal, move || *gate.get_or_init(|| std::thread::current().id()));
        let (long, usual) = tokio::join!(join_all(long), usual);
        assert!(long.iter().all(|seen| *seen == usual));
        assert_ne!(usual.unwrap(), std::thread::current().id());
    }
}
