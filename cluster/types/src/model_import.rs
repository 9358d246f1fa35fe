//! Item vectors and rankers that were trained elsewhere: their uploads, and the record that jobs and versions keep.
//!
//! An import is a training job that reads an upload. Later jobs copy the import from any stored version that *carries*
//! it. See `node/algorithms/README.md#why-imports-are-jobs`.

mod vector_chunk;

pub use vector_chunk::{VectorRow, encode_vector_chunk, vector_rows};

use crate::collection::CollectionState;
use crate::error::{Error, ErrorKind, Result};
use crate::limits::MAX_BATCH_SIZE;
use crate::metadata::{JobState, ModelState, RegisteredModel, TrainingJob};
use crate::text_encoder::MAX_ENCODER_BYTES;
use crate::training::SettingDefault::Unset;
use crate::training::{AlgorithmSettings, SettingsTable, TrainSettings, integer};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The most numbers in an imported vector.
pub const MAX_IMPORTED_DIM: u16 = 1_024;
/// The largest magnitude of such a number. Sums of their products then stay finite in `f32`.
pub const MAX_IMPORTED_VALUE: f32 = 1e9;
/// The size limit of a ranker's file.
pub const MAX_RANKER_FILE_BYTES: usize = 32 << 20;
/// The size limit of a chunk's data and ids together.
pub const MAX_MODEL_CHUNK_BYTES: usize = 2 << 20;
/// The most chunks of an upload. Each has an entry in the cluster metadata.
pub const MAX_MODEL_CHUNKS: u32 = 4_096;
/// The size limit of [`ModelImport::source`].
pub const MAX_SOURCE_BYTES: usize = 256;
/// The most columns of a ranker's sample rows.
pub const MAX_SAMPLE_FEATURES: usize = 1_024;
/// The most uploads that a collection keeps.
pub const MAX_MODEL_UPLOADS: usize = 4;
/// The time after its last use at which an upload is removed, unless a job is reading it.
pub const UPLOAD_LIFETIME_HOURS: i64 = 6;
/// A version has this metric if the outside trainer of one of its imports may have seen its held-out events.
pub const SEEN_HOLDOUT_METRIC: &str = "import.may_have_seen_holdout";

crate::settings! {
    struct ImportOptions {
        /// Version whose imported item vectors become a channel of this model
        vectors_from: Option<u64> = integer(1, u64::MAX), Unset("none");
        /// Version whose imported ranker this model keeps
        ranker_from: Option<u64> = integer(1, u64::MAX), Unset("the built-in ranker");
    }
}

/// The settings of an algorithm that can copy the imports of other versions.
pub const IMPORT_SETTINGS: SettingsTable = ImportOptions::TABLE;

/// What is imported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ModelImportKind {
    Vectors,
    Ranker,
    /// The package of a [text encoder](crate::text_encoder), which no job imports. Since format 36.
    Encoder,
}

impl ModelImportKind {
    /// The kinds that jobs import.
    pub const ALL: [ModelImportKind; 2] = [ModelImportKind::Vectors, ModelImportKind::Ranker];

    /// Returns the setting that names the version from which a job copies an import of this kind. It is empty for a
    /// kind that no job imports.
    pub fn setting_key(self) -> &'static str {
        match self {
            ModelImportKind::Vectors => "vectors_from",
            ModelImportKind::Ranker => "ranker_from",
            ModelImportKind::Encoder => "",
        }
    }
}

impl fmt::Display for ModelImportKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ModelImportKind::Vectors => "vectors",
            ModelImportKind::Ranker => "ranker",
            ModelImportKind::Encoder => "encoder",
        })
    }
}

/// Describes one set of vectors or one ranker. Times are in milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelImport {
    /// The id of the upload, and of the vector set. It is random, so a restored cluster does not repeat it.
    pub id: u64,
    /// The numbers in each vector, or 0 for a ranker.
    pub dim: u16,
    /// The number of uploaded vectors. It is 0 for a ranker, and until the job is queued.
    pub rows: u64,
    /// The uploader's note on where the model comes from.
    pub source: String,
    /// The outside trainer has seen only events before this time. It is never later than `uploaded_ms`.
    pub trained_until_ms: i64,
    pub uploaded_ms: i64,
}

/// The imports that a job uses, and that its version carries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelImports {
    pub vectors: Option<ModelImport>,
    pub ranker: Option<ModelImport>,
}

impl ModelImports {
    pub fn get(&self, kind: ModelImportKind) -> Option<&ModelImport> {
        match kind {
            ModelImportKind::Vectors => self.vectors.as_ref(),
            ModelImportKind::Ranker => self.ranker.as_ref(),
            ModelImportKind::Encoder => None,
        }
    }

    pub fn set(&mut self, kind: ModelImportKind, import: ModelImport) {
        match kind {
            ModelImportKind::Vectors => self.vectors = Some(import),
            ModelImportKind::Ranker => self.ranker = Some(import),
            ModelImportKind::Encoder => {}
        }
    }

    /// Returns the time from which no outside trainer has seen any event, or `None` if nothing is imported.
    pub fn trained_until_ms(&self) -> Option<i64> {
        self.vectors.iter().chain(&self.ranker).map(|import| import.trained_until_ms).max()
    }
}

/// The files of an import, from its start until its job has registered a version.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelUpload {
    pub kind: ModelImportKind,
    pub import: ModelImport,
    /// The chunks so far, by index.
    pub chunks: BTreeMap<u32, UploadedChunk>,
    /// The time of the last change, in milliseconds since 1970.
    pub used_ms: i64,
}

impl ModelUpload {
    pub fn size_bytes(&self) -> u64 {
        self.chunks.values().map(|chunk| chunk.bytes).sum()
    }

    /// Returns `Conflict` unless the upload has exactly the chunks `0..chunk_count`.
    pub fn check_is_complete(&self, chunk_count: u32) -> Result<()> {
        let id = self.import.id;
        let message = match (0..chunk_count).find(|index| !self.chunks.contains_key(index)) {
            Some(index) => format!("upload {id} lacks chunk {index}; send it first"),
            None if self.chunks.len() == chunk_count as usize => return Ok(()),
            None => format!("upload {id} has {} chunks, not {chunk_count}", self.chunks.len()),
        };
        Err(Error::new(ErrorKind::Conflict, message))
    }
}

/// A file that nodes store like a model part.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadedChunk {
    /// The BLAKE3 hash of the file.
    pub hash: [u8; 32],
    pub bytes: u64,
    /// The number of vectors in it.
    pub rows: u32,
}

/// A change of a collection's uploads. Repeating one has no further effect.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ModelUploadChange {
    /// Adds an empty upload. If there are too many, the one that has been idle for longest makes room.
    Start { kind: ModelImportKind, import: ModelImport },
    /// Records a chunk that nodes have stored.
    AddChunk { upload: u64, index: u32, chunk: UploadedChunk },
    /// Queues the job that reads a complete upload.
    QueueJob { upload: u64, chunk_count: u32, settings: Box<TrainSettings> },
    /// Removes the uploads that have expired.
    RemoveExpired,
}

/// Rows of features, with the scores that a ranker's own library gives them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RankerSamples {
    /// The names of the columns.
    pub features: Vec<String>,
    /// One row after the other. NaN is a missing value.
    pub values: Vec<f64>,
    /// One score for each row.
    pub scores: Vec<f64>,
}

impl RankerSamples {
    /// Returns `Invalid` if there are no or too many rows or columns, or if their numbers do not agree.
    pub fn check_shape(&self) -> Result<()> {
        let message = if !(1..=MAX_SAMPLE_FEATURES).contains(&self.features.len()) {
            format!("the samples must have 1 to {MAX_SAMPLE_FEATURES} features")
        } else if !(1..=MAX_BATCH_SIZE).contains(&self.scores.len()) {
            format!("the samples must have 1 to {MAX_BATCH_SIZE} scores")
        } else if self.values.len() != self.features.len() * self.scores.len() {
            "the samples must have a row for each score, with a value for each feature".to_owned()
        } else if !self.scores.iter().all(|score| score.is_finite()) {
            "the scores of the samples must be finite".to_owned()
        } else {
            return Ok(());
        };
        Err(Error::invalid("samples", message))
    }
}

impl AlgorithmSettings {
    /// Returns the version whose import of this kind the job asks to copy.
    pub fn import_source(&self, kind: ModelImportKind) -> Option<u64> {
        let options = ImportOptions::read(self).ok()?;
        match kind {
            ModelImportKind::Vectors => options.vectors_from,
            ModelImportKind::Ranker => options.ranker_from,
            ModelImportKind::Encoder => None,
        }
    }
}

impl TrainSettings {
    /// Returns the upload that the job reads, which is the one import that it does not copy from a version.
    pub fn upload_id(&self) -> Option<u64> {
        let mut not_copied =
            ModelImportKind::ALL.into_iter().filter(|kind| self.algorithm.import_source(*kind).is_none());
        not_copied.find_map(|kind| self.imports.get(kind)).map(|import| import.id)
    }
}

impl CollectionState {
    /// Returns an upload, or `NotFound`.
    pub fn model_upload(&self, id: u64) -> Result<&ModelUpload> {
        self.model_uploads.get(&id).ok_or_else(|| {
            let message = format!(
                "there is no upload {id}; an upload ends when it is imported, after {UPLOAD_LIFETIME_HOURS} idle \
                 hours, or when more than {MAX_MODEL_UPLOADS} are open"
            );
            Error::new(ErrorKind::NotFound, message)
        })
    }

    /// Returns the job that imports an upload or has imported it.
    pub fn job_for_upload(&self, id: u64) -> Option<&TrainingJob> {
        let mut jobs = self.jobs.values().filter(|job| !matches!(job.state, JobState::Failed | JobState::Cancelled));
        jobs.find(|job| job.settings.upload_id() == Some(id))
    }

    /// Checks that a chunk is already in an upload, or may be added to it.
    ///
    /// # Errors
    /// `NotFound` for an unknown upload; `Conflict` if it has another chunk there, has a job, or would be too large.
    pub fn check_model_chunk(&self, id: u64, index: u32, chunk: UploadedChunk) -> Result<()> {
        let upload = self.model_upload(id)?;
        let bytes = upload.size_bytes().saturating_add(chunk.bytes);
        let name = &self.name;
        let message = if let Some(existing) = upload.chunks.get(&index) {
            if *existing == chunk {
                return Ok(());
            }
            format!("upload {id} already has a different chunk {index}")
        } else if let Some(job) = self.job_for_upload(id) {
            format!("job {} is importing upload {id}, which takes no more chunks", job.id)
        } else if upload.kind == ModelImportKind::Ranker && bytes > MAX_RANKER_FILE_BYTES as u64 {
            format!("a ranker's file may have {MAX_RANKER_FILE_BYTES} bytes at most; train fewer or smaller trees")
        } else if upload.kind == ModelImportKind::Encoder && bytes > MAX_ENCODER_BYTES {
            format!("a text encoder may have {MAX_ENCODER_BYTES} bytes at most; choose a smaller model")
        } else if let Some(limit) = self.limits.model_bytes.filter(|limit| bytes > *limit) {
            format!(
                "the upload is over the limit model_bytes of collection {name}, which is {limit}; import a smaller \
                 model, or raise the limit with `docent collections set-limits {name}`"
            )
        } else {
            return Ok(());
        };
        Err(Error::new(ErrorKind::Conflict, message))
    }

    /// Returns the vector sets of all uploads, unfinished jobs and stored versions. A set may appear more than once.
    pub fn vector_sets(&self) -> impl Iterator<Item = &ModelImport> {
        let uploads = self.model_uploads.values().filter(|upload| upload.kind == ModelImportKind::Vectors);
        let jobs = self.jobs.values().filter(|job| !job.state.is_finished()).map(|job| &job.settings);
        let settings = jobs.chain(self.stored_models().map(|model| &model.settings));
        uploads.map(|upload| &upload.import).chain(settings.filter_map(|settings| settings.imports.vectors.as_ref()))
    }

    /// Returns the versions whose parts the nodes keep, oldest first.
    pub fn stored_models(&self) -> impl Iterator<Item = &RegisteredModel> {
        let mut retained = self.experiment_versions();
        retained.extend(self.live.and_then(|live| live.previous));
        self.models.values().filter(move |model| {
            !matches!(model.state, ModelState::Retired | ModelState::Failed) || retained.contains(&model.version)
        })
    }

    /// Returns the import of `version`, with the newest stored version that carries it.
    ///
    /// # Errors
    /// `Conflict` if there is none.
    pub fn import_carrier(&self, kind: ModelImportKind, version: u64) -> Result<(&ModelImport, &RegisteredModel)> {
        let key = kind.setting_key();
        let conflict = |message| Error { field: Some(key.to_owned()), ..Error::new(ErrorKind::Conflict, message) };
        // The version's own record may be gone, but those that copied from it still name it.
        let related = |model: &&RegisteredModel| {
            model.version == version || model.settings.algorithm.import_source(kind) == Some(version)
        };
        let Some(import) = self.models.values().filter(related).find_map(|model| model.settings.imports.get(kind))
        else {
            return Err(conflict(format!("{key} names version {version}, which is unknown or has no imported {kind}")));
        };
        // A version that is not staged yet may be on one node only, so it is the last choice.
        let carriers = self.stored_models().filter(|model| model.settings.imports.get(kind) == Some(import));
        match carriers.max_by_key(|model| (model.state != ModelState::Validated, model.version)) {
            Some(carrier) => Ok((import, carrier)),
            None => Err(conflict(format!("no stored version still has the {kind} of version {version}; import again"))),
        }
    }

    /// Fills in the imports that a job asks to copy from other versions.
    ///
    /// # Errors
    /// Those of [`Self::import_carrier`].
    pub fn resolve_imports(&self, settings: &mut TrainSettings) -> Result<()> {
        for kind in ModelImportKind::ALL {
            if let Some(version) = settings.algorithm.import_source(kind) {
                let (import, _) = self.import_carrier(kind, version)?;
                settings.imports.set(kind, import.clone());
            }
        }
        Ok(())
    }

    /// Returns the reason to hold back a scheduled version that would undo an import of the live version.
    pub(crate) fn undone_import_reason(&self, model: &RegisteredModel) -> Option<String> {
        let live = self.live_model().filter(|_| model.is_scheduled)?;
        let uploaded_ms = |model: &RegisteredModel, kind| Some(model.settings.imports.get(kind)?.uploaded_ms);
        let kind =
            ModelImportKind::ALL.into_iter().find(|kind| uploaded_ms(model, *kind) < uploaded_ms(live, *kind))?;
        let version = live.version;
        Some(format!(
            "it lacks the imported {kind} of live version {version}; give its schedule the setting {} = {version}, or \
             activate it by hand",
            kind.setting_key()
        ))
    }
}
