//! Lists the settings of the schema that an import changes, and decides which of them an undo takes back.
//!
//! Settings are compared in the schema's public JSON, so a new setting needs no code here.

use docent_types::import::{CONNECTOR_SOURCE_PREFIX, ImportEntry, MAX_IMPORT_EVENT_TYPES, SchemaDeclaration};
use docent_types::schema::Schema;
use docent_types::schema::spec::SchemaSpec;
use docent_types::{Error, ErrorKind, Result};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Adds the differences between two schemas to those that an import has made earlier.
pub fn add_declarations(declarations: &mut Vec<SchemaDeclaration>, old: &Schema, new: &Schema) {
    let (old, new) = (to_json(old), to_json(new));
    for path in setting_paths(&old).union(&setting_paths(&new)) {
        let (before, after) = (read_setting(&old, path), read_setting(&new, path));
        if before == after {
            continue;
        }
        match declarations.iter_mut().find(|earlier| earlier.path == *path) {
            Some(earlier) => earlier.after = after,
            None => declarations.push(SchemaDeclaration { path: path.clone(), before, after }),
        }
    }
}

/// Adds to the event types of an import's entry, as far as there is room.
pub fn add_event_types<'a>(event_types: &mut Vec<String>, names: impl IntoIterator<Item = &'a str>) {
    for name in names {
        let is_new = !event_types.iter().any(|known| known == name);
        if is_new
            && event_types.len() < MAX_IMPORT_EVENT_TYPES
            && docent_types::event::validate_name("type", name).is_ok()
        {
            event_types.push(name.to_owned());
        }
    }
}

/// What an undo does with the schema.
#[derive(Debug)]
pub struct SchemaRestoration {
    /// The schema without the declarations that are taken back.
    pub schema: Schema,
    /// For each undone import that has declarations, those that later imports still rely on.
    pub kept_by_import: BTreeMap<u32, Vec<SchemaDeclaration>>,
    /// Why declarations of the import stay.
    pub notes: Vec<String>,
}

/// Takes back the declarations of import `number`, and those that undone imports have kept only for its sake.
/// `imports` is ordered by number.
pub fn restore_schema(current: &Schema, imports: &[ImportEntry], number: u32) -> SchemaRestoration {
    let is_undone = |import: &ImportEntry| import.number == number || import.undone_ms.is_some();
    let mut json = to_json(current);
    let mut kept_by_import = BTreeMap::new();
    let mut notes = Vec::new();
    // The newest comes first, because it has replaced what older ones had declared.
    for import in imports.iter().rev().filter(|import| is_undone(import) && !import.declarations.is_empty()) {
        let mut kept = Vec::new();
        for declaration in &import.declarations {
            let setting = declaration.path.join(".");
            let value = read_setting(&json, &declaration.path);
            if value == declaration.before {
                continue;
            }
            let mut later_imports = imports.iter().filter(|later| later.number > import.number && !is_undone(later));
            let reason = if let Some(later) = later_imports.find(|later| relies_on(later, declaration, current)) {
                kept.push(declaration.clone());
                format!("import {} relies on it, until that is undone too", later.number)
            } else if value != declaration.after {
                "it has been changed since".to_owned()
            } else if changes_retention(current, declaration) {
                "an undo never changes how long events are kept".to_owned()
            } else {
                write_setting(&mut json, &declaration.path, &declaration.before);
                continue;
            };
            if import.number == number {
                notes.push(format!("{setting} stays in the schema, because {reason}"));
            }
        }
        kept_by_import.insert(import.number, kept);
    }
    let schema = from_json(json, current).unwrap_or_else(|error| {
        notes.push(format!("the schema stays as it is, because later settings need it: {}", error.message));
        current.clone()
    });
    SchemaRestoration { schema, kept_by_import, notes }
}

fn relies_on(later: &ImportEntry, declaration: &SchemaDeclaration, schema: &Schema) -> bool {
    // A connector does not list the types of its events.
    let is_connector = later.source.starts_with(CONNECTOR_SOURCE_PREFIX);
    if is_connector || later.declarations.iter().any(|own| own.path == declaration.path) {
        return true;
    }
    let path: Vec<&str> = declaration.path.iter().map(String::as_str).collect();
    match path[..] {
        ["types", name] => later.event_types.iter().any(|own| own == name),
        ["time_zone" | "order_statuses" | "order_amounts", ..] => {
            later.event_types.iter().any(|own| schema.is_purchase(own))
        }
        _ => true,
    }
}

fn changes_retention(current: &Schema, declaration: &SchemaDeclaration) -> bool {
    let mut json = to_json(current);
    write_setting(&mut json, &declaration.path, &declaration.before);
    from_json(json, current).is_ok_and(|schema| {
        schema.changes_retention_of(current) || schema.has_automatic_expiry != current.has_automatic_expiry
    })
}

fn to_json(schema: &Schema) -> Value {
    serde_json::to_value(SchemaSpec { revision: None, ..schema.into() }).unwrap_or_default()
}

fn from_json(json: Value, current: &Schema) -> Result<Schema> {
    let spec = serde_json::from_value(json).map_err(|error| Error::new(ErrorKind::Invalid, error.to_string()))?;
    SchemaSpec { revision: Some(current.revision), ..spec }.into_schema()
}

/// A setting is a key of the schema or, if that holds a table, one entry of the table.
fn setting_paths(schema: &Value) -> BTreeSet<Vec<String>> {
    let mut paths = BTreeSet::new();
    for (key, value) in schema.as_object().into_iter().flatten() {
        match value.as_object() {
            Some(table) => paths.extend(table.keys().map(|name| vec![key.clone(), name.clone()])),
            None => paths.extend([vec![key.clone()]]),
        }
    }
    paths
}

fn read_setting(schema: &Value, path: &[String]) -> String {
    path.iter().fold(schema, |value, key| &value[key]).to_string()
}

/// A table is removed with its last entry, because an empty one may turn a feature on.
fn write_setting(table: &mut Value, path: &[String], text: &str) {
    // Clients record declarations, so a path may be deep enough to overflow the stack.
    if path.len() > 2 {
        return;
    }
    let (Some((key, rest)), Some(table)) = (path.split_first(), table.as_object_mut()) else { return };
    let value = if rest.is_empty() {
        serde_json::from_str(text).unwrap_or_default()
    } else {
        let mut inner = table.remove(key).unwrap_or_else(|| Value::Object(serde_json::Map::new()));
        write_setting(&mut inner, rest, text);
        if inner.as_object().is_some_and(serde_json::Map::is_empty) { Value::Null } else { inner }
    };
    if value.is_null() {
        table.remove(key);
    } else {
        table.insert(key.clone(), value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::schema::attribute::AttributeType;
    use docent_types::schema::{EventType, HidePolicy, RatingScale};

    fn with_scale(max: f32) -> Schema {
        let mut schema = Schema::default();
        let rating = EventType::for_rating_scale(RatingScale { min: 0.5, max }, HidePolicy::Always);
        schema.types.insert("rating".to_owned(), rating);
        schema
    }

    fn import(number: u32, event_type: &str, old: &Schema, new: &Schema) -> ImportEntry {
        let mut entry = ImportEntry { number, ..ImportEntry::default() };
        add_declarations(&mut entry.declarations, old, new);
        add_event_types(&mut entry.event_types, [event_type]);
        entry
    }

    #[test]
    fn an_undo_restores_each_declaration_that_nobody_has_changed() {
        let mut declared = with_scale(5.0);
        declared.attributes.items.insert("price".to_owned(), AttributeType::Number);
        declared.product_attribute = Some("group".to_owned());
        let imports = [import(1, "rating", &Schema::default(), &declared)];
        assert_eq!(restore_schema(&declared, &imports, 1).schema, Schema::default());

        let edited = Schema { types: with_scale(10.0).types, ..declared };
        let restoration = restore_schema(&edited, &imports, 1);
        assert_eq!(restoration.schema, with_scale(10.0));
        assert_eq!(restoration.notes, ["types.rating stays in the schema, because it has been changed since"]);
    }

    #[test]
    fn a_declaration_stays_until_the_last_import_that_relies_on_it_is_undone() {
        let declared = with_scale(5.0);
        let mut imports = [
            import(1, "rating", &Schema::default(), &declared),
            import(2, "view", &declared, &declared),
            import(3, "rating", &declared, &declared),
        ];
        let restoration = restore_schema(&declared, &imports, 1);
        assert_eq!(restoration.schema, declared);
        assert!(restoration.notes[0].contains("import 3 relies on it"));
        assert_eq!(restoration.kept_by_import[&1], imports[0].declarations);

        imports[0].undone_ms = Some(1);
        assert_eq!(restore_schema(&declared, &imports, 2).schema, declared);
        let restoration = restore_schema(&declared, &imports, 3);
        assert_eq!(restoration.schema, Schema::default());
        assert_eq!(restoration.kept_by_import[&1], []);
    }

    #[test]
    fn an_undo_never_starts_to_delete_events() {
        let expiring = Schema { default_keep_days: Some(30), has_automatic_expiry: true, ..Schema::default() };
        let imports = [import(1, "view", &expiring, &Schema::default())];
        assert_eq!(restore_schema(&Schema::default(), &imports, 1).schema, Schema::default());
    }
}
