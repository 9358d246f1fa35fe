//! The driver's side of item selection. Owners count each item's positives, the driver derives a threshold, and user
//! workers drop the items below it.
use super::{JobContext, unexpected_response};
use crate::{
    TrainError, TrainRequest, TrainResponse,
    message::{BlobId, SessionKey},
    plan::{DatasetCounts, ItemSelection},
    wire,
};

impl JobContext<'_> {
    /// Runs item selection if it is configured. Returns the size of the dataset that remains.
    pub(super) async fn select_items(
        &mut self,
        key: SessionKey,
        counts: DatasetCounts,
    ) -> Result<DatasetCounts, TrainError> {
        let selection = self.plan.settings.item_selection;
        if selection == ItemSelection::default() {
            return Ok(counts);
        }
        let (items, _) = self.shuffle(TrainRequest::CountPositives(key)).await?;
        let mut positives: Vec<u32> = Vec::new();
        for node in self.plan.assignment.item_nodes() {
            positives.extend(wire::unpack_u32s(&self.fetch_blob(node, key, BlobId::PositiveCounts).await?));
        }
        let min_positives = selection.positives_threshold(positives)?;
        let mut counts = DatasetCounts::default();
        let request = TrainRequest::SelectItems { key, items, min_positives };
        for (node, response) in self.broadcast(&self.plan.assignment.user_nodes(), &request).await? {
            let TrainResponse::Loaded(worker_counts) = response else { return Err(unexpected_response(node)) };
            counts.add(worker_counts);
        }
        tracing::info!(job = self.plan.job, min_positives, positives = counts.positives, "selected the model's items");
        Ok(counts)
    }
}

impl ItemSelection {
    /// Returns the smallest number of positives that an item needs to be in the model, given the counts of all items.
    fn positives_threshold(self, mut positives: Vec<u32>) -> Result<u32, TrainError> {
        let max_positives = positives.iter().max().copied().unwrap_or(0);
        let items_max = self.items_max.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        let mut threshold = self.min_positives;
        if items_max < positives.len() {
            let (_, first_excluded, _) = positives.select_nth_unstable_by(items_max, |a, b| b.cmp(a));
            threshold = threshold.max(first_excluded.saturating_add(1));
        }
        if max_positives >= threshold {
            return Ok(threshold);
        }
        let reason = format!(
            "no item is in the model: the most popular item has {max_positives} positives, and min_positives and \
             items_max require {threshold}"
        );
        Err(TrainError::Invalid(reason))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn the_threshold_selects_as_many_of_the_most_popular_items_as_the_limits_allow(
            positives in prop::collection::vec(1u32..9, 1..40),
            min_positives in 1u32..9,
            items_max in 1u64..40,
        ) {
            let selection = ItemSelection { min_positives, items_max: Some(items_max) };
            let in_model = |threshold: u32| positives.iter().filter(|count| **count >= threshold).count() as u64;
            match selection.positives_threshold(positives.clone()) {
                Ok(threshold) => {
                    prop_assert!((1..=items_max).contains(&in_model(threshold)) && threshold >= min_positives);
                    // A threshold one lower would violate one of the two limits.
                    prop_assert!(threshold == min_positives || in_model(threshold - 1) > items_max);
                }
                Err(error) => {
                    let ties = positives.iter().max().map_or(0, |max_positives| in_model(*max_positives));
                    prop_assert!(in_model(min_positives) == 0 || ties > items_max, "{error}");
                }
            }
        }
    }

    #[test]
    fn without_items_max_the_threshold_is_min_positives() {
        let selection = ItemSelection { min_positives: 3, items_max: None };
        assert_eq!(selection.positives_threshold(vec![1, 5, 3]).unwrap(), 3);
        assert!(selection.positives_threshold(vec![2]).unwrap_err().to_string().contains("has 2 positives"));
    }
}
