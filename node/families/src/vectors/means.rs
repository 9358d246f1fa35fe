//! Publishing rows, and their means: the first vectors of items that come after training.

use crate::part::{self, PartItem};
use docent_model::{
    category_means::CategorySums,
    reduction_tree::{self, ReductionNode},
};
use docent_train::driver::{JobContext, ShuffledInput};
use docent_train::message::BlobId;
use docent_train::user_side::ItemKey;
use docent_train::worker::{PartWriter, PublishedOutput, TrainingSession};
use docent_train::{ItemInfo, TrainError, VIRTUAL_WORKERS, wire};
use docent_types::item::Item;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Most categories with a mean row, the largest ones.
const MAX_CATEGORIES: usize = 4096;

/// Most categories of an item that count.
const MAX_CATEGORIES_PER_ITEM: usize = 32;

/// A category's mean row: a new item's first vector.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CategoryMean {
    pub name: Arc<str>,
    /// Items in it, of those that were trained and live.
    pub items: u64,
    /// Has `dim` values.
    pub mean: Vec<f32>,
}

/// Mean rows of live items.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MeanVectors {
    pub all: Vec<f32>,
    /// Sorted by name.
    pub categories: Vec<CategoryMean>,
}

impl MeanVectors {
    /// The mean row of all live items, and of each category's.
    pub(crate) async fn gather(
        job: &JobContext<'_>,
        linked: &ShuffledInput,
        dim: u16,
    ) -> Result<MeanVectors, TrainError> {
        let mut sums: Vec<ReductionNode<CategorySums>> = Vec::new();
        for node in job.plan.assignment.item_nodes() {
            let blob = job.fetch_blob(node, linked.key, BlobId::Summary).await?;
            let partial: Vec<ReductionNode<CategorySums>> = postcard::from_bytes(&blob)
                .map_err(|_| TrainError::Malformed { node, reason: "category sums".into() })?;
            sums.extend(partial);
        }
        let mut sums = reduction_tree::reduce_to_root(VIRTUAL_WORKERS, sums)?;
        let all = CategorySums { sums: sums.sums.remove_entry("").into_iter().collect() };
        let mean = all.means(1).pop().map_or_else(|| vec![0.0; usize::from(dim)], |(_, _, mean)| mean);
        let category = |(name, items, mean)| CategoryMean { name, items, mean };
        Ok(MeanVectors { all: mean, categories: sums.means(MAX_CATEGORIES).into_iter().map(category).collect() })
    }

    /// Checks the mean rows of all items and of categories.
    pub(crate) fn check(&self, dim: usize) -> Result<(), part::PartFormatError> {
        let MeanVectors { all, categories } = self;
        let rows = std::iter::once(all).chain(categories.iter().map(|category| &category.mean));
        if categories.len() > MAX_CATEGORIES || rows.clone().any(|row| row.len() != dim) {
            return Err(part::PartFormatError::Corrupt("a size is not what the dimension asks for"));
        }
        if rows.flatten().any(|v| !v.is_finite()) {
            return Err(part::PartFormatError::Corrupt("a value is not finite"));
        }
        if categories.windows(2).any(|pair| pair[0].name >= pair[1].name) {
            return Err(part::PartFormatError::Corrupt("categories are not in order"));
        }
        Ok(())
    }

    /// The first vector of an item that was not trained: the mean of its categories' means. `None` without a known category.
    pub(crate) fn cold_start_vector(&self, item: &Item) -> Option<Vec<f32>> {
        let known = |name: &String| {
            let at = self.categories.binary_search_by(|category| category.name.as_ref().cmp(name)).ok()?;
            Some(self.categories[at].mean.as_slice())
        };
        let mut names: Vec<&String> = item.categories.iter().collect();
        names.sort();
        names.dedup();
        let means: Vec<&[f32]> = names.into_iter().filter_map(known).collect();
        let share = 1.0 / means.len() as f32;
        let mean = (0..self.all.len()).map(|d| means.iter().map(|mean| mean[d]).sum::<f32>() * share).collect();
        (!means.is_empty()).then_some(mean)
    }
}

/// Writes an owner's `rows` of `dim` values; the summary has the sums of each category's.
pub(crate) async fn publish(
    session: &TrainingSession,
    writer: PartWriter,
    rows: Arc<Vec<f32>>,
    dim: u16,
) -> Result<PublishedOutput, TrainError> {
    let (input, width) = (session.item_input()?, usize::from(dim));
    let work = move || {
        writer.write_parts(|vworker, range| {
            let vectors = rows[range.start * width..range.end * width].to_vec();
            let sums = sum_by_category(input.items(vworker)?, &writer.items.items[range.clone()], &vectors, width);
            let part = part::VectorPart {
                dim,
                slots: PartWriter::slots(vworker),
                items: PartItem::from_item_side(&writer.items, range),
                vectors,
            };
            Ok((
                part.encode().map_err(part::PartFormatError::into_diverged)?,
                ReductionNode { level: 0, index: vworker, value: sums },
            ))
        })
    };
    let (parts, leaves): (_, Vec<_>) = session.compute(work).await??.into_iter().unzip();
    Ok(PublishedOutput {
        parts,
        summary: session.compute(|| wire::encode(&reduction_tree::merge_siblings(leaves))).await?.into(),
    })
}

/// Sums of live items' rows per category, in the order of the items; under the empty name those of all live items.
fn sum_by_category(infos: Vec<ItemInfo>, items: &[ItemKey], vectors: &[f32], dim: usize) -> CategorySums {
    let all: Arc<str> = "".into();
    let mut sums = CategorySums::default();
    for (info, row) in ItemInfo::align_with_items(infos, items).zip(vectors.chunks_exact(dim)) {
        let mut names = match info {
            Some(info) if !info.is_visible => continue,
            Some(info) => info.categories,
            None => Vec::new(),
        };
        names.retain(|name| !name.is_empty());
        names.sort_unstable();
        names.dedup();
        names.truncate(MAX_CATEGORIES_PER_ITEM);
        sums.push(names.iter().chain([&all]), row);
    }
    sums
}
