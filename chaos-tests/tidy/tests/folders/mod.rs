//! Checks the direction of the dependencies between the folders of a crate.

mod paths;

use crate::{root, sources};
use paths::{ItemPath, find_paths};
use std::collections::{BTreeMap, BTreeSet};

/// Every folder or file at the top of a crate, with those that it may use. A row may name only earlier rows, so the
/// table cannot allow a cycle. Anyone may use what `lib.rs` itself defines.
type FolderTable = [(&'static str, &'static [&'static str])];

const NODE_FOLDERS: &FolderTable = &[
    ("settings", &[]),
    ("memory_budget", &["settings"]),
    ("replicas", &["settings"]),
    ("membership", &["settings", "replicas"]),
    ("models", &["replicas", "membership"]),
    ("live_counts", &["replicas"]),
    ("queries", &["replicas", "models"]),
    ("training", &["replicas", "membership", "models", "queries"]),
    ("housekeeping", &["memory_budget", "replicas", "membership", "models", "live_counts", "training"]),
    ("handlers", &["memory_budget", "replicas", "membership", "live_counts", "queries", "training", "housekeeping"]),
    ("settings_check", &["settings", "membership"]),
    (
        "startup",
        &[
            "settings",
            "memory_budget",
            "replicas",
            "membership",
            "models",
            "live_counts",
            "queries",
            "training",
            "housekeeping",
            "handlers",
        ],
    ),
];

const GATEWAY_FOLDERS: &FolderTable = &[
    ("settings", &[]),
    ("id_generator", &[]),
    ("rate_limiter", &[]),
    ("routing", &["settings", "id_generator"]),
    ("identity", &["settings", "rate_limiter"]),
    ("audit", &["rate_limiter"]),
    ("caller_class", &[]),
    ("admission", &["rate_limiter", "caller_class"]),
    ("counters", &["admission"]),
    ("state", &["caller_class"]),
    (
        "gateway",
        &[
            "settings",
            "id_generator",
            "rate_limiter",
            "routing",
            "identity",
            "audit",
            "caller_class",
            "admission",
            "counters",
            "state",
        ],
    ),
    ("data", &["id_generator", "routing", "identity", "admission", "state", "gateway"]),
    ("query_server", &["settings", "gateway"]),
];

/// The rows before `backups` are shared code. The others are groups of handlers, of which none may use another.
const HANDLER_FOLDERS: &FolderTable = &[
    ("event_deleter", &[]),
    ("event_mappings", &[]),
    ("order_reader", &["event_mappings"]),
    ("listing", &[]),
    ("local_times", &[]),
    ("personal_data", &[]),
    ("purge_status", &[]),
    ("schema_writer", &[]),
    ("statistics", &[]),
    ("backups", &[]),
    ("cluster", &["purge_status", "statistics"]),
    ("collections", &["statistics"]),
    ("collector", &["event_mappings", "order_reader"]),
    ("experiments", &[]),
    ("exports", &["local_times", "personal_data"]),
    ("results", &[]),
    ("imports", &["event_deleter", "listing", "results", "schema_writer"]),
    ("items", &["listing"]),
    ("keys", &[]),
    ("quality", &["event_mappings", "listing"]),
    ("scenarios", &[]),
    ("schema", &["schema_writer"]),
    ("training", &[]),
    ("users", &["listing", "local_times", "personal_data", "purge_status"]),
];

const ALGORITHM_FOLDERS: &FolderTable = &[
    ("legacy", &[]),
    ("part", &["legacy"]),
    ("windows", &["part"]),
    ("items", &["part", "windows"]),
    ("channels", &["part", "windows", "items"]),
    ("ranker", &["part", "windows", "items", "channels"]),
    ("composite", &["part", "windows", "items", "channels", "ranker"]),
    ("presets", &["channels", "ranker", "composite"]),
];

const SHARD_FOLDERS: &FolderTable = &[
    ("layout", &[]),
    ("state", &["layout"]),
    ("writes", &["layout", "state"]),
    ("events", &["layout", "state", "writes"]),
    ("lifecycle", &["layout", "state", "events"]),
    ("items", &["layout", "state", "writes", "lifecycle"]),
    ("users", &["layout", "state", "writes", "events", "lifecycle"]),
    ("reads", &["layout", "state", "writes", "events", "items", "users"]),
];

const CRATES: &[(&str, &FolderTable)] = &[
    ("node/shard/src", SHARD_FOLDERS),
    ("node/algorithms/src", ALGORITHM_FOLDERS),
    ("node/src", NODE_FOLDERS),
    ("node/gateway/src", GATEWAY_FOLDERS),
    ("node/gateway/handlers/src", HANDLER_FOLDERS),
];

/// The text of each file of a crate, by its path below `src`.
type SourceFiles = BTreeMap<String, String>;

fn read_crate(source_dir: &str) -> SourceFiles {
    let mut files = SourceFiles::new();
    for path in sources() {
        if let Ok(name) = path.strip_prefix(root().join(source_dir)) {
            files.insert(name.display().to_string(), std::fs::read_to_string(&path).unwrap());
        }
    }
    files
}

fn module_of(file: &str) -> ItemPath<'_> {
    file.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect()
}

/// Returns the paths that each file but `lib.rs` names. What `lib.rs` re-exports is replaced by its origin.
fn paths_by_file(files: &SourceFiles) -> BTreeMap<&str, Vec<ItemPath<'_>>> {
    let modules: BTreeSet<&str> = files.keys().map(|file| module_of(file)[0]).collect();
    let mut reexports = find_paths(&[], &files["lib.rs"]);
    assert!(reexports.iter().all(|path| path.name != "*"), "a glob in lib.rs would hide dependencies");
    reexports.retain(|path| !modules.contains(path.name));

    let mut paths_by_file = BTreeMap::new();
    for (file, source) in files.iter().filter(|(file, _)| *file != "lib.rs") {
        let mut paths = Vec::new();
        for path in find_paths(&module_of(file), source) {
            match reexports.iter().find(|reexport| path.segments.first() == Some(&reexport.name)) {
                Some(reexport) => paths.push([&reexport.segments[..], &path.segments[1..]].concat()),
                None => paths.push(path.segments),
            }
        }
        paths_by_file.insert(file.as_str(), paths);
    }
    paths_by_file
}

fn find_violations(table: &FolderTable, files: &SourceFiles) -> Vec<String> {
    let mut violations = BTreeSet::new();
    let mut allowed_by_folder = BTreeMap::new();
    for (folder, allowed) in table {
        if let Some(later) = allowed.iter().find(|used| !allowed_by_folder.contains_key(*used)) {
            violations.insert(format!("{later} must precede {folder} in the table"));
        }
        if !files.keys().any(|file| module_of(file)[0] == *folder) {
            violations.insert(format!("{folder} is in the table but does not exist"));
        }
        allowed_by_folder.insert(*folder, *allowed);
    }

    for (file, paths) in paths_by_file(files) {
        let folder = module_of(file)[0];
        let Some(allowed) = allowed_by_folder.get(folder) else {
            violations.insert(format!("{folder} is not in the table"));
            continue;
        };
        for path in paths {
            match path[..] {
                [] | ["*"] => {
                    violations.insert(format!("{file} must not import the whole crate"));
                }
                [used, ..] if used != folder && allowed_by_folder.contains_key(used) && !allowed.contains(&used) => {
                    violations.insert(format!("{file} must not use {used}"));
                }
                _ => {}
            }
        }
    }
    violations.into_iter().collect()
}

/// Returns the modules within folders that are on a cycle or depend on one. A module includes its submodules.
fn find_cyclic_modules(files: &SourceFiles) -> Vec<String> {
    let mut remaining: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (file, paths) in paths_by_file(files) {
        let [folder, module, ..] = module_of(file)[..] else { continue };
        let siblings = paths.iter().filter(|path| path.len() >= 2 && path[0] == folder && path[1] != module);
        remaining.entry(format!("{folder}::{module}")).or_default().extend(siblings.map(|path| path[..2].join("::")));
    }
    loop {
        let modules: BTreeSet<String> = remaining.keys().cloned().collect();
        remaining.retain(|_, used| !used.is_disjoint(&modules));
        if remaining.len() == modules.len() {
            return modules.into_iter().collect();
        }
    }
}

#[test]
fn dependencies_between_folders_point_in_one_direction() {
    for (source_dir, table) in CRATES {
        let violations = find_violations(table, &read_crate(source_dir));
        assert!(violations.is_empty(), "in {source_dir}: {violations:#?}");
    }
}

#[test]
fn no_folder_of_the_node_contains_an_import_cycle() {
    let modules = find_cyclic_modules(&read_crate("node/src"));
    assert!(modules.is_empty(), "there is a cycle among {modules:#?}");
}

/// Replicas learn of a new schema at different times, so bytes that depended on it would differ between them.
#[test]
fn the_state_machines_of_shards_do_not_read_the_schema() {
    for (file, source) in read_crate("node/shard/src") {
        let mut words = source.split(|letter: char| !letter.is_alphanumeric());
        let names_schema = words.any(|word| ["Schema", "EventType", "FeedbackKind"].contains(&word));
        assert!(!names_schema, "{file} reads the schema; interpret events in node/feedback");
    }
}

const EXAMPLE_FOLDERS: &FolderTable = &[("low", &[]), ("high", &["low"])];

/// Returns a crate that follows [`EXAMPLE_FOLDERS`], with one more file.
fn example_crate_with(file: &str, source: &str) -> SourceFiles {
    let files = [
        ("lib.rs", "mod high; mod low; pub use high::{Service, Task as Job}; fn helper() {}"),
        ("high.rs", "use crate::low::a::Replica;"),
        ("low/b.rs", "use super::a::Replica;"),
        (file, source),
    ];
    files.map(|(file, source)| (file.to_owned(), source.to_owned())).into()
}

#[test]
fn a_forbidden_dependency_is_found_in_every_spelling() {
    for source in [
        "use crate::high::Service;",
        "use crate::{low::{self, b as c}, high};",
        "use super::super::high::*;",
        "use crate::Service;",
        "fn f() { crate::Job::new(); }",
        "fn f() { crate::helper::<crate::high::Service>(); }",
        "mod inner { fn f() {} use super::super::super::high; }",
        "mod inner {} use super::super::high;",
        r#"fn f<'a>(_: &'a u8) { g('"', '\'', '{', "//", r"\", crate::high::LIMIT); }"#,
    ] {
        let violations = find_violations(EXAMPLE_FOLDERS, &example_crate_with("low/a.rs", source));
        assert_eq!(violations, ["low/a.rs must not use high"], "{source}");
    }
}

#[test]
fn comments_strings_and_namesakes_are_no_dependencies() {
    for source in [
        "/// See [`crate::high`].\n/* crate::high */",
        r##"const TEXTS: [&str; 2] = ["\" crate::high", r#"" crate::high"#];"##,
        "pub(crate) use other_crate::high; use super::high; use crate::helper;",
        "mod tests { use super::super::*; }",
    ] {
        let violations = find_violations(EXAMPLE_FOLDERS, &example_crate_with("low/a.rs", source));
        assert!(violations.is_empty(), "{source}: {violations:?}");
    }
}

#[test]
fn an_unlisted_folder_a_glob_of_the_crate_and_cycles_are_found() {
    let unlisted = example_crate_with("new/mod.rs", "");
    assert_eq!(find_violations(EXAMPLE_FOLDERS, &unlisted), ["new is not in the table"]);
    let glob = example_crate_with("low/mod.rs", "use super::*;");
    assert_eq!(find_violations(EXAMPLE_FOLDERS, &glob), ["low/mod.rs must not import the whole crate"]);

    let cyclic = example_crate_with("low/a.rs", "use crate::low::b;");
    assert_eq!(find_cyclic_modules(&cyclic), ["low::a", "low::b"]);
    let cyclic_table: &FolderTable = &[("low", &["high"]), ("high", &["low"])];
    assert_eq!(find_violations(cyclic_table, &cyclic), ["high must precede low in the table"]);
}
