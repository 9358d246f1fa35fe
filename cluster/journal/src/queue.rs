//! The way to the writer: a bounded queue that blocks where a thread empties it, and calls where a task does.

use std::sync::Arc;

use crossbeam::channel::{Sender, TrySendError};
use tokio::sync::Notify;

use crate::writer::QueuedWrite;

pub(crate) struct WriterQueue {
    sender: Sender<QueuedWrite>,
    /// Told of every command, if a task waits for them instead of a thread.
    task_notify: Option<Arc<Notify>>,
}

impl WriterQueue {
    pub(crate) fn for_thread(sender: Sender<QueuedWrite>) -> Self {
        Self { sender, task_notify: None }
    }

    pub(crate) fn for_task(sender: Sender<QueuedWrite>, queued: Arc<Notify>) -> Self {
        Self { sender, task_notify: Some(queued) }
    }

    pub(crate) fn is_task_driven(&self) -> bool {
        self.task_notify.is_some()
    }

    /// Gives the command back if the writer is gone, or if it could not take it before this thread goes on.
    pub(crate) fn send(&self, command: QueuedWrite) -> Result<(), Box<QueuedWrite>> {
        let Some(queued) = &self.task_notify else {
            return self.sender.send(command).map_err(|unsent| Box::new(unsent.0));
        };
        let sent = self.sender.try_send(command);
        queued.notify_one();
        sent.map_err(|error| match error {
            TrySendError::Full(command) => {
                tracing::error!("the journal's queue is full and its writer has no thread: raise queue_records_max");
                Box::new(command)
            }
            TrySendError::Disconnected(command) => Box::new(command),
        })
    }
}
