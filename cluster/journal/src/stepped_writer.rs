//! The writer without a thread: driven step by step from a task, so that a simulation decides when it writes and when a sync is over.

use std::sync::Arc;
use std::time::Duration;

use crossbeam::channel::Sender;
use docent_runtime::disk::Disk;
use docent_runtime::{BlockingExecutor, OnExit, Platform, Supervisor};
use tokio::sync::Notify;

use crate::queue::WriterQueue;
use crate::writer::{JournalWriter, QueuedWrite};
use crate::{Journal, JournalError, JournalOptions};

/// The writer's side of a journal that was opened with [`Journal::open_in_steps`].
pub struct SteppedWriter {
    writer: JournalWriter,
    work_notify: Arc<Notify>,
    /// Writes awaiting a sync, with their pending completions.
    unsynced: Option<UnsyncedBatch>,
}

struct UnsyncedBatch {
    batch: Vec<QueuedWrite>,
    write_result: Result<(), JournalError>,
    is_last: bool,
}

impl Journal {
    /// Opens the journal on `disk` as `platform` has it: with a thread for its writer, or with a task of `supervisor` that lets
    /// `platform.sync_latency` pass between each write and its sync.
    ///
    /// # Errors
    /// As [`Journal::open`].
    pub fn start(
        options: JournalOptions,
        disk: Arc<dyn Disk>,
        platform: &Platform,
        supervisor: &Supervisor,
    ) -> Result<Journal, JournalError> {
        match platform.threads {
            BlockingExecutor::Os => Journal::open(options, disk),
            BlockingExecutor::Inline => {
                let (journal, steps) = Journal::open_stepped(options, disk)?;
                let latency = Arc::clone(&platform.sync_latency);
                let run = steps.run(latency, supervisor.clone());
                supervisor.spawn("journal", OnExit::FatalIfFailed, async move {
                    run.await;
                    Ok(())
                });
                Ok(journal)
            }
        }
    }
}

impl SteppedWriter {
    pub(crate) fn with_queue(queue: Sender<QueuedWrite>, writer: JournalWriter) -> (WriterQueue, SteppedWriter) {
        let queued = Arc::new(Notify::new());
        (
            WriterQueue::for_task(queue, Arc::clone(&queued)),
            SteppedWriter { writer, work_notify: queued, unsynced: None },
        )
    }

    /// Ends when there is something to write.
    pub async fn wait_for_work(&mut self) {
        while self.writer.queue.is_empty() && self.writer.relocation_queue.is_empty() {
            self.work_notify.notified().await;
        }
    }

    /// Writes what is queued. Until [`SteppedWriter::sync`] a power loss may take it away again.
    pub fn write(&mut self) {
        if self.unsynced.is_none() {
            let (batch, is_last) = self.writer.collect_batch(self.writer.queue.try_recv());
            let written = self.writer.write_batch(&batch);
            self.unsynced = Some(UnsyncedBatch { batch, write_result: written, is_last });
        }
    }

    /// Syncs what was written and answers its callers. `false` once the journal was closed: there is nothing left to do.
    pub fn sync(&mut self) -> bool {
        let Some(UnsyncedBatch { batch, write_result: written, is_last }) = self.unsynced.take() else { return true };
        self.writer.sync_and_complete(batch, written);
        let step = if is_last { JournalWriter::finish } else { JournalWriter::maintain_between_batches };
        self.writer.run_maintenance_step(step);
        !is_last
    }

    /// Step after step until the journal is closed or the process ends; what is queued by then is still written.
    async fn run(mut self, latency: Arc<dyn Fn() -> Duration + Send + Sync>, supervisor: Supervisor) {
        loop {
            tokio::select! {
                biased;
                () = self.wait_for_work() => {}
                () = supervisor.cancelled() => break,
            }
            self.write();
            tokio::time::sleep(latency()).await; // the disk at work
            if !self.sync() {
                return;
            }
        }
        self.writer.run_maintenance_step(JournalWriter::finish);
    }
}
