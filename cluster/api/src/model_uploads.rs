//! Request and response bodies for importing item vectors and rankers.

use crate::time::Timestamp;
use crate::{external_schemas, ids, list};
use docent_types::model_import::{self, ModelImportKind};
use docent_types::training::RawSettings;
use docent_types::{Error, Result};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Describes the item vectors, the ranker or the text encoder that will be uploaded.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"kind": "vectors", "dim": 2, "source": "implicit ALS"})))]
pub struct StartModelUploadRequest {
    #[schema(value_type = external_schemas::ModelImportKind)]
    pub kind: ModelImportKind,
    /// Number of values in each vector. Vectors require it, and the other kinds do not take it.
    pub dim: Option<u32>,
    /// A note on where the model comes from, which its versions show.
    pub source: Option<String>,
    /// The model was trained only on events before this time. Default: now. An evaluation on earlier events gets a
    /// warning.
    pub trained_until: Option<Timestamp>,
}

/// An upload that is ready for its chunks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ModelUpload {
    /// Id of the upload, and of its vector set. It is below 2^53.
    pub id: u64,
    /// Most bytes in a chunk: those of the decoded `data` and of the ids together.
    pub max_chunk_bytes: u32,
    /// Most vectors in a chunk.
    pub max_chunk_rows: u32,
}

/// Some item vectors, or a piece of a ranker's file or of a text encoder.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"index": 0, "ids": ["i7"], "data": "AACAPwAAAEA="})))]
pub struct ModelChunk {
    /// Position of the chunk in the upload, from 0.
    pub index: u32,
    /// Item of each vector. A ranker has none.
    #[serde(default, deserialize_with = "ids::list")]
    #[schema(value_type = Vec<ids::Id>)]
    pub ids: Vec<String>,
    /// Standard Base64 of the file's bytes, or of one vector after the other as little-endian 32-bit floats.
    pub data: String,
}

/// Completes an upload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"chunks": 1, "settings": {"activate": false}})))]
pub struct ImportModelRequest {
    /// Number of chunks that were sent.
    pub chunks: u32,
    /// Settings of the job. Its algorithm follows from the upload.
    #[serde(default)]
    #[schema(value_type = external_schemas::TrainSettings)]
    pub settings: RawSettings,
    /// A ranker requires samples, and vectors do not take them.
    pub samples: Option<RankerSamples>,
}

/// Rows of features with the raw scores that the ranker's own library gives them. The import is refused if Docent
/// computes other scores.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RankerSamples {
    /// Names of the columns.
    #[serde(deserialize_with = "list::bounded")]
    pub features: Vec<String>,
    /// Rows with a value for each feature. `null` is a missing value.
    #[serde(deserialize_with = "list::bounded")]
    pub rows: Vec<Vec<Option<f64>>>,
    /// Score of each row.
    #[serde(deserialize_with = "list::bounded")]
    pub scores: Vec<f64>,
}

impl TryFrom<RankerSamples> for model_import::RankerSamples {
    type Error = Error;

    fn try_from(RankerSamples { features, rows, scores }: RankerSamples) -> Result<Self> {
        if let Some(index) = rows.iter().position(|row| row.len() != features.len()) {
            return Err(Error::invalid(format!("samples.rows[{index}]"), "a row must have a value for each feature"));
        }
        let values = rows.into_iter().flatten().map(|value| value.unwrap_or(f64::NAN)).collect();
        Ok(model_import::RankerSamples { features, values, scores })
    }
}

/// Item vectors or a ranker that were trained elsewhere.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ModelImport {
    /// Id of the upload. Versions with the same id have the same vectors or ranker.
    pub id: u64,
    /// Number of values in each vector, or 0 for a ranker.
    pub dim: u32,
    /// Number of uploaded vectors, or 0 for a ranker.
    pub rows: u64,
    /// The uploader's note on where it comes from. It may be empty.
    pub source: String,
    /// It was trained only on events before this time, in milliseconds since 1970.
    pub trained_until_ms: i64,
    /// Time at which the upload began, in milliseconds since 1970.
    pub uploaded_ms: i64,
}

impl From<model_import::ModelImport> for ModelImport {
    fn from(import: model_import::ModelImport) -> ModelImport {
        let model_import::ModelImport { id, dim, rows, source, trained_until_ms, uploaded_ms } = import;
        ModelImport { id, dim: dim.into(), rows, source, trained_until_ms, uploaded_ms }
    }
}
