//! Runs reads that would delay other requests on a blocking thread, behind the leader's read barrier.

use crate::internal_error;
use crate::replicas::backup::ensure_not_restoring;
use crate::replicas::local_replica::LocalReplica;
use docent_runtime::{BlockingExecutor, Deadline};
use docent_shard::StateView;
use docent_types::Result;
use std::sync::Arc;

/// Runs a long read at the leader, off the serving thread. The deadline bounds only the read barrier.
pub(crate) async fn read_blocking_at_leader<T: Send + 'static>(
    replica: &LocalReplica,
    threads: BlockingExecutor,
    deadline: Deadline,
    read: impl FnOnce(&dyn StateView) -> Result<T> + Send + 'static,
) -> Result<T> {
    let view = leader_view(replica, deadline).await?;
    threads.run_blocking(move || read(&*view)).await.map_err(internal_error)?
}

async fn leader_view(replica: &LocalReplica, deadline: Deadline) -> Result<Arc<dyn StateView>> {
    ensure_not_restoring(replica)?;
    let (view, _) = replica.read_at_leader(deadline, |_| replica.view()).await?;
    Ok(view)
}
