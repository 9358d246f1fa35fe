//! Item admission on a host: an owner counts positives before creating rows, and a user host drops the items not
//! admitted.
use super::{item_numbering::ItemNumbering, session::TrainingSession, users::WorkerUsers};
use crate::{TrainError, TrainResponse};
use std::sync::Arc;

impl TrainingSession {
    /// Counts the positives of this owner's items, as [`crate::TrainRequest::Link`] does, but makes no rows.
    pub(super) async fn count_positives(&self) -> Result<TrainResponse, TrainError> {
        let side = self.build_item_side().await?;
        let items = side.virtual_workers.iter().map(|(vworker, rows)| (*vworker, rows.len() as u32)).collect();
        self.state().items = Some(Arc::new(side));
        Ok(TrainResponse::Shuffled { items, sums: Vec::new(), bytes_pulled: self.take_bytes_pulled() })
    }

    /// Leaves out items with less than `least` positives.
    pub(super) async fn select_items(&self, order: &ItemNumbering, least: u32) -> Result<TrainResponse, TrainError> {
        let users = self.users()?;
        let (places, positives) =
            (self.fetch_item_numbers(&users, order).await?, self.fetch_positive_counts(order).await?);
        let open = self.request.clone();
        let work = move || {
            let is_liked = |place: &u32| positives.get(*place as usize).is_some_and(|count| *count >= least);
            let is_admitted: Vec<bool> = places.iter().map(is_liked).collect();
            WorkerUsers::new(users.side.with_selected_items(&is_admitted), &open.assignment)
        };
        let users = self.context.compute.run(work).await?;
        let counts = users.side.counts();
        self.replace_users(Arc::new(users));
        Ok(TrainResponse::Loaded(counts))
    }
}
