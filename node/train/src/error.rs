//! The error type of training. It is serializable, so a worker's error reaches the driver unchanged.
use serde::{Deserialize, Serialize};

/// An error on a worker or the driver, or in the transport between them.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum TrainError {
    /// The request belongs to an older epoch or run of the job. Its sender has been superseded and must stop.
    #[error("the training request is outdated: this node is already at attempt {epoch}, run {run} of job {job}")]
    Stale {
        job: u64,
        /// The newest job epoch (attempt number) that this worker has seen.
        epoch: u64,
        /// The newest run that this worker has seen.
        run: u8,
    },
    /// This worker has no session for the job, because it restarted or closed the session.
    #[error("this node has no session for training job {job}, possibly after a restart; the job needs a new attempt")]
    NotOpen { job: u64 },
    /// The request arrived before the phase that it depends on.
    #[error("a training request arrived out of order: cannot {request}, because {reason}")]
    OutOfOrder {
        /// The requested action, such as "read item rows".
        request: String,
        /// The unmet precondition.
        reason: String,
    },
    /// A field of a request, plan or setting is out of range.
    #[error("invalid training request: {0}")]
    Invalid(String),
    /// The node's store failed or returned invalid input.
    #[error("cannot read the training input: {0}")]
    Input(String),
    /// A peer sent data that does not match the request.
    #[error("node {node} sent malformed training data: {reason}")]
    Malformed {
        /// The sending node.
        node: u64,
        reason: String,
    },
    /// A peer was unreachable or timed out. The call can be retried.
    #[error("node {node} did not respond to a training request: {reason}")]
    Peer {
        /// The node that was called.
        node: u64,
        /// The transport's error message.
        reason: String,
    },
    /// The worker's compute queue is full. The call can be retried later.
    #[error("the node's training queue is full; try again later")]
    Overloaded,
    /// A model part could not be stored.
    #[error("cannot store or read a model part or checkpoint: {0}")]
    Sink(String),
    /// The model has no items, or contains a value that is not finite.
    #[error("training produced no usable model: {0}")]
    Diverged(String),
    /// The job was cancelled or its session closed.
    #[error("training was cancelled")]
    Cancelled,
    /// A bug in Docent.
    #[error("internal training error: {0}")]
    Internal(String),
    /// The job does not fit in a node's memory. It would fail again with the same users.
    #[error("not enough memory on node {node}: {reason}")]
    OutOfMemory {
        node: u64,
        /// The figures, and what to do.
        reason: String,
    },
}

impl TrainError {
    /// Returns true if the same call may succeed when it is retried.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Peer { .. } | Self::Overloaded)
    }

    /// Returns the error for a job that has nothing to learn from.
    pub fn no_training_data() -> Self {
        let reason = "the training data has no positive interactions; import events that count as likes, or import \
                      items with titles or categories and train the default algorithm";
        Self::Diverged(reason.to_owned())
    }

    /// Creates a [`TrainError::OutOfOrder`].
    pub fn out_of_order(request: &str, reason: &str) -> Self {
        Self::OutOfOrder { request: request.to_owned(), reason: reason.to_owned() }
    }
}

impl From<docent_model::ModelError> for TrainError {
    fn from(error: docent_model::ModelError) -> Self {
        match error {
            docent_model::ModelError::Stopped => Self::Cancelled,
            docent_model::ModelError::InvalidSetting { .. } => Self::Invalid(error.to_string()),
            other => Self::Internal(other.to_string()),
        }
    }
}

impl From<docent_types::Error> for TrainError {
    fn from(error: docent_types::Error) -> Self {
        Self::Invalid(error.message)
    }
}
