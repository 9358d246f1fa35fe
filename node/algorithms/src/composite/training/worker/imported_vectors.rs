//! Copies imported vectors into a version, from the one that imported them or from another composite one.

use super::CompositeWorker;
use crate::channels::Channel;
use crate::channels::imported::channel::ImportedChannel;
use crate::composite::CompositeGlobal;
use crate::composite::training::retained_bytes::RetainedBytes;
use crate::part::CompositePart;
use bytes::Bytes;
use docent_train::shuffle::ItemSide;
use docent_train::{ImportedFiles, PartRef, TrainError};

/// The version from which the vectors are copied.
pub(super) struct VectorSource<'a> {
    parts: &'a [PartRef],
    global: &'a PartRef,
    is_composite: bool,
}

impl CompositeWorker {
    pub(super) fn vector_source(&self) -> Option<VectorSource<'_>> {
        let files = &self.session.request.imports.vectors.as_ref()?.files;
        let ImportedFiles::Version { algorithm, parts, global } = files else { return None };
        Some(VectorSource { parts, global, is_composite: algorithm == self.preset.name })
    }

    /// Returns true if the vectors are too old to have been trained on a held-out event. Without a cut in time, that
    /// holds only for vectors that have seen no events at all.
    pub(super) fn do_vectors_predate_holdout(&self) -> bool {
        let holdout_start_ms = self.session.time_cut().map_or(0, |cut| cut.separate_from_ms);
        let vectors = self.session.request.imports.vectors.as_ref();
        vectors.is_some_and(|vectors| vectors.import.trained_until_ms <= holdout_start_ms)
    }

    /// Retains the vectors of this owner's virtual workers as if a run had trained them.
    pub(super) async fn retain_imported_parts(
        &self,
        source: VectorSource<'_>,
        side: &ItemSide,
    ) -> Result<(), TrainError> {
        for (virtual_worker, _) in &side.virtual_workers {
            let part = source.parts.get(usize::from(*virtual_worker));
            let part = part.ok_or_else(|| TrainError::Invalid("the imported version lacks a part".into()))?;
            let mut bytes = Bytes::from(self.session.fetch_file(part).await?);
            let is_composite = source.is_composite;
            let scratch = self.session.scratch_space();
            let work = move || {
                if is_composite {
                    bytes = CompositePart::decode(&bytes)?.channels.require(ImportedChannel.name())?.clone();
                }
                Ok::<_, TrainError>(RetainedBytes::spill(&*scratch, bytes))
            };
            let section = self.session.compute(work).await??;
            self.retained.parts.lock().insert((*virtual_worker, ImportedChannel.name()), section);
        }
        Ok(())
    }

    /// Returns the channel's section of the global part.
    pub(super) async fn imported_section(&self, source: VectorSource<'_>) -> Result<Bytes, TrainError> {
        let global = Bytes::from(self.session.fetch_file(source.global).await?);
        if source.is_composite {
            let global = self.session.compute(move || CompositeGlobal::decode_with_vocabulary(&global)).await??;
            return Ok(global.channels.require(ImportedChannel.name())?.clone());
        }
        Ok(global)
    }
}
