//! The last step of an undo, which takes back what the import has declared in the schema.

use super::ImportHandlers;
use crate::schema_writer::SchemaWriter;
use docent_api::operations::Operation;
use docent_ingest::declarations::{SchemaRestoration, restore_schema};
use docent_types::Result;
use docent_types::import::ImportEntry;

impl ImportHandlers<'_> {
    /// Restores the schema, and removes the settled declarations from the entries of undone imports. The entry of import
    /// `number` is changed only in `imports`, for the caller to record. Returns what is restored and what stays.
    pub(super) async fn undo_declarations(
        self,
        imports: &mut [ImportEntry],
        number: u32,
        is_dry_run: bool,
    ) -> Result<Vec<String>> {
        let current = self.gateway.current_schema();
        let SchemaRestoration { schema, mut kept_by_import, mut notes } = restore_schema(&current, imports, number);
        if schema != *current {
            let changes = current.describe_changes(&schema);
            if let Err(error) = self.gateway.principal().check_roles(Operation::ApplySchema) {
                notes.push(format!("the schema is not restored: {}", error.message));
                return Ok(notes);
            }
            if !is_dry_run {
                // The revision makes this fail if somebody changes the schema meanwhile.
                let work = SchemaWriter::new(self.gateway).set_schema((&schema).into());
                self.gateway.admit(Operation::ApplySchema, work).await?;
            }
            let verb = if is_dry_run { "would be" } else { "is" };
            notes.extend(changes.iter().map(|change| format!("the schema {verb} restored: {change}")));
        }
        for import in imports.iter_mut().filter(|_| !is_dry_run) {
            let Some(kept) = kept_by_import.remove(&import.number) else { continue };
            let is_changed = kept != import.declarations;
            import.declarations = kept;
            if is_changed && import.number != number {
                self.write_entry(import.clone()).await?;
            }
        }
        Ok(notes)
    }
}
