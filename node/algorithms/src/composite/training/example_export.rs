//! Stores a user worker's examples in pages with their users and items, and reads them for an export.

use super::dated_examples::FRESHNESS_FEATURES;
use super::owners::RemoteOwners;
use super::retained_bytes::RetainedBytes;
use crate::part::decode_exact;
use crate::ranker::features::{BuiltInFeature, SEQUENCE_FEATURES};
use crate::ranker::{ModelFeatures, SplitBoundaries, SplitKey};
use docent_model::ranker::{FeatureVector, RankingExample};
use docent_train::worker::TrainingSession;
use docent_train::{TrainError, VIRTUAL_WORKERS, wire};
use docent_types::UserId;
use docent_types::ranker_examples::{EXAMPLE_PAGE_BYTES, ExampleGroup, ExampleKind, ExamplePage, ExamplePosition};
use docent_types::scratch::ScratchSpace;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The gateway reads the consent of every user of a page, so a page of short lists ends early.
const MAX_GROUPS_PER_PAGE: usize = 128;

/// An example, with what the ranker is not told about it.
#[derive(Serialize, Deserialize)]
pub(super) struct IdentifiedExample {
    pub(super) user_id: Arc<str>,
    pub(super) timestamp_ms: i64,
    pub(super) split_key: SplitKey,
    pub(super) kind: ExampleKind,
    /// The number of each candidate in the model.
    pub(super) item_numbers: Vec<u32>,
    /// The position of each candidate, if the list was shown.
    pub(super) positions: Option<Vec<u32>>,
    pub(super) example: RankingExample,
}

/// An entry of a stored page.
#[derive(Serialize, Deserialize)]
struct StoredGroup {
    identified: IdentifiedExample,
    item_ids: Vec<String>,
}

/// Asks the owners for the ids of the candidates of one virtual worker's examples, and stores at least one page.
pub(super) async fn store_pages(
    session: &TrainingSession,
    examples: Vec<IdentifiedExample>,
) -> Result<Vec<RetainedBytes>, TrainError> {
    let numbers = examples.iter().flat_map(|example| &example.item_numbers).copied().collect();
    let ids_by_number = RemoteOwners(session).item_ids(numbers).await?;
    let scratch = session.scratch_space();
    session.compute(move || paginate(examples, &ids_by_number, &*scratch)).await?
}

fn paginate(
    examples: Vec<IdentifiedExample>,
    ids_by_number: &BTreeMap<u32, String>,
    scratch: &dyn ScratchSpace,
) -> Result<Vec<RetainedBytes>, TrainError> {
    let mut pages = Vec::new();
    let mut page = Vec::new();
    let mut page_bytes = 0;
    for identified in examples {
        if page_bytes >= EXAMPLE_PAGE_BYTES || page.len() == MAX_GROUPS_PER_PAGE {
            pages.push(RetainedBytes::spill(scratch, wire::encode(&page).into()));
            page.clear();
            page_bytes = 0;
        }
        let item_ids: Option<Vec<String>> =
            identified.item_numbers.iter().map(|number| ids_by_number.get(number).cloned()).collect();
        let item_ids = item_ids.ok_or_else(|| TrainError::Internal("no owner knows a candidate's id".into()))?;
        page_bytes += item_ids.iter().map(|id| id.len() + size_of::<FeatureVector>()).sum::<usize>();
        page.push(StoredGroup { identified, item_ids });
    }
    pages.push(RetainedBytes::spill(scratch, wire::encode(&page).into()));
    Ok(pages)
}

/// The examples of one user worker.
pub(super) struct ExampleExport {
    pages_by_virtual_worker: BTreeMap<u16, Vec<RetainedBytes>>,
    boundaries: SplitBoundaries,
    feature_names: Vec<String>,
    /// The index of each of those features in a feature vector.
    feature_indexes: Vec<usize>,
}

impl ExampleExport {
    /// Leaves out the features that would have other values in serving: those of freshness, which are 0 in examples,
    /// those of a sequence model that the version does not have, and those of vectors that the replay did not use.
    pub(super) fn new(
        pages_by_virtual_worker: BTreeMap<u16, Vec<RetainedBytes>>,
        boundaries: SplitBoundaries,
        features: &ModelFeatures,
        has_sequence_model: bool,
        uses_imported_vectors: bool,
    ) -> ExampleExport {
        let mut omitted = FRESHNESS_FEATURES.map(|feature| feature as usize).to_vec();
        if !has_sequence_model {
            omitted.extend(SEQUENCE_FEATURES);
        }
        if !uses_imported_vectors {
            omitted.extend([BuiltInFeature::ImportedScore as usize, BuiltInFeature::ImportedCosine as usize]);
        }
        let exported = features.named_indexes().filter(|(_, index)| !omitted.contains(index));
        let (feature_names, feature_indexes) = exported.map(|(name, index)| (name.to_owned(), index)).unzip();
        ExampleExport { pages_by_virtual_worker, boundaries, feature_names, feature_indexes }
    }

    /// Returns the page at a position, or `None` if another worker has it. May block.
    pub(super) fn read_page(&self, position: ExamplePosition) -> Result<Option<ExamplePage>, TrainError> {
        let ExamplePosition { virtual_worker, page } = position;
        let Some(pages) = self.pages_by_virtual_worker.get(&virtual_worker) else { return Ok(None) };
        let Some(bytes) = pages.get(usize::from(page)) else { return Ok(None) };
        let stored: Vec<StoredGroup> = decode_exact(&bytes.load()?)?;
        let first_id = ((u64::from(virtual_worker) << u16::BITS) + u64::from(page)) * MAX_GROUPS_PER_PAGE as u64;
        let groups = (first_id..).zip(stored).map(|(id, group)| self.to_group(id, group));

        let next = if usize::from(page) + 1 < pages.len() {
            ExamplePosition { virtual_worker, page: page + 1 }
        } else {
            ExamplePosition { virtual_worker: virtual_worker + 1, page: 0 }
        };
        Ok(Some(ExamplePage {
            feature_names: self.feature_names.clone(),
            groups: groups.collect::<Result<_, _>>()?,
            progress: f32::from(next.virtual_worker) / f32::from(VIRTUAL_WORKERS),
            next: (next.virtual_worker < VIRTUAL_WORKERS).then_some(next),
        }))
    }

    fn to_group(&self, id: u64, StoredGroup { identified, item_ids }: StoredGroup) -> Result<ExampleGroup, TrainError> {
        let mut labels = vec![0; item_ids.len()];
        for hit in &identified.example.hits {
            labels[hit.candidate as usize] = label(hit.relevance);
        }
        let mut features = Vec::with_capacity(item_ids.len() * self.feature_indexes.len());
        for values in identified.example.candidates.unpack() {
            features.extend(self.feature_indexes.iter().map(|index| values[*index]));
        }
        Ok(ExampleGroup {
            id,
            user_id: UserId::new(&identified.user_id)?,
            timestamp_ms: identified.timestamp_ms,
            split: self.boundaries.split(identified.split_key),
            kind: identified.kind,
            positions: identified.positions.unwrap_or_else(|| vec![0; item_ids.len()]),
            item_ids,
            labels,
            features,
        })
    }
}

/// Grades a like. Ranking objectives give the labels 1, 2 and 3 the gains 1, 3 and 7, so this returns the label whose
/// gain is nearest to 7 times the relevance.
fn label(relevance: f32) -> u32 {
    match 7.0 * relevance {
        ..2.0 => 1,
        2.0..5.0 => 2,
        _ => 3,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use docent_model::ranker::FEATURE_COUNT;
    use docent_types::scratch::{ScratchAccess, ScratchFile};

    struct KeepInMemory;

    impl ScratchSpace for KeepInMemory {
        fn store(&self, _: ScratchAccess, _: u64, _: &mut dyn Iterator<Item = Bytes>) -> Option<Box<dyn ScratchFile>> {
            None
        }
    }

    fn pages(group_count: usize, item_id: &str) -> Vec<RetainedBytes> {
        let examples = (0..group_count).map(|_| IdentifiedExample {
            user_id: "ada".into(),
            timestamp_ms: 0,
            split_key: SplitKey::default(),
            kind: ExampleKind::Replayed,
            item_numbers: vec![7],
            positions: None,
            example: RankingExample { candidates: [[0.0; FEATURE_COUNT]].into_iter().collect(), ..Default::default() },
        });
        paginate(examples.collect(), &[(7, item_id.to_owned())].into(), &KeepInMemory).unwrap()
    }

    #[test]
    fn pages_are_bounded_in_groups_and_in_bytes_and_have_each_group_once() {
        let stored =
            [pages(MAX_GROUPS_PER_PAGE + 1, "i"), pages(0, "i"), pages(3, &"i".repeat(EXAMPLE_PAGE_BYTES / 2))];
        let virtual_worker = VIRTUAL_WORKERS - 3;
        let export = ExampleExport {
            pages_by_virtual_worker: (virtual_worker..).zip(stored).collect(),
            boundaries: SplitBoundaries::choose(&[]),
            feature_names: Vec::new(),
            feature_indexes: Vec::new(),
        };
        let first = export.read_page(ExamplePosition { virtual_worker, page: 0 }).unwrap();
        let read = Vec::from_iter(std::iter::successors(first, |page| export.read_page(page.next?).unwrap()));
        assert_eq!(Vec::from_iter(read.iter().map(|page| page.groups.len())), [MAX_GROUPS_PER_PAGE, 1, 0, 2, 1]);
        assert!(read.iter().flat_map(|page| &page.groups).is_sorted_by(|a, b| a.id < b.id));
    }
}
