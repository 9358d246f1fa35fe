//! Runs searches that are waiting at the same time as one batch.
//!
//! An exact search reads every row of a shard, and is limited by memory bandwidth. A batch loads each row only once.

use crate::scan_pool::{ScanPool, ScanPriority};
use docent_types::{CollectionId, Error, ErrorKind, Result};
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tokio::sync::oneshot;

/// The maximum number of searches in one batch. A larger batch would occupy its thread for longer and save little more.
const MAX_SEARCH_BATCH_SIZE: usize = 8;

/// A search and the channel for its result.
type PendingSearch<Q, A> = (Q, oneshot::Sender<A>);

/// The waiting searches of each collection, oldest first. Each caller adds one entry, which bounds their number.
#[derive(Debug)]
pub struct SearchBatcher<Q, A>(Mutex<BTreeMap<CollectionId, VecDeque<PendingSearch<Q, A>>>>);

impl<Q, A> Default for SearchBatcher<Q, A> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<Q: Send + 'static, A: Send + 'static> SearchBatcher<Q, A> {
    /// Queues a search and waits for its result. `run_batch` must return one result for each search, in the same order.
    ///
    /// # Errors
    /// `Internal` if `run_batch` panics or returns too few results.
    pub async fn submit(
        self: &Arc<Self>,
        collection: CollectionId,
        search: Q,
        pool: &ScanPool,
        run_batch: impl Fn(Vec<Q>) -> Vec<A> + Clone + Send + 'static,
    ) -> Result<A> {
        let (sender, mut receiver) = oneshot::channel();
        self.lock_queues().entry(collection).or_default().push_back((search, sender));
        // Yielding lets other ready tasks queue their searches before a batch starts.
        tokio::task::yield_now().await;
        loop {
            let batcher = self.clone();
            let run_batch = run_batch.clone();
            // The batch is taken only when a thread is free, so that it includes the searches that arrived meanwhile.
            let next_batch =
                pool.run(collection, ScanPriority::Normal, move || batcher.run_next_batch(collection, run_batch));
            let batch_size = tokio::select! {
                biased;
                result = &mut receiver => return result.map_err(|_| search_aborted_error()),
                batch_size = next_batch => batch_size?,
            };
            if batch_size == 0 {
                // Another thread has taken this search into its batch.
                return receiver.await.map_err(|_| search_aborted_error());
            }
        }
    }

    /// Runs one batch and returns its size.
    fn run_next_batch(&self, collection: CollectionId, run_batch: impl Fn(Vec<Q>) -> Vec<A>) -> usize {
        let (searches, senders) = self.take_batch(collection);
        let batch_size = searches.len();
        if batch_size > 0 {
            for (sender, result) in senders.into_iter().zip(run_batch(searches)) {
                // The caller may have timed out in the meantime.
                let _ = sender.send(result);
            }
        }
        batch_size
    }

    /// Takes the oldest searches whose callers are still waiting.
    fn take_batch(&self, collection: CollectionId) -> (Vec<Q>, Vec<oneshot::Sender<A>>) {
        let mut queues = self.lock_queues();
        let waiting = queues.entry(collection).or_default();
        let batch = std::iter::from_fn(|| waiting.pop_front())
            .filter(|(_, sender)| !sender.is_closed())
            .take(MAX_SEARCH_BATCH_SIZE)
            .unzip();
        if waiting.is_empty() {
            queues.remove(&collection);
        }
        batch
    }

    fn lock_queues(&self) -> MutexGuard<'_, BTreeMap<CollectionId, VecDeque<PendingSearch<Q, A>>>> {
        self.0.lock()
    }
}

fn search_aborted_error() -> Error {
    Error::new(ErrorKind::Internal, "a batched search ended without a result")
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_runtime::BlockingExecutor;
    use futures::FutureExt;
    use futures::future::join_all;

    #[tokio::test]
    async fn concurrent_searches_run_in_batches_and_each_gets_its_own_result() {
        static SIZES: Mutex<Vec<usize>> = Mutex::new(Vec::new());
        let batcher = Arc::new(SearchBatcher::default());
        let pool = &ScanPool::new(BlockingExecutor::Inline);
        let run_batch = |searches: Vec<usize>| {
            SIZES.lock().push(searches.len());
            searches.iter().map(|search| search * 10).collect()
        };
        let results =
            join_all((0..20).map(|search| batcher.submit(CollectionId::DEFAULT, search, pool, run_batch))).await;
        assert_eq!(results, (0..20).map(|search| Ok(search * 10)).collect::<Vec<_>>());
        assert_eq!(*SIZES.lock(), [8, 8, 4]);
        assert_eq!(
            batcher.submit(CollectionId::DEFAULT, 7, pool, run_batch).await,
            Ok(70),
            "a search without others to batch with should still run"
        );
    }

    #[tokio::test]
    async fn an_abandoned_search_is_skipped_and_a_missing_result_is_an_error() {
        let batcher = Arc::new(SearchBatcher::default());
        let pool = &ScanPool::new(BlockingExecutor::Inline);
        assert!(
            batcher.submit(CollectionId::DEFAULT, 1, pool, |_| vec![0]).now_or_never().is_none(),
            "the search should wait for its batch"
        );
        let run_batch = |searches: Vec<i32>| {
            assert_eq!(searches, [2]);
            Vec::<i32>::new()
        };
        assert_eq!(
            batcher.submit(CollectionId::DEFAULT, 2, pool, run_batch).await.unwrap_err().kind,
            ErrorKind::Internal
        );
    }
}
