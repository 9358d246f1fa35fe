//! The worker's side of item selection: owners count positives, and user workers drop the items below the threshold.
use super::{item_numbering::ItemNumbering, session::TrainingSession, users::WorkerUsers};
use crate::{TrainError, TrainResponse};
use crate::{plan::DatasetCounts, user_side::UserSide};
use std::sync::Arc;

impl TrainingSession {
    /// Returns this worker's share of the counts, before or after the selection.
    pub(super) fn dataset_counts(&self, side: &UserSide) -> Result<DatasetCounts, TrainError> {
        let mut counts = side.counts();
        for (virtual_worker, _) in &side.virtual_workers {
            counts.accepted_events += self.user_input()?.accepted_events(*virtual_worker)?;
        }
        Ok(counts)
    }

    /// Runs the shuffle only to count each item's positives, without initializing model rows.
    pub(super) async fn count_positives(&self) -> Result<TrainResponse, TrainError> {
        let side = self.build_item_side().await?;
        let items =
            side.virtual_workers.iter().map(|(virtual_worker, rows)| (*virtual_worker, rows.len() as u32)).collect();
        if self.request.live_baseline.is_some() {
            self.state().items_before_selection = side.items.as_slice().into();
        }
        self.state().items = Some(Arc::new(side));
        Ok(TrainResponse::Shuffled { items, sums: Vec::new(), bytes_pulled: self.take_bytes_pulled() })
    }

    /// Drops the items with fewer than `min_positives` positives from this worker's users.
    pub(super) async fn select_items(
        &self,
        numbering: &ItemNumbering,
        min_positives: u32,
    ) -> Result<TrainResponse, TrainError> {
        let users = self.users()?;
        let item_numbers = self.fetch_item_numbers(&users, numbering).await?;
        let positives = self.fetch_positive_counts(numbering).await?;
        let request = self.request.clone();
        let work = move || {
            let is_selected: Vec<bool> = item_numbers
                .iter()
                .map(|number| positives.get(*number as usize).is_some_and(|count| *count >= min_positives))
                .collect();
            WorkerUsers::new(users.side.with_selected_items(&is_selected), &request.assignment)
        };
        let users = self.context.compute.run(work).await?;
        let counts = self.dataset_counts(&users.side)?;
        self.replace_users(Arc::new(users));
        Ok(TrainResponse::Loaded(counts))
    }
}
