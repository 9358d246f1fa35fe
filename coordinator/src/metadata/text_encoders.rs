//! Sets and removes a collection's text encoder. Each change is a new revision of the schema.

use super::collections::check_not_dropped;
use super::{ApplyResult, CollectionEditor, CommandEffect, CommandOutput};
use docent_types::schema::Schema;
use docent_types::text_encoder::{EncoderId, TextEncoder};

const CHANGED: ApplyResult = Ok(CommandEffect::Changed(CommandOutput::Done));

impl CollectionEditor<'_> {
    /// Ends the encoder's upload. If the collection has the same files already, their embeddings stay valid.
    pub(super) fn set_text_encoder(&mut self, encoder: Option<TextEncoder>) -> ApplyResult {
        check_not_dropped(&self.collection)?;
        if self.collection.current_encoder() == encoder.as_ref() {
            return Ok(CommandEffect::Unchanged(CommandOutput::Done));
        }
        let id = encoder.as_ref().map(TextEncoder::id);
        if let Some(encoder) = &encoder {
            // Nodes may have removed the chunks of an upload that has ended.
            self.collection.model_upload(encoder.upload)?;
            self.collection_mut().model_uploads.remove(&encoder.upload);
        }
        self.replace_text_encoders(id, Vec::from_iter(encoder))
    }

    /// Makes `current` the schema's encoder, and records `added` beside the other encoders that are still in use.
    pub(super) fn replace_text_encoders(&mut self, current: Option<EncoderId>, added: Vec<TextEncoder>) -> ApplyResult {
        if self.collection.schema.text_encoder != current {
            self.replace_schema(Schema { text_encoder: current, ..Schema::clone(&self.collection.schema) });
        }
        let mut encoders: Vec<TextEncoder> = self.collection.encoders_in_use().into_iter().cloned().collect();
        encoders.retain(|encoder| added.iter().all(|other| other.id() != encoder.id()));
        encoders.extend(added);
        self.collection_mut().text_encoders = Some(encoders);
        CHANGED
    }
}

#[cfg(test)]
mod tests {
    use crate::metadata::CoordinatorCommand;
    use crate::metadata::property_tests::MetadataFixture;
    use docent_types::ErrorKind;
    use docent_types::model_import::{ModelImport, ModelImportKind, ModelUploadChange};
    use docent_types::schema::Schema;
    use docent_types::text_encoder::{EncoderPackage, TextEncoder};
    use docent_types::training::TrainSettings;

    fn encoder(model: u8, upload: u64) -> TextEncoder {
        let package = EncoderPackage { hash: [model; 32], chunks: Vec::new() };
        TextEncoder { package, dim: 8, source: String::new(), upload }
    }

    fn set(log: &mut MetadataFixture, model: u8, upload: u64) {
        let import = ModelImport { id: upload, ..ModelImport::default() };
        let change = ModelUploadChange::Start { kind: ModelImportKind::Encoder, import };
        log.expect_ok(CoordinatorCommand::ChangeModelUploads { change, now_ms: 0 });
        log.expect_ok(CoordinatorCommand::SetTextEncoder(Some(encoder(model, upload))));
    }

    fn models_in_use(log: &MetadataFixture) -> Vec<u8> {
        log.collection().encoders_in_use().iter().map(|encoder| encoder.package.hash[0]).collect()
    }

    fn train_and_activate(log: &mut MetadataFixture) {
        let version = log.train(TrainSettings::default());
        log.expect_ok(CoordinatorCommand::Stage(version));
        log.expect_ok(CoordinatorCommand::ActivateManually(version));
    }

    #[test]
    fn an_encoder_stays_in_use_while_a_job_or_a_stored_version_has_it() {
        let mut log = MetadataFixture::with_nodes(2);
        set(&mut log, 1, 1);
        train_and_activate(&mut log);
        set(&mut log, 2, 2);
        assert_eq!(models_in_use(&log), [1, 2]);
        train_and_activate(&mut log);
        assert_eq!(models_in_use(&log), [2, 1], "a rollback needs the first encoder");
        train_and_activate(&mut log);
        assert_eq!(models_in_use(&log), [2]);

        set(&mut log, 3, 3);
        log.expect_ok(CoordinatorCommand::QueueJob { settings: TrainSettings::default(), now_ms: 0 });
        log.expect_ok(CoordinatorCommand::SetTextEncoder(None));
        assert_eq!(models_in_use(&log), [2, 3]);
        assert_eq!(log.collection().current_encoder(), None);
    }

    #[test]
    fn neither_the_same_files_nor_a_new_schema_change_the_encoder() {
        let mut log = MetadataFixture::with_nodes(2);
        set(&mut log, 1, 1);
        log.expect_ok(CoordinatorCommand::SetTextEncoder(Some(encoder(1, 1))));
        set(&mut log, 1, 2);
        assert_eq!(log.collection().schema.revision, 2);
        assert!(log.collection().model_uploads.is_empty());

        let schema = Schema { users_are_items: true, text_encoder: None, ..Schema::clone(&log.collection().schema) };
        log.expect_ok(CoordinatorCommand::SetSchema(schema));
        assert_eq!(log.collection().current_encoder(), Some(&encoder(1, 2)));

        let without_upload = log.apply(CoordinatorCommand::SetTextEncoder(Some(encoder(2, 3))));
        assert_eq!(without_upload.unwrap_err().kind, ErrorKind::NotFound);
    }
}
