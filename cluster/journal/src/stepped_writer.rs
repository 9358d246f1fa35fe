//! Drives the writer from a task instead of a thread, so that a simulation controls when each write and sync happens.

use std::sync::Arc;
use std::time::Duration;

use crossbeam::channel::Sender;
use docent_runtime::disk::Disk;
use docent_runtime::{BlockingExecutor, OnExit, Platform, Supervisor};
use tokio::sync::Notify;

use crate::queue::WriterQueue;
use crate::writer::{JournalBatch, JournalWriter, QueuedWrite};
use crate::{Journal, JournalError, JournalOptions};

/// The writer of a journal that was opened with [`Journal::open_stepped`]. Its owner calls each step explicitly.
pub struct SteppedWriter {
    writer: JournalWriter,
    work_notify: Arc<Notify>,
    /// Writes awaiting a sync, with their pending completions.
    unsynced: Option<UnsyncedBatch>,
}

struct UnsyncedBatch {
    batch: JournalBatch,
    write_result: Result<(), JournalError>,
}

impl Journal {
    /// Opens the journal with the kind of writer that suits `platform`: a thread in production, or, in a simulation, a
    /// supervised task that waits for `platform.sync_latency` between each write and its sync.
    ///
    /// # Errors
    /// The same as for [`Journal::open`].
    pub fn start(
        options: JournalOptions,
        disk: Arc<dyn Disk>,
        platform: &Platform,
        supervisor: &Supervisor,
    ) -> Result<Journal, JournalError> {
        match platform.threads {
            BlockingExecutor::Os => Journal::open(options, disk),
            BlockingExecutor::Inline => {
                let (journal, writer) = Journal::open_stepped(options, disk)?;
                let latency = Arc::clone(&platform.sync_latency);
                let writer_loop = writer.run(latency, supervisor.clone());
                supervisor.spawn("journal", OnExit::FatalIfFailed, async move {
                    writer_loop.await;
                    Ok(())
                });
                Ok(journal)
            }
        }
    }
}

impl SteppedWriter {
    pub(crate) fn with_queue(queue: Sender<QueuedWrite>, writer: JournalWriter) -> (WriterQueue, SteppedWriter) {
        let work_notify = Arc::new(Notify::new());
        let queue = WriterQueue::for_task(queue, Arc::clone(&work_notify));
        (queue, SteppedWriter { writer, work_notify, unsynced: None })
    }

    /// Waits until there are writes or relocations to do.
    pub async fn wait_for_work(&mut self) {
        while self.writer.queue.is_empty() && self.writer.relocation_queue.is_empty() {
            self.work_notify.notified().await;
        }
    }

    /// Writes one batch from the queue, unless the previous batch still awaits its sync. A power loss before
    /// [`SteppedWriter::sync`] may discard it.
    pub fn write(&mut self) {
        if self.unsynced.is_none() {
            let batch = self.writer.collect_batch(self.writer.queue.try_recv());
            let write_result = self.writer.write_batch(&batch.writes);
            self.unsynced = Some(UnsyncedBatch { batch, write_result });
        }
    }

    /// Syncs the written batch and calls its callbacks. Returns false if the journal has been closed and the writer is
    /// finished.
    pub fn sync(&mut self) -> bool {
        let Some(UnsyncedBatch { batch, write_result }) = self.unsynced.take() else { return true };
        self.writer.sync_and_complete(batch.writes, write_result);
        let step = if batch.is_last { JournalWriter::finish } else { JournalWriter::maintain_between_batches };
        self.writer.run_maintenance_step(step);
        !batch.is_last
    }

    /// Writes and syncs batches until the journal is closed or the process shuts down. Queued writes take priority over
    /// shutdown.
    async fn run(mut self, latency: Arc<dyn Fn() -> Duration + Send + Sync>, supervisor: Supervisor) {
        loop {
            tokio::select! {
                biased;
                () = self.wait_for_work() => {}
                () = supervisor.cancelled() => break,
            }
            self.write();
            tokio::time::sleep(latency()).await; // The simulated duration of the sync.
            if !self.sync() {
                return;
            }
        }
        self.writer.run_maintenance_step(JournalWriter::finish);
    }
}
