//! Adds and updates entries in the registry of imports.

use super::{ApplyResult, CollectionEditor, CommandEffect, CommandOutput, not_bootstrapped};
use docent_types::import::{ImportEntry, MAX_DECLARATION_BYTES, MAX_IMPORTS};

impl CollectionEditor<'_> {
    /// Adds or updates an import. Number 0 asks for the next free number; a restored backup supplies its own numbers.
    pub(super) fn record_import(&mut self, mut import: ImportEntry) -> ApplyResult {
        import.validate()?;
        if self.cluster.cluster.is_none() {
            return Err(not_bootstrapped());
        }
        if import.number == 0 {
            import.number = self.bookkeeping.last_import_number.saturating_add(1);
        }
        let number = import.number;
        self.bookkeeping.last_import_number = self.bookkeeping.last_import_number.max(number);
        if self.collection.imports.get(&number) == Some(&import) {
            return Ok(CommandEffect::Unchanged(CommandOutput::Import(number)));
        }
        if import.undone_ms.is_some() {
            self.forget_sales_of(number);
        }
        let imports = &mut self.collection_mut().imports;
        imports.insert(number, import);
        while imports.len() > MAX_IMPORTS {
            imports.pop_first();
        }
        let mut kept_bytes = 0;
        for import in imports.values_mut().rev() {
            let bytes = import.declaration_bytes();
            if kept_bytes + bytes > MAX_DECLARATION_BYTES {
                import.declarations.clear();
            } else {
                kept_bytes += bytes;
            }
        }
        Ok(CommandEffect::Changed(CommandOutput::Import(number)))
    }
}

#[cfg(test)]
mod tests {
    use crate::metadata::property_tests::MetadataFixture;
    use crate::metadata::{CommandOutput, CoordinatorCommand};
    use docent_types::import::{ImportEntry, MAX_IMPORTS};

    #[test]
    fn import_numbers_are_not_reused_after_a_restore() {
        let mut log = MetadataFixture::with_nodes(2);
        let mut record = |number: u32| {
            let import = ImportEntry { number, source: "csv f".to_owned(), ..ImportEntry::default() };
            log.apply(CoordinatorCommand::RecordImport(import))
        };
        assert_eq!(record(0), Ok(CommandOutput::Import(1)));
        assert_eq!(record(7), Ok(CommandOutput::Import(7)), "a restored import should keep its number");
        assert_eq!(record(7), Ok(CommandOutput::Import(7)), "a resumed restore may record the same import again");
        assert_eq!(record(0), Ok(CommandOutput::Import(8)));
        for _ in 0..MAX_IMPORTS {
            record(0).unwrap();
        }
        let kept = &log.collection().imports;
        assert_eq!((kept.len(), kept.keys().next()), (MAX_IMPORTS, Some(&9)));
        assert!(
            log.apply(CoordinatorCommand::RecordImport(ImportEntry::default())).is_err(),
            "an import without a source should be rejected"
        );
    }
}
