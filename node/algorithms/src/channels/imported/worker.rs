//! One worker's side of an import of vectors.

use super::evaluation::ImportedVectorRanker;
use super::owned_rows::{MAX_BUFFERED_BYTES, OwnedRows};
use crate::channels::vectors::{fold_in::UserEncoder, means};
use crate::part::PartItem;
use async_trait::async_trait;
use bytes::Bytes;
use docent_model::discriminant::{LinearDiscriminant, RowMoments};
use docent_model::reduction_tree::{self, ReductionNode, TreeSum};
use docent_train::algorithm::{EvaluationRanker, WorkerTrainer};
use docent_train::blob::BlobContent;
use docent_train::message::{AlgorithmMessage, EncodedMessage, MatrixSide, PartialSums};
use docent_train::worker::{ItemNumbering, PartWriter, PublishedOutput, TrainingSession, VirtualWorkerStates};
use docent_train::{
    ImportedFiles, ImportedInput, PartRef, TrainError, TrainResponse, VIRTUAL_WORKERS, WorkerAssignment, wire,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

/// A value takes 5.5 bytes in an index, and 4 more while the index is being built.
const INDEX_BYTES_PER_VALUE: u64 = 10;
/// The evaluation builds one exact index of all liked items.
const EVALUATION_BYTES_PER_VALUE: u64 = 9;

#[derive(Serialize, Deserialize)]
pub(super) enum ImportPhase {
    /// An owner keeps its rows of the upload, and summarizes them.
    ReadUpload,
}

impl AlgorithmMessage for ImportPhase {
    const KIND: &'static str = "import phase";
}

#[derive(Serialize, Deserialize)]
pub(super) enum ImportBlob {
    /// An owner's partial sums of the [`VectorImportSums`].
    Summary,
    /// An optional vector for each of a virtual worker's items that has a training positive.
    LikedRows { virtual_worker: u16 },
}

impl AlgorithmMessage for ImportBlob {
    const KIND: &'static str = "import blob";
}

/// The sums over the vectors and the items of some virtual workers.
#[derive(Serialize, Deserialize)]
pub(super) struct VectorImportSums {
    pub(super) moments: RowMoments,
    pub(super) catalog_items: u64,
    /// The items of the catalog that have a vector.
    pub(super) matched_items: u64,
}

impl TreeSum for VectorImportSums {
    fn add(&mut self, right: Self) {
        self.moments.add(right.moments);
        self.catalog_items += right.catalog_items;
        self.matched_items += right.matched_items;
    }
}

impl VectorImportSums {
    /// Sums the [`ImportBlob::Summary`] of every owner.
    pub(super) fn combine(blobs: Vec<(u64, Bytes)>) -> Result<VectorImportSums, TrainError> {
        let mut sums = Vec::new();
        for (node, blob) in blobs {
            sums.append(&mut decode_list(node, &blob)?);
        }
        Ok(reduction_tree::reduce_to_root(VIRTUAL_WORKERS, sums)?)
    }
}

fn decode_list<T: DeserializeOwned>(node: u64, blob: &[u8]) -> Result<Vec<T>, TrainError> {
    postcard::from_bytes(blob).map_err(|error| TrainError::Malformed { node, reason: error.to_string() })
}

fn position(items: &[PartItem], slot: u16, id: &str) -> Option<usize> {
    items.binary_search_by(|item| (item.slot, &*item.id).cmp(&(slot, id))).ok()
}

/// The result of [`ImportPhase::ReadUpload`].
struct OwnerState {
    rows: Arc<OwnedRows>,
    summary: Bytes,
}

pub(super) struct ImportWorker {
    session: Arc<TrainingSession>,
    dim: u16,
    row_count: u64,
    chunks: Vec<PartRef>,
    owner: OnceLock<OwnerState>,
}

impl ImportWorker {
    pub(super) fn new(session: Arc<TrainingSession>) -> Result<ImportWorker, TrainError> {
        let vectors = session.request.imports.vectors.clone();
        let Some(ImportedInput { import, files: ImportedFiles::Upload(chunks) }) = vectors else {
            return Err(TrainError::Invalid("the job has no upload of vectors".into()));
        };
        Ok(ImportWorker { session, dim: import.dim, row_count: import.rows, chunks, owner: OnceLock::new() })
    }

    fn owner(&self) -> Result<&OwnerState, TrainError> {
        self.owner.get().ok_or_else(|| TrainError::out_of_order("read imported vectors", "the upload is not read yet"))
    }

    async fn read_upload(&self) -> Result<OwnerState, TrainError> {
        let session = &self.session;
        let owned = WorkerAssignment::virtual_workers_on(&session.request.assignment.items, session.node());
        let buffer_bytes = (self.row_count * u64::from(self.dim) * 4).min((owned.len() * MAX_BUFFERED_BYTES) as u64);
        let index_bytes = self.row_count * u64::from(self.dim) * INDEX_BYTES_PER_VALUE;
        session.check_memory(
            buffer_bytes,
            index_bytes,
            "to serve the vectors",
            "Add nodes, or import fewer numbers",
        )?;

        let unit_count = self.chunks.len() + owned.len();
        let mut rows = OwnedRows::new(self.dim, session.item_input()?, &owned);
        for chunk in &self.chunks {
            let bytes = session.fetch_file(chunk).await?;
            let scratch = session.scratch_space();
            rows = session.compute(move || rows.add_chunk(&bytes, &*scratch).map(|()| rows)).await??;
            self.finish_unit_of_work(unit_count)?;
        }

        let rows = Arc::new(rows);
        let mut sums = Vec::new();
        for index in owned {
            sums.push(ReductionNode { level: 0, index, value: self.summarize(rows.clone(), index).await? });
            sums = reduction_tree::merge_siblings(sums);
            self.finish_unit_of_work(unit_count)?;
        }
        Ok(OwnerState { rows, summary: session.compute(move || wire::encode(&sums)).await?.into() })
    }

    fn finish_unit_of_work(&self, unit_count: usize) -> Result<(), TrainError> {
        self.session.finish_unit_of_work(unit_count);
        if self.session.stop.load(Ordering::Relaxed) { Err(TrainError::Cancelled) } else { Ok(()) }
    }

    async fn summarize(&self, rows: Arc<OwnedRows>, virtual_worker: u16) -> Result<VectorImportSums, TrainError> {
        let input = self.session.item_input()?;
        let kernel = self.session.kernel();
        let dim = usize::from(self.dim);
        let work = move || {
            let (items, vectors) = rows.load_sorted(virtual_worker)?;
            let catalog = input.items(virtual_worker)?;
            let matched = catalog.iter().filter(|item| position(&items, item.slot, &item.id).is_some());
            Ok(VectorImportSums {
                moments: RowMoments::new(kernel, dim, &vectors),
                catalog_items: catalog.len() as u64,
                matched_items: matched.count() as u64,
            })
        };
        self.session.compute(work).await?
    }

    async fn encode_liked_rows(&self, virtual_worker: u16) -> Result<Bytes, TrainError> {
        let rows = self.owner()?.rows.clone();
        let side = self.session.items()?;
        let dim = usize::from(self.dim);
        let work = move || {
            let (items, vectors) = rows.load_sorted(virtual_worker)?;
            let (first_slot, end_slot) = PartWriter::slots(virtual_worker);
            let liked = side.items.iter().filter(|(slot, _)| (first_slot..end_slot).contains(slot));
            let liked_rows: Vec<Option<&[f32]>> =
                liked.map(|(slot, id)| Some(&vectors[position(&items, *slot, id)? * dim..][..dim])).collect();
            Ok(wire::encode(&liked_rows).into())
        };
        self.session.compute(work).await?
    }
}

fn no_checkpoints_error() -> TrainError {
    TrainError::Invalid("an import has no checkpoints".into())
}

#[async_trait]
impl WorkerTrainer for ImportWorker {
    async fn run_phase(&self, phase: &EncodedMessage) -> Result<TrainResponse, TrainError> {
        let ImportPhase::ReadUpload = phase.decode()?;
        let owner = self.read_upload().await?;
        self.owner.get_or_init(|| owner);
        Ok(self.session.exchanged_response())
    }

    async fn serve_blob(&self, blob: &EncodedMessage) -> Result<BlobContent, TrainError> {
        match blob.decode()? {
            ImportBlob::Summary => Ok(self.owner()?.summary.clone().into()),
            ImportBlob::LikedRows { virtual_worker } => Ok(self.encode_liked_rows(virtual_worker).await?.into()),
        }
    }

    fn checkpoint(&self, _: MatrixSide, _: u16, _: u32) -> Result<Bytes, TrainError> {
        Err(no_checkpoints_error())
    }

    async fn restore(
        &self,
        _: u32,
        _: VirtualWorkerStates,
        _: VirtualWorkerStates,
        _: ItemNumbering,
    ) -> Result<PartialSums, TrainError> {
        Err(no_checkpoints_error())
    }

    async fn build_ranker(&self, numbering: &ItemNumbering) -> Result<Arc<dyn EvaluationRanker>, TrainError> {
        let session = &self.session;
        let job_bytes = numbering.item_count() as u64 * u64::from(self.dim) * EVALUATION_BYTES_PER_VALUE;
        let advice = "Evaluate on fewer items with items_max, or set holdout to 0";
        session.check_memory(job_bytes, 0, "to evaluate the vectors", advice)?;

        let mut blobs = Vec::new();
        for (virtual_worker, node) in (0..VIRTUAL_WORKERS).zip(&session.request.assignment.items) {
            blobs.push((*node, session.pull(*node, ImportBlob::LikedRows { virtual_worker }).await?));
        }
        let summaries = session.pull_from_owners(ImportBlob::Summary).await?;
        let kernel = session.kernel();
        let item_count = numbering.item_count();
        let work = move || {
            let mut rows = Vec::with_capacity(item_count);
            for (node, blob) in blobs {
                rows.append(&mut decode_list(node, &blob)?);
            }
            if rows.len() != item_count {
                return Err(TrainError::Internal("the owners sent a wrong number of vectors".into()));
            }
            let discriminant = LinearDiscriminant::new(kernel, &VectorImportSums::combine(summaries)?.moments)?;
            ImportedVectorRanker::new(UserEncoder::discriminant(discriminant), rows)
        };
        Ok(Arc::new(session.compute(work).await??))
    }

    async fn publish(&self, writer: PartWriter) -> Result<PublishedOutput, TrainError> {
        let rows = self.owner()?.rows.clone();
        means::publish_selected(&self.session, writer, self.dim, move |virtual_worker, _, _| {
            rows.load_sorted(virtual_worker)
        })
        .await
    }
}
