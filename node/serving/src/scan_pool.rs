//! Runs scans on blocking threads, so that they never delay the async threads that serve Raft and clients.

use docent_runtime::{BlockingExecutor, FairSemaphore};
use docent_types::{CollectionId, Error, ErrorKind, Result};

/// How a scan gets a thread. The variants are ordered by the cost of the scans that they suit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ScanPriority {
    /// The scan runs on the caller's thread. This suits a scan so short that waking another thread would be much of its
    /// cost.
    Inline,
    /// The scan runs on the next free thread.
    Normal,
    /// Like `Normal`, but all such scans together use at most half of the threads, so that a crawler's long history
    /// cannot hold up other users.
    Low,
}

/// A pool that runs as many concurrent scans as there are processors, and at least two. The gateways' admission control
/// bounds the number of waiting callers, and collections take turns.
#[derive(Debug)]
pub struct ScanPool {
    executor: BlockingExecutor,
    permits: FairSemaphore,
    low_priority_permits: FairSemaphore,
}

impl ScanPool {
    /// Creates a pool that runs scans on this executor.
    pub fn new(executor: BlockingExecutor) -> ScanPool {
        let thread_count = executor.parallelism().max(2);
        ScanPool {
            executor,
            permits: FairSemaphore::new(thread_count),
            low_priority_permits: FairSemaphore::new(thread_count / 2),
        }
    }

    /// Runs `scan`. It never starts if the future is dropped while it waits for a thread.
    ///
    /// # Errors
    /// `Internal` if it panicked.
    pub async fn run<T: Send + 'static>(
        &self,
        collection: CollectionId,
        priority: ScanPriority,
        scan: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T> {
        let low_priority_permit = match priority {
            ScanPriority::Inline => return Ok(scan()),
            ScanPriority::Normal => None,
            ScanPriority::Low => Some(self.low_priority_permits.acquire(collection).await),
        };
        let thread_permit = self.permits.acquire(collection).await;

        // The scan owns its permits, so that they stay taken until it ends even if the caller has gone.
        let permits = (low_priority_permit, thread_permit);
        let work = move || {
            let _permits = permits;
            scan()
        };
        self.executor.run_blocking(work).await.map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::join_all;
    use std::sync::{Arc, OnceLock};

    #[tokio::test]
    async fn a_normal_scan_gets_a_thread_however_many_low_priority_scans_came_first() {
        let pool = ScanPool::new(BlockingExecutor::Os);
        let gate = Arc::new(OnceLock::new());
        // The low-priority scans end only after the normal one has run.
        let low_priority = vec![gate.clone(); 300]
            .into_iter()
            .map(|gate| pool.run(CollectionId::DEFAULT, ScanPriority::Low, move || *gate.wait()));
        let normal = pool.run(CollectionId::DEFAULT, ScanPriority::Normal, move || {
            *gate.get_or_init(|| std::thread::current().id())
        });
        let (low_priority, normal) = tokio::join!(join_all(low_priority), normal);
        assert!(low_priority.iter().all(|result| *result == normal));
        assert_ne!(normal.unwrap(), std::thread::current().id());
    }
}
