//! Runs calls concurrently, like the functions of the same names in `futures`.
//!
//! Those compile an executor of about 40 kB for each type of future. These box the futures and share one executor. An
//! allocation is cheap beside the call to a shard that each of the futures makes.

use docent_types::Result;
use futures::future::BoxFuture;

/// Waits for all `calls`, and returns their outputs in order.
pub fn join_all<'a, T: Send + 'a>(
    calls: impl IntoIterator<Item = impl Future<Output = T> + Send + 'a>,
) -> BoxFuture<'a, Vec<T>> {
    join_boxed(box_each(calls))
}

/// Like [`join_all`], but the first error cancels the other calls.
pub fn try_join_all<'a, T: Send + 'a>(
    calls: impl IntoIterator<Item = impl Future<Output = Result<T>> + Send + 'a>,
) -> BoxFuture<'a, Result<Vec<T>>> {
    collect_outputs(box_each(calls), |result| result)
}

fn box_each<'a, T>(calls: impl IntoIterator<Item = impl Future<Output = T> + Send + 'a>) -> Vec<BoxFuture<'a, T>> {
    let mut boxed: Vec<BoxFuture<'a, T>> = Vec::new();
    for call in calls {
        boxed.push(Box::pin(call));
    }
    boxed
}

fn join_boxed<'a, T: Send + 'a>(calls: Vec<BoxFuture<'a, T>>) -> BoxFuture<'a, Vec<T>> {
    let outputs = collect_outputs(calls, Ok);
    Box::pin(async move { outputs.await.expect("no output counts as an error") })
}

/// Runs `calls` until all have finished, or `check` returns an error for the output of one.
fn collect_outputs<'a, T: 'a, U: Send + 'a>(
    calls: Vec<BoxFuture<'a, T>>,
    check: fn(T) -> Result<U>,
) -> BoxFuture<'a, Result<Vec<U>>> {
    Box::pin(async move {
        let mut slots: Vec<Option<U>> = Vec::new();
        slots.resize_with(calls.len(), || None);
        let mut tasks: Vec<BoxFuture<'_, Result<()>>> = Vec::with_capacity(calls.len());
        for (call, slot) in calls.into_iter().zip(&mut slots) {
            tasks.push(Box::pin(async move {
                *slot = Some(check(call.await)?);
                Ok(())
            }));
        }
        run_tasks(tasks).await?;

        let mut outputs = Vec::with_capacity(slots.len());
        for slot in &mut slots {
            outputs.push(slot.take().expect("every task has finished"));
        }
        Ok(outputs)
    })
}

fn run_tasks(tasks: Vec<BoxFuture<'_, Result<()>>>) -> BoxFuture<'_, Result<Vec<()>>> {
    Box::pin(futures::future::try_join_all(tasks))
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::Error;
    use std::time::Duration;
    use tokio::time::Instant;

    async fn fail_if_odd(seconds: u64) -> Result<u64> {
        tokio::time::sleep(Duration::from_secs(seconds)).await; // The clock is paused.
        if seconds.is_multiple_of(2) { Ok(seconds) } else { Err(Error::invalid("seconds", "odd")) }
    }

    #[tokio::test(start_paused = true)]
    async fn calls_overlap_and_their_outputs_keep_their_order() {
        let started_at = Instant::now();
        let results = join_all([4, 1, 2].map(fail_if_odd)).await;
        assert!(matches!(results[..], [Ok(4), Err(_), Ok(2)]));
        assert_eq!(started_at.elapsed().as_secs(), 4);
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_error_cancels_the_other_calls() {
        let started_at = Instant::now();
        assert!(try_join_all([4, 1].map(fail_if_odd)).await.is_err());
        assert_eq!(started_at.elapsed().as_secs(), 1);
    }
}
