//! How a channel's run continues from an earlier model instead of starting from scratch.

use async_trait::async_trait;
use bytes::Bytes;
use docent_train::TrainError;

/// The model from which a run continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Continuation {
    /// The model of the same job's evaluation run, which lacks only the held-out likes.
    Refit,
    /// The model of the job's parent version, which lacks the events since its training snapshot.
    Incremental,
}

/// Supplies an owner with the parts of the model from which its channel continues.
#[async_trait]
pub trait EarlierParts: Send + Sync {
    /// Returns the channel's encoded part for each of the owner's virtual workers, in ascending order.
    ///
    /// # Errors
    /// [`TrainError::Input`] if a part cannot be read, and [`TrainError::OutOfOrder`] if it has not been trained.
    async fn fetch(&self) -> Result<Vec<Bytes>, TrainError>;

    /// Drops any copies that were kept for a later [`Self::fetch`].
    fn release(&self) {}
}
