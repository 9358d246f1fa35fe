//! The lifecycle of an upload of vectors or of a ranker. Nodes keep its chunks for as long as it is recorded here.

use super::collections::check_not_dropped;
use super::{ApplyResult, CollectionEditor, CommandEffect, CommandOutput, conflict};
use docent_types::collection::CollectionState;
use docent_types::model_import::{
    MAX_MODEL_UPLOADS, ModelImport, ModelImportKind, ModelUpload, ModelUploadChange, UPLOAD_LIFETIME_HOURS,
};
use docent_types::training::TrainSettings;
use std::collections::BTreeMap;

const CHANGED: ApplyResult = Ok(CommandEffect::Changed(CommandOutput::Done));

impl CollectionEditor<'_> {
    pub(super) fn change_model_uploads(&mut self, change: ModelUploadChange, now_ms: i64) -> ApplyResult {
        check_not_dropped(&self.collection)?;
        match change {
            ModelUploadChange::Start { kind, import } => {
                self.start_upload(ModelUpload { kind, import, chunks: BTreeMap::new(), used_ms: now_ms })
            }
            ModelUploadChange::AddChunk { upload, index, chunk } => {
                self.collection.check_model_chunk(upload, index, chunk)?;
                if let Some(upload) = self.collection_mut().model_uploads.get_mut(&upload) {
                    upload.chunks.insert(index, chunk);
                    upload.used_ms = now_ms;
                }
                CHANGED
            }
            ModelUploadChange::QueueJob { upload, chunk_count, settings } => {
                self.queue_import(upload, chunk_count, *settings, now_ms)
            }
            ModelUploadChange::RemoveExpired => {
                let expired = expired_uploads(&self.collection, now_ms);
                self.collection_mut().model_uploads.retain(|id, _| !expired.contains(id));
                CHANGED
            }
        }
    }

    fn start_upload(&mut self, upload: ModelUpload) -> ApplyResult {
        if self.collection.model_uploads.contains_key(&upload.import.id) {
            return Ok(CommandEffect::Unchanged(CommandOutput::Done));
        }
        if self.collection.model_uploads.len() >= MAX_MODEL_UPLOADS {
            let Some(oldest) = uploads_without_job(&self.collection).min_by_key(|other| other.used_ms) else {
                return Err(conflict(format!("{MAX_MODEL_UPLOADS} imports are queued or running; cancel one or wait")));
            };
            let oldest_id = oldest.import.id;
            self.collection_mut().model_uploads.remove(&oldest_id);
        }
        self.collection_mut().model_uploads.insert(upload.import.id, upload);
        CHANGED
    }

    fn queue_import(&mut self, id: u64, chunk_count: u32, mut settings: TrainSettings, now_ms: i64) -> ApplyResult {
        if let Some(job) = self.collection.job_for_upload(id) {
            return Ok(CommandEffect::Unchanged(CommandOutput::Job(Box::new(job.clone()))));
        }
        let upload = self.collection.model_upload(id)?;
        upload.check_is_complete(chunk_count)?;
        let rows = upload.chunks.values().map(|chunk| u64::from(chunk.rows)).sum();
        settings.imports.set(upload.kind, ModelImport { rows, ..upload.import.clone() });
        self.queue_job(settings, now_ms)
    }
}

fn uploads_without_job(collection: &CollectionState) -> impl Iterator<Item = &ModelUpload> {
    collection.model_uploads.values().filter(|upload| collection.job_for_upload(upload.import.id).is_none())
}

/// Returns the ids of the uploads that have been idle for too long at `now_ms`.
pub(crate) fn expired_uploads(collection: &CollectionState, now_ms: i64) -> Vec<u64> {
    let cutoff_ms = now_ms.saturating_sub(UPLOAD_LIFETIME_HOURS * 3_600_000);
    uploads_without_job(collection)
        .filter(|upload| upload.used_ms <= cutoff_ms)
        .map(|upload| upload.import.id)
        .collect()
}

/// Returns the versions from which unfinished jobs, unfinished studies and schedules will copy an import.
pub(super) fn needed_import_carriers(collection: &CollectionState) -> Vec<u64> {
    let jobs = collection.jobs.values().filter(|job| !job.state.is_finished()).map(|job| &job.settings);
    let studies = collection.studies.values().filter(|state| !state.is_finished()).map(|state| &state.study.settings);
    let schedules = collection.schedules.values().map(|state| &state.schedule.settings);
    let mut versions = Vec::new();
    for settings in jobs.chain(studies).chain(schedules) {
        for kind in ModelImportKind::ALL {
            if let Some(source) = settings.algorithm.import_source(kind)
                && let Ok((_, carrier)) = collection.import_carrier(kind, source)
            {
                versions.push(carrier.version);
            }
        }
    }
    versions
}

#[cfg(test)]
mod tests;
