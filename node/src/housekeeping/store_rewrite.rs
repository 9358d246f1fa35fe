//! Rewrites the store, for a purge or to release the garbage that a burst of writes has left.

use crate::internal_error;
use docent_runtime::disk::{DiskReserve, DiskSpaceLevel};
use docent_runtime::{BlockingExecutor, Supervisor};
use docent_store::StateStore;
use docent_types::{Error, ErrorKind, Result};
use std::io;
use std::time::Duration;

/// The interval between checks for garbage, which is also the time for which writes must have been light.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// The pause after a rewrite that has failed, which is expensive to repeat.
const RETRY_PAUSE: Duration = Duration::from_secs(600);

/// Rewrites the store without taking the disk space that writes need, or delaying a shutdown.
#[derive(Clone)]
pub(crate) struct StoreRewriter {
    pub(crate) store: StateStore,
    pub(crate) reserve: DiskReserve,
    pub(crate) threads: BlockingExecutor,
    pub(crate) supervisor: Supervisor,
}

impl StoreRewriter {
    /// Releases the store's garbage whenever that is due, for the life of the node.
    pub(crate) async fn run(self) -> Result<()> {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await; // The store measures the rate of writes between two checks.
            if let Err(error) = self.release_garbage().await {
                tracing::warn!(%error, "cannot release the store's obsolete records; will retry");
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }

    async fn release_garbage(&self) -> Result<()> {
        // While a job or a backup still reads the previous copy, a third would take more space than it frees.
        let has_one_copy = self.remove_replaced_files(false).await?;
        let store = self.store.clone();
        let is_due = self.threads.run_blocking(move || store.is_rewrite_due()).await.map_err(internal_error)??;
        if is_due && has_one_copy {
            self.ensure_free_space().await?;
            self.rewrite().await?;
            self.remove_replaced_files(false).await?;
            tracing::info!("rewrote the store to release its obsolete records");
        }
        Ok(())
    }

    /// Fails unless the disk can hold a second copy of the store in addition to its reserve.
    pub(crate) async fn ensure_free_space(&self) -> Result<()> {
        let store = self.store.clone();
        let reserve = self.reserve.clone();
        let check = self.threads.run_blocking(move || {
            let needed_bytes = store.usage()?.disk_bytes + reserve.bytes();
            let free_bytes = reserve.poll().map_err(internal_error)?.free_bytes;
            if free_bytes >= needed_bytes {
                return Ok(());
            }
            let message = format!(
                "rewriting the store needs {} MiB of free disk space; free some, or move replicas to other nodes",
                needed_bytes.div_ceil(1 << 20)
            );
            Err(Error::new(ErrorKind::Unavailable, message))
        });
        check.await.map_err(internal_error)?
    }

    /// See [`StateStore::rewrite`].
    pub(crate) async fn rewrite(&self) -> Result<()> {
        let rewriter = self.clone();
        let rewrite = self.threads.run_blocking(move || rewriter.store.rewrite(&|| rewriter.ensure_may_continue()));
        Ok(rewrite.await.map_err(internal_error)??)
    }

    /// See [`StateStore::remove_replaced_files`].
    pub(crate) async fn remove_replaced_files(&self, should_revoke_pins: bool) -> Result<bool> {
        let store = self.store.clone();
        let removal = self.threads.run_blocking(move || store.remove_replaced_files(should_revoke_pins));
        Ok(removal.await.map_err(internal_error)??)
    }

    fn ensure_may_continue(&self) -> io::Result<()> {
        if self.supervisor.is_cancelled() {
            return Err(io::Error::other("the node is stopping"));
        }
        if self.reserve.space_level() <= DiskSpaceLevel::Low {
            return Err(io::Error::other("the disk has too little free space for a copy of the store"));
        }
        Ok(())
    }
}
