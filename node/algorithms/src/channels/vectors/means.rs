//! Publishes item vectors and computes their category means, which serve as cold-start vectors for new items.

use crate::part::{self, PartItem};
use docent_model::{
    category_means::CategorySums,
    reduction_tree::{self, ReductionNode},
};
use docent_train::driver::{JobContext, ShuffledInput};
use docent_train::message::BlobId;
use docent_train::shuffle::ItemSide;
use docent_train::user_side::ItemKey;
use docent_train::worker::{PartWriter, PublishedOutput, TrainingSession};
use docent_train::{ItemInfo, TrainError, VIRTUAL_WORKERS, wire};
use docent_types::item::Item;
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;

/// The maximum number of categories that get a mean. The largest categories are chosen.
const MAX_CATEGORIES: usize = 4096;

/// The maximum number of categories that one item contributes to.
const MAX_CATEGORIES_PER_ITEM: usize = 32;

/// The mean vector of a category's items.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CategoryMean {
    pub name: Arc<str>,
    /// The number of trained, visible items in the category.
    pub items: u64,
    /// Has `dim` values.
    pub mean: Vec<f32>,
}

/// The mean vectors of a model's visible items, overall and per category.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MeanVectors {
    pub all: Vec<f32>,
    /// Sorted by name.
    pub categories: Vec<CategoryMean>,
}

impl MeanVectors {
    /// Fetches the category sums that the owners computed while publishing, and averages them.
    pub(crate) async fn gather(
        job: &JobContext<'_>,
        input: &ShuffledInput,
        dim: u16,
    ) -> Result<MeanVectors, TrainError> {
        let mut sums: Vec<ReductionNode<CategorySums>> = Vec::new();
        for node in job.plan.assignment.item_nodes() {
            let blob = job.fetch_blob(node, input.key, BlobId::Summary).await?;
            let owner_sums: Vec<ReductionNode<CategorySums>> = postcard::from_bytes(&blob)
                .map_err(|_| TrainError::Malformed { node, reason: "the category sums cannot be decoded".into() })?;
            sums.extend(owner_sums);
        }
        let mut sums = reduction_tree::reduce_to_root(VIRTUAL_WORKERS, sums)?;
        // The sum over all items is stored under the empty category name.
        let all = CategorySums { sums: sums.sums.remove_entry("").into_iter().collect() };
        let mean = all.means(1).pop().map_or_else(|| vec![0.0; usize::from(dim)], |(_, _, mean)| mean);
        let categories =
            sums.means(MAX_CATEGORIES).into_iter().map(|(name, items, mean)| CategoryMean { name, items, mean });
        Ok(MeanVectors { all: mean, categories: categories.collect() })
    }

    /// Checks that all means have `dim` finite values and that the categories are sorted.
    pub(crate) fn check(&self, dim: usize) -> Result<(), part::PartFormatError> {
        let MeanVectors { all, categories } = self;
        let rows = std::iter::once(all).chain(categories.iter().map(|category| &category.mean));
        if categories.len() > MAX_CATEGORIES || rows.clone().any(|row| row.len() != dim) {
            return Err(part::PartFormatError::Corrupt("the category means have the wrong size"));
        }
        if rows.flatten().any(|v| !v.is_finite()) {
            return Err(part::PartFormatError::Corrupt("a value is not finite"));
        }
        if categories.windows(2).any(|pair| pair[0].name >= pair[1].name) {
            return Err(part::PartFormatError::Corrupt("its categories are not sorted"));
        }
        Ok(())
    }

    /// Returns the average of the item's category means, or `None` if the model knows none of its categories.
    pub(crate) fn cold_start_vector(&self, item: &Item) -> Option<Vec<f32>> {
        let mut names: Vec<&String> = item.categories.iter().collect();
        names.sort();
        names.dedup();
        let means: Vec<&[f32]> = names.into_iter().filter_map(|name| self.category_mean(name)).collect();
        if means.is_empty() {
            return None;
        }
        let scale = 1.0 / means.len() as f32;
        Some((0..self.all.len()).map(|column| means.iter().map(|mean| mean[column]).sum::<f32>() * scale).collect())
    }

    fn category_mean(&self, name: &str) -> Option<&[f32]> {
        let index = self.categories.binary_search_by(|category| category.name.as_ref().cmp(name)).ok()?;
        Some(&self.categories[index].mean)
    }
}

/// Writes an owner's item `rows` of `dim` values as model parts. The summary holds the owner's category sums.
pub(crate) async fn publish(
    session: &TrainingSession,
    writer: PartWriter,
    rows: Arc<Vec<f32>>,
    dim: u16,
) -> Result<PublishedOutput, TrainError> {
    let width = usize::from(dim);
    let select_all = move |_, side: &ItemSide, range: &Range<usize>| {
        Ok((PartItem::from_item_side(side, range), rows[range.start * width..range.end * width].to_vec()))
    };
    publish_selected(session, writer, dim, select_all).await
}

/// Like [`publish`], but `select` returns the items and the vectors for a virtual worker and its range of the rows.
pub(crate) async fn publish_selected(
    session: &TrainingSession,
    writer: PartWriter,
    dim: u16,
    select: impl Fn(u16, &ItemSide, &Range<usize>) -> Result<(Vec<PartItem>, Vec<f32>), TrainError> + Send + Sync + 'static,
) -> Result<PublishedOutput, TrainError> {
    let input = session.item_input()?;
    let work = move || {
        writer.write_parts(|virtual_worker, range| {
            let (items, vectors) = select(virtual_worker, &writer.items, range)?;
            let keys: Vec<ItemKey> = items.iter().map(|item| (item.slot, item.id.clone())).collect();
            let sums = sum_by_category(input.items(virtual_worker)?, &keys, &vectors, usize::from(dim));
            let part = part::VectorPart { dim, slots: PartWriter::slots(virtual_worker), items, vectors };
            let bytes = part.encode().map_err(part::PartFormatError::into_diverged)?;
            Ok((bytes, ReductionNode { level: 0, index: virtual_worker, value: sums }))
        })
    };
    let (parts, leaves): (_, Vec<_>) = session.compute(work).await??.into_iter().unzip();
    let summary = session.compute(|| wire::encode(&reduction_tree::merge_siblings(leaves))).await?;
    Ok(PublishedOutput { parts, summary: summary.into() })
}

/// Sums the vectors of visible items per category. The sum over all visible items is stored under the empty name.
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
