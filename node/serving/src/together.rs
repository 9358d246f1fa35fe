//! Questions that wait at the same time are answered together.
//!
//! An exact search reads every row of a shard, and memory is what it waits for. Several of them take a row from memory once.

use crate::pool::{Pool, Priority};
use docent_types::{Error, Kind, Result};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::oneshot;

/// Questions answered together, at most: a thread is busy for so long, and by then most of what there is to save is saved.
const TOGETHER_MAX: usize = 8;

/// A question and where its answer goes.
type Asked<Q, A> = (Q, oneshot::Sender<A>);

/// Questions that wait, the oldest first: no more than there are callers.
#[derive(Debug)]
pub struct Together<Q, A>(Mutex<VecDeque<Asked<Q, A>>>);

impl<Q, A> Default for Together<Q, A> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<Q: Send + 'static, A: Send + 'static> Together<Q, A> {
    /// The answer to a question. `answer` gives one for each of several questions, in their order: those of everybody who was ready to ask.
    ///
    /// # Errors
    /// `Internal` where `answer` gave none.
    pub async fn ask(
        self: &Arc<Self>,
        question: Q,
        pool: &Pool,
        answer: impl Fn(&[Q]) -> Vec<A> + Clone + Send + 'static,
    ) -> Result<A> {
        let (asker, mut answered) = oneshot::channel();
        self.waiting().push_back((question, asker));
        // Whoever else is ready asks before this goes on.
        tokio::task::yield_now().await;
        loop {
            let (together, answer) = (self.clone(), answer.clone());
            // Questions are taken when the turn has come, so that those which came meanwhile are among them.
            let turn = pool.run(Priority::Usual, move || together.answer_oldest(answer));
            let taken = tokio::select! {
                biased;
                answer = &mut answered => return answer.map_err(|_| unanswered()),
                taken = turn => taken?,
            };
            if taken == 0 {
                // Another thread is at it.
                return answered.await.map_err(|_| unanswered());
            }
        }
    }

    /// Returns how many there were.
    fn answer_oldest(&self, answer: impl Fn(&[Q]) -> Vec<A>) -> usize {
        let (questions, askers) = self.take();
        if !questions.is_empty() {
            // A caller whose time was up has gone.
            askers.into_iter().zip(answer(&questions)).for_each(|(asker, answer)| drop(asker.send(answer)));
        }
        questions.len()
    }

    /// The oldest questions whose callers still wait.
    fn take(&self) -> (Vec<Q>, Vec<oneshot::Sender<A>>) {
        let mut waiting = self.waiting();
        std::iter::from_fn(|| waiting.pop_front()).filter(|(_, asker)| !asker.is_closed()).take(TOGETHER_MAX).unzip()
    }

    fn waiting(&self) -> std::sync::MutexGuard<'_, VecDeque<Asked<Q, A>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn unanswered() -> Error {
    Error::new(Kind::Internal, "a search broke off")
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_runtime::Threads;
    use futures::FutureExt;
    use futures::future::join_all;

    #[tokio::test]
    async fn questions_that_wait_at_the_same_time_are_answered_together_and_each_has_its_own_answer() {
        static SIZES: Mutex<Vec<usize>> = Mutex::new(Vec::new());
        let (together, on) = (Arc::new(Together::default()), &Pool::new(Threads::Inline));
        let answer = |questions: &[usize]| {
            SIZES.lock().unwrap().push(questions.len());
            questions.iter().map(|question| question * 10).collect()
        };
        let answers = join_all((0..20).map(|question| together.ask(question, on, answer))).await;
        assert_eq!(answers, (0..20).map(|question| Ok(question * 10)).collect::<Vec<_>>());
        assert_eq!(*SIZES.lock().unwrap(), [8, 8, 4]);
        assert_eq!(together.ask(7, on, answer).await, Ok(70), "alone");
    }

    #[tokio::test]
    async fn nobody_answers_a_caller_who_has_gone_and_a_question_without_an_answer_is_told() {
        let (together, on) = (Arc::new(Together::default()), &Pool::new(Threads::Inline));
        assert!(together.ask(1, on, |_| vec![0]).now_or_never().is_none(), "it waits for others");
        let answer = |questions: &[i32]| {
            assert_eq!(questions, [2]);
            Vec::<i32>::new()
        };
        assert_eq!(together.ask(2, on, answer).await.unwrap_err().kind, Kind::Internal);
    }
}
