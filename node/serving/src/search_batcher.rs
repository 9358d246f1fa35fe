//! Questions that wait at the same time are answered together.
//!
//! An exact search reads every row of a shard, and memory is what it waits for. Several of them take a row from memory once.

use crate::scan_pool::{ScanPool, ScanPriority};
use docent_types::{Error, ErrorKind, Result};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::oneshot;

/// Questions answered together, at most: a thread is busy for so long, and by then most of what there is to save is saved.
const MAX_SEARCH_BATCH_SIZE: usize = 8;

/// A question and where its answer goes.
type PendingSearch<Q, A> = (Q, oneshot::Sender<A>);

/// Questions that wait, the oldest first: no more than there are callers.
#[derive(Debug)]
pub struct SearchBatcher<Q, A>(Mutex<VecDeque<PendingSearch<Q, A>>>);

impl<Q, A> Default for SearchBatcher<Q, A> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<Q: Send + 'static, A: Send + 'static> SearchBatcher<Q, A> {
    /// The answer to a question. `answer` gives one for each of several questions, in their order: those of everybody who was ready to ask.
    ///
    /// # Errors
    /// `Internal` where `answer` gave none.
    pub async fn submit(
        self: &Arc<Self>,
        question: Q,
        pool: &ScanPool,
        answer: impl Fn(&[Q]) -> Vec<A> + Clone + Send + 'static,
    ) -> Result<A> {
        let (asker, mut answered) = oneshot::channel();
        self.lock_queue().push_back((question, asker));
        // Whoever else is ready asks before this goes on.
        tokio::task::yield_now().await;
        loop {
            let (together, answer) = (self.clone(), answer.clone());
            // Questions are taken when the turn has come, so that those which came meanwhile are among them.
            let turn = pool.run(ScanPriority::Normal, move || together.run_next_batch(answer));
            let taken = tokio::select! {
                biased;
                answer = &mut answered => return answer.map_err(|_| search_aborted_error()),
                taken = turn => taken?,
            };
            if taken == 0 {
                // Another thread is at it.
                return answered.await.map_err(|_| search_aborted_error());
            }
        }
    }

    /// Returns how many there were.
    fn run_next_batch(&self, answer: impl Fn(&[Q]) -> Vec<A>) -> usize {
        let (questions, askers) = self.take_batch();
        if !questions.is_empty() {
            // A caller whose time was up has gone.
            askers.into_iter().zip(answer(&questions)).for_each(|(asker, answer)| drop(asker.send(answer)));
        }
        questions.len()
    }

    /// The oldest questions whose callers still wait.
    fn take_batch(&self) -> (Vec<Q>, Vec<oneshot::Sender<A>>) {
        let mut waiting = self.lock_queue();
        std::iter::from_fn(|| waiting.pop_front())
            .filter(|(_, asker)| !asker.is_closed())
            .take(MAX_SEARCH_BATCH_SIZE)
            .unzip()
    }

    fn lock_queue(&self) -> std::sync::MutexGuard<'_, VecDeque<PendingSearch<Q, A>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn search_aborted_error() -> Error {
    Error::new(ErrorKind::Internal, "a search broke off")
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_runtime::BlockingExecutor;
    use futures::FutureExt;
    use futures::future::join_all;

    #[tokio::test]
    async fn questions_that_wait_at_the_same_time_are_answered_together_and_each_has_its_own_answer() {
        static SIZES: Mutex<Vec<usize>> = Mutex::new(Vec::new());
        let (together, on) = (Arc::new(SearchBatcher::default()), &ScanPool::new(BlockingExecutor::Inline));
        let answer = |questions: &[usize]| {
            SIZES.lock().unwrap().push(questions.len());
            questions.iter().map(|question| question * 10).collect()
        };
        let answers = join_all((0..20).map(|question| together.submit(question, on, answer))).await;
        assert_eq!(answers, (0..20).map(|question| Ok(question * 10)).collect::<Vec<_>>());
        assert_eq!(*SIZES.lock().unwrap(), [8, 8, 4]);
        assert_eq!(together.submit(7, on, answer).await, Ok(70), "alone");
    }

    #[tokio::test]
    async fn nobody_answers_a_caller_who_has_gone_and_a_question_without_an_answer_is_told() {
        let (together, on) = (Arc::new(SearchBatcher::default()), &ScanPool::new(BlockingExecutor::Inline));
        assert!(together.submit(1, on, |_| vec![0]).now_or_never().is_none(), "it waits for others");
        let answer = |questions: &[i32]| {
            assert_eq!(questions, [2]);
            Vec::<i32>::new()
        };
        assert_eq!(together.submit(2, on, answer).await.unwrap_err().kind, ErrorKind::Internal);
    }
}
