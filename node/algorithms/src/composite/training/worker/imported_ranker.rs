//! Fetches the trees of a job's imported ranker, from the upload or from a version that has them.

use super::{CompositeWorker, too_early};
use crate::composite::CompositeGlobal;
use crate::ranker::{StoredRanker, model_file};
use docent_model::tree_ensemble::TreeEnsemble;
use docent_train::{ImportedFiles, TrainError};

impl CompositeWorker {
    /// Returns the trees for the features of the version that is being evaluated, or `None` if the job imports none.
    pub(super) async fn fetch_imported_trees(&self) -> Result<Option<TreeEnsemble>, TrainError> {
        let session = &self.session;
        let Some(input) = &session.request.imports.ranker else { return Ok(None) };
        let trees = match &input.files {
            ImportedFiles::Upload(chunks) => {
                let mut file = Vec::new();
                for chunk in chunks {
                    file.extend(session.fetch_file(chunk).await?);
                }
                session.compute(move || model_file::parse(&file)).await??
            }
            ImportedFiles::Version { global, .. } => {
                let bytes = session.fetch_file(global).await?;
                match session.compute(move || CompositeGlobal::decode_with_vocabulary(&bytes)).await??.ranker {
                    StoredRanker::Imported(_, imported) if imported.trees.is_valid() => imported.trees,
                    _ => return Err(TrainError::Invalid("the version in ranker_from has no imported ranker".into())),
                }
            }
        };
        let model = self.results.lock().model.clone().ok_or_else(too_early)?;
        let bound = session.compute(move || model_file::bind(&trees, &model.features.vector_names())).await??;
        Ok(Some(bound))
    }
}
