//! The bounded queue from callers to the writer. With a writer thread, sending blocks while the queue is full. With a
//! writer task, sending never blocks, and wakes the task.

use std::sync::Arc;

use crossbeam::channel::{Sender, TrySendError};
use tokio::sync::Notify;

use crate::writer::QueuedWrite;

pub(crate) struct WriterQueue {
    sender: Sender<QueuedWrite>,
    /// Notified of every write if the writer is a task rather than a thread.
    task_notify: Option<Arc<Notify>>,
}

impl WriterQueue {
    pub(crate) fn for_thread(sender: Sender<QueuedWrite>) -> Self {
        Self { sender, task_notify: None }
    }

    pub(crate) fn for_task(sender: Sender<QueuedWrite>, task_notify: Arc<Notify>) -> Self {
        Self { sender, task_notify: Some(task_notify) }
    }

    pub(crate) fn is_task_driven(&self) -> bool {
        self.task_notify.is_some()
    }

    /// Queues a write. Returns it as the error if the writer has stopped, or if the writer is a task and the queue is
    /// full.
    pub(crate) fn send(&self, write: QueuedWrite) -> Result<(), Box<QueuedWrite>> {
        let Some(task_notify) = &self.task_notify else {
            return self.sender.send(write).map_err(|unsent| Box::new(unsent.0));
        };
        let sent = self.sender.try_send(write);
        task_notify.notify_one();
        sent.map_err(|error| match error {
            TrySendError::Full(write) => {
                tracing::error!("the journal's queue is full and its writer has no thread: raise queue_records_max");
                Box::new(write)
            }
            TrySendError::Disconnected(write) => Box::new(write),
        })
    }
}
