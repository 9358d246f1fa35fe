//! Reads the doc comments of a struct's fields from the source code, which is the only place that has them.
//!
//! The reader relies on the layout that rustfmt produces: one field per line, and the closing brace in the first column.

use std::path::Path;

/// The directories of the workspace that contain settings.
const SOURCE_DIRS: [&str; 3] = ["cluster", "coordinator", "node"];

/// A public field of a struct.
pub(super) struct DocumentedField {
    pub(super) name: String,
    /// The field's type without its module path.
    pub(super) type_name: String,
    /// The doc comment on one line. It is empty if the field has none.
    pub(super) doc: String,
}

/// Returns the public fields of the struct with this name, in the order of their declaration.
pub(super) fn public_fields(struct_name: &str) -> Vec<DocumentedField> {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut bodies = Vec::new();
    for dir in SOURCE_DIRS {
        collect_struct_bodies(&workspace.join(dir), struct_name, &mut bodies);
    }
    assert_eq!(bodies.len(), 1, "exactly one public struct must be named {struct_name}");
    parse_fields(&bodies[0])
}

/// Collects the text between the braces of every public struct with this name below `dir`.
fn collect_struct_bodies(dir: &Path, struct_name: &str, bodies: &mut Vec<String>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() && !path.ends_with("target") {
            collect_struct_bodies(&path, struct_name, bodies);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = std::fs::read_to_string(&path).unwrap();
            if let Some((_, rest)) = source.split_once(&format!("\npub struct {struct_name} {{\n")) {
                let (body, _) = rest.split_once("\n}").unwrap();
                bodies.push(body.to_owned());
            }
        }
    }
}

fn parse_fields(body: &str) -> Vec<DocumentedField> {
    let mut fields = Vec::new();
    let mut doc_lines = Vec::new();
    for line in body.lines().map(str::trim) {
        if let Some(doc_line) = line.strip_prefix("///") {
            doc_lines.push(doc_line.trim());
        } else if let Some(declaration) = line.strip_prefix("pub ") {
            let (name, type_path) = declaration.trim_end_matches(',').split_once(": ").unwrap();
            let type_name = type_path.rsplit("::").next().unwrap();
            let doc = doc_lines.join(" ");
            fields.push(DocumentedField { name: name.to_owned(), type_name: type_name.to_owned(), doc });
            doc_lines.clear();
        }
    }
    fields
}
