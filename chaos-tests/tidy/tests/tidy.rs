//! Checks the repository's structure: dependencies between crates and folders, third-party crates, and head comments.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod build;
mod documents;
mod folders;
mod links;

use cargo_metadata::{DependencyKind, Metadata, MetadataCommand, Package};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The workspace crates on which each workspace crate may depend.
const EDGES: &[(&str, &[&str])] = &[
    ("docent-types", &[]),
    ("docent-api", &["types"]),
    ("docent-placement", &["types"]),
    ("docent-proto", &["types"]),
    ("docent-proto-generator", &[]),
    ("docent-runtime", &["types"]),
    ("docent-security", &["types", "runtime"]),
    ("docent-object-storage", &["runtime", "security", "types"]),
    ("docent-journal", &["runtime"]),
    ("docent-meta", &["types", "runtime"]),
    ("docent-raft", &["types", "runtime", "journal"]),
    ("docent-rpc", &["types", "runtime", "security", "proto", "raft"]),
    ("docent-client", &["types", "proto"]),
    ("docent-ingest", &["types", "api", "markup", "runtime", "proto", "unpack"]),
    ("docent-unpack", &[]),
    ("docent-markup", &[]),
    ("docent-encoder", &["markup", "runtime", "types"]),
    ("colored", &[]),
    ("docent-shard", &["types", "placement"]),
    ("docent-feedback", &["types", "placement", "shard"]),
    ("docent-store", &["types", "runtime", "shard"]),
    ("docent-console", &[]),
    ("docent-index", &[]),
    ("docent-model", &[]),
    ("docent-train", &["types", "placement", "model", "runtime"]),
    ("docent-serving", &["types", "placement", "proto", "runtime", "shard", "feedback", "index", "rules", "scoring"]),
    ("docent-rules", &["types", "placement"]),
    ("docent-scoring", &["types", "model"]),
    (
        "docent-algorithms",
        &["types", "placement", "proto", "feedback", "index", "markup", "model", "scoring", "serving", "train"],
    ),
    ("docent-pipeline", &["types", "placement", "runtime", "proto", "rules", "scoring"]),
    ("docent-gateway", &["api", "placement", "proto", "rpc", "rules", "runtime", "security", "types"]),
    (
        "docent-handlers",
        &["api", "gateway", "ingest", "placement", "proto", "rpc", "rules", "runtime", "security", "types"],
    ),
    ("docent-recommend", &["api", "gateway", "pipeline", "placement", "proto", "runtime", "security", "types"]),
    ("docent-transport", &["api", "gateway", "handlers", "proto", "recommend", "runtime", "security", "types"]),
    (
        "docent-node",
        &[
            "types",
            "placement",
            "runtime",
            "proto",
            "rpc",
            "raft",
            "journal",
            "meta",
            "shard",
            "feedback",
            "store",
            "index",
            "model",
            "train",
            "serving",
            "algorithms",
            "gateway",
            "security",
            "object-storage",
        ],
    ),
    ("docent-coordinator", &["types", "placement", "runtime", "security", "proto", "rpc", "raft", "journal", "meta"]),
    ("docent-backup", &["api", "client", "placement", "proto", "runtime", "security", "object-storage", "types"]),
    // Without the servers, so that it compiles beside them.
    (
        "docent-commands",
        &[
            "algorithms",
            "api",
            "backup",
            "client",
            "ingest",
            "proto",
            "rules",
            "runtime",
            "security",
            "shard",
            "object-storage",
            "types",
            "unpack",
        ],
    ),
    ("docent-database", &["api", "client", "commands", "ingest", "proto", "runtime", "types"]),
    ("docent-kafka", &["api", "backup", "client", "commands", "ingest", "proto", "runtime", "types"]),
    (
        "docent",
        &[
            "backup",
            "commands",
            "console",
            "coordinator",
            "database",
            "encoder",
            "kafka",
            "node",
            "runtime",
            "security",
            "types",
            "transport",
        ],
    ),
    ("docent-kafka-tests", &[]),
    ("docent-checker", &[]),
    ("docent-tidy", &[]),
    (
        "docent-sim",
        &[
            "types",
            "placement",
            "runtime",
            "proto",
            "rpc",
            "raft",
            "journal",
            "meta",
            "shard",
            "store",
            "gateway",
            "coordinator",
            "node",
            "security",
            "checker",
            "handlers",
            "transport",
        ],
    ),
    ("docent-chaos", &["api", "client", "model", "proto", "runtime", "security", "checker", "types"]),
    ("docent-bench", &["algorithms", "model", "chaos"]),
    (
        "docent-fuzz",
        &[
            "types",
            "model",
            "api",
            "proto",
            "ingest",
            "rules",
            "gateway",
            "security",
            "backup",
            "pipeline",
            "handlers",
            "transport",
        ],
    ),
];

/// Third-party crates, each with the only workspace crates that may depend on it directly.
const OWNERS: &[(&str, &[&str])] = &[
    ("openraft", &["docent-raft"]),
    ("openraft-rt-tokio", &["docent-raft"]),
    ("sled", &["docent-meta"]),
    ("fjall", &["docent-store"]),
    ("lsm-tree", &["docent-store"]),
    ("faiss-sys", &["docent-index"]),
    ("siphasher", &["docent-placement"]),
    ("forust-ml", &["docent-algorithms"]),
    ("peg", &["docent-rules"]),
    ("parquet", &["docent-ingest"]),
    ("calamine", &["docent-unpack"]),
    ("rten-gemm", &["docent-encoder"]),
    ("tokenizers", &["docent-encoder"]),
    ("rusqlite", &["docent-commands"]),
    ("object_store", &["docent-object-storage"]),
    ("mysql_async", &["docent-database"]),
    ("tokio-postgres", &["docent-database"]),
    ("rdkafka", &["docent-kafka"]),
    ("opentelemetry", &["docent-runtime", "docent"]),
    ("opentelemetry_sdk", &["docent"]),
    ("opentelemetry-otlp", &["docent"]),
    ("utoipa", &["docent-api"]),
    ("crc32c", &["docent-algorithms", "docent-journal", "docent-store", "docent-train"]),
    ("axum", &["docent-transport"]),
    ("tower-http", &["docent-transport"]),
    ("clap", &["docent-commands", "docent-bench", "docent-chaos", "docent-sim"]),
    ("anyhow", &["docent", "docent-bench", "docent-chaos", "docent-sim"]),
    ("turmoil", &["docent-sim"]),
    ("stateright", &["docent-checker"]),
    ("aes-siv", &["docent-security"]),
    ("jsonwebtoken", &["docent-security"]),
    ("p256", &["docent-security"]),
    ("rcgen", &["docent-security"]),
    ("prost", &["docent-types", "docent-proto"]),
    ("tonic", &["docent-proto", "docent-rpc", "docent-client", "docent-transport", "docent", "docent-chaos"]),
];

/// Crates that must stay pure: they may not depend on any crate in the next list, even transitively.
const PURE: &[&str] = &[
    "docent-types",
    "docent-api",
    "docent-placement",
    "docent-shard",
    "docent-feedback",
    "docent-index",
    "docent-model",
    "docent-rules",
    "docent-scoring",
];
const IMPURE: &[&str] = &["tokio", "tonic", "openraft", "fjall", "lsm-tree", "sled", "rand", "getrandom", "mio"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(2)
        .expect("chaos-tests/tidy should be inside the workspace")
        .to_owned()
}

/// Returns cargo's metadata for the host platform only, so that crates for other platforms are not downloaded.
fn metadata() -> Metadata {
    let version = Command::new("rustc").arg("-vV").output().unwrap().stdout;
    let version = String::from_utf8(version).unwrap();
    let host = version.lines().find_map(|line| line.strip_prefix("host: ")).unwrap();
    MetadataCommand::new()
        .manifest_path(root().join("Cargo.toml"))
        .other_options(["--locked", "--filter-platform", host].map(String::from))
        .exec()
        .unwrap()
}

fn normal_dependencies(package: &Package) -> BTreeSet<String> {
    let normal = package.dependencies.iter().filter(|dependency| dependency.kind == DependencyKind::Normal);
    normal.map(|dependency| dependency.name.clone()).collect()
}

#[test]
fn crate_edges_are_those_of_the_design() {
    let metadata = metadata();
    let table: BTreeMap<&str, &[&str]> = EDGES.iter().copied().collect();
    let ours: BTreeSet<&str> = table.keys().copied().collect();
    let mut broken = Vec::new();
    for package in metadata.workspace_packages() {
        let Some(allowed) = table.get(package.name.as_str()) else {
            broken.push(format!("{} is not in the table of the design", package.name));
            continue;
        };
        for dependency in normal_dependencies(package) {
            let short = dependency.strip_prefix("docent-").unwrap_or(&dependency);
            if ours.contains(dependency.as_str()) && !allowed.contains(&short) {
                broken.push(format!("{} must not depend on {dependency}", package.name));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn a_crate_with_one_owner_is_named_by_that_owner_alone() {
    let metadata = metadata();
    let mut broken = Vec::new();
    for package in metadata.workspace_packages() {
        let mut named = normal_dependencies(package);
        // faiss-sys is a build dependency that only provides source files, so it has to be added separately.
        named.extend(package.dependencies.iter().map(|each| each.name.clone()).filter(|name| name == "faiss-sys"));
        for (third_party, owners) in OWNERS {
            if named.contains(*third_party) && !owners.contains(&package.name.as_str()) {
                broken.push(format!("{} names {third_party}; only {owners:?} may", package.name));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn pure_crates_stand_on_nothing_impure() {
    let metadata = metadata();
    let resolve = metadata.resolve.as_ref().unwrap();
    let names: BTreeMap<_, _> = metadata.packages.iter().map(|package| (&package.id, package.name.as_str())).collect();
    let below: BTreeMap<_, Vec<_>> = resolve
        .nodes
        .iter()
        .map(|node| {
            let is_normal =
                |dep: &&cargo_metadata::NodeDep| dep.dep_kinds.iter().any(|kind| kind.kind == DependencyKind::Normal);
            (&node.id, node.deps.iter().filter(is_normal).map(|dep| &dep.pkg).collect())
        })
        .collect();
    for pure in PURE {
        let start = metadata.packages.iter().find(|package| package.name.as_str() == *pure).unwrap();
        let mut seen = BTreeSet::new();
        let mut queue = vec![&start.id];
        while let Some(id) = queue.pop() {
            if seen.insert(id) {
                queue.extend(below[id].iter().copied());
            }
        }
        let found: Vec<&str> = seen.iter().map(|id| names[*id]).filter(|name| IMPURE.contains(name)).collect();
        assert!(found.is_empty(), "{pure} must stay pure, but depends on {found:?}");
    }
}

fn sources() -> Vec<PathBuf> {
    fn walk(dir: &Path, found: &mut Vec<PathBuf>) {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            match path.is_dir() {
                true if !["target", "node_modules", "generated"].contains(&name.as_str()) && !name.starts_with('.') => {
                    walk(&path, found)
                }
                false if name.ends_with(".rs") => found.push(path),
                _ => {}
            }
        }
    }
    let mut found = Vec::new();
    walk(&root(), &mut found);
    found.sort();
    assert!(found.len() > 50, "the sources were not found");
    found
}

#[test]
fn every_file_says_what_it_is_for() {
    let mut broken = Vec::new();
    for path in sources() {
        let text = std::fs::read_to_string(&path).unwrap();
        let name = path.strip_prefix(root()).unwrap().display().to_string();
        if !text.starts_with("//!") {
            broken.push(format!("{name} does not open with a //! comment that says what it is for"));
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

/// Binaries without tests have `test = false`, which saves compiling them twice. A test added to one would never run.
#[test]
fn no_test_is_hidden_in_a_binary_that_is_not_tested() {
    let metadata = metadata();
    let sources = sources();
    let mut hidden = Vec::new();
    let targets = metadata.workspace_packages().into_iter().flat_map(|package| &package.targets);
    for target in targets.filter(|target| target.is_bin() && !target.test) {
        let main_file = target.src_path.as_std_path();
        let has_own_folder = main_file.ends_with("main.rs") && !main_file.ends_with("src/main.rs");
        let own_files = if has_own_folder { main_file.parent().unwrap() } else { main_file };
        for path in sources.iter().filter(|path| path.starts_with(own_files)) {
            if std::fs::read_to_string(path).unwrap().contains("#[cfg(test)]") {
                hidden.push(path);
            }
        }
    }
    assert!(hidden.is_empty(), "remove `test = false` from the binaries of {hidden:#?}");
}

/// Libraries save build time with `test = false` and `doctest = false`. A test added to one would never run.
#[test]
fn no_test_or_doctest_is_hidden_in_a_library_that_does_not_run_them() {
    let metadata = metadata();
    let sources = sources();
    let mut hidden = Vec::new();
    let targets = metadata.workspace_packages().into_iter().flat_map(|package| &package.targets);
    for library in targets.filter(|target| target.is_lib()) {
        let dir = library.src_path.as_std_path().parent().unwrap();
        for path in sources.iter().filter(|path| path.starts_with(dir) && !path.starts_with(dir.join("bin"))) {
            let text = std::fs::read_to_string(path).unwrap();
            if !library.test && has_test(&text) {
                hidden.push(format!("{}: move its tests to tests/it", path.display()));
            }
            if !library.doctest && has_doctest(&text) {
                hidden.push(format!("{}: remove `doctest = false` from its crate", path.display()));
            }
        }
    }
    assert!(hidden.is_empty(), "{hidden:#?}");
}

fn has_test(source: &str) -> bool {
    let attributes = ["#[test]", "#[tokio::test", "#[cfg(test)]"];
    source.lines().any(|line| attributes.iter().any(|attribute| line.trim_start().starts_with(attribute)))
}

/// Returns true if a doc comment has a fenced block that rustdoc would compile.
fn has_doctest(source: &str) -> bool {
    let lines = source.lines().map(str::trim_start);
    let doc_lines = lines.filter_map(|line| line.strip_prefix("///").or(line.strip_prefix("//!")));
    let mut opening_fences = doc_lines.filter_map(|line| line.trim().strip_prefix("```")).step_by(2);
    let rust_tags = ["", "rust", "no_run", "should_panic", "compile_fail"];
    opening_fences.any(|tags| tags.split(',').any(|tag| rust_tags.contains(&tag.trim())))
}

#[test]
fn tests_and_doctests_are_recognized() {
    assert!(has_test("    #[tokio::test(start_paused = true)]\n    async fn f() {}"));
    assert!(!has_test("/// Call it from a `#[test]`."));
    assert!(has_doctest("//! ```text\n//! ```\n    /// ```\n    /// f();\n    /// ```"));
    assert!(has_doctest("/// ```no_run\n/// f();\n/// ```"));
    assert!(!has_doctest("//! ```toml\n//! a = 1\n//! ```"));
}

#[test]
fn unsafe_code_is_in_the_faiss_wrapper_and_the_kernels_alone() {
    let allowed =
        ["node/index/src/hnsw/", "node/index/src/ivf/fast_scan.rs", "node/index/src/exact/", "node/model/src/kernel/"];
    let mut broken = Vec::new();
    for path in sources() {
        let name = path.strip_prefix(root()).unwrap().display().to_string();
        let text = std::fs::read_to_string(&path).unwrap();
        let code = text.lines().map(str::trim).filter(|line| !line.starts_with("//"));
        let has_unsafe = code
            .clone()
            .any(|line| line.starts_with("unsafe ") || line.contains(" unsafe {") || line.contains("unsafe fn"));
        if has_unsafe && !allowed.iter().any(|prefix| name.starts_with(prefix)) && !name.ends_with("tidy.rs") {
            broken.push(name);
        }
    }
    assert!(broken.is_empty(), "unsafe code outside its folders: {broken:#?}");
}

/// Only `node/algorithms` and `node/model` may mention a specific algorithm.
#[test]
fn training_serving_and_the_gateway_name_no_algorithm() {
    let folders = [
        "node/train/src/",
        "node/serving/src/",
        "node/rules/src/",
        "node/pipeline/src/",
        "node/gateway/src/",
        "node/gateway/handlers/src/",
        "node/gateway/recommend/src/",
        "node/gateway/transport/src/",
        "node/src/",
        "coordinator/src/",
        "cluster/types/src/",
        "proto/src/",
    ];
    let names = ["ials", "softmax", "graph", "blend", "transitions", "hybrid"];
    let mut broken = Vec::new();
    for path in sources() {
        let name = path.strip_prefix(root()).unwrap().display().to_string();
        if !folders.iter().any(|folder| name.starts_with(folder)) {
            continue;
        }
        let text = std::fs::read_to_string(&path).unwrap().to_lowercase();
        let mut words = text.split(|letter: char| !letter.is_alphanumeric());
        broken.extend(words.find(|word| names.contains(word)).map(|word| format!("{name}: {word}")));
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn the_architecture_page_has_at_most_4_500_words() {
    let text = std::fs::read_to_string(root().join("ARCHITECTURE.md")).unwrap();
    let word_count = text.split_whitespace().count();
    assert!(word_count <= 4_500, "ARCHITECTURE.md has {word_count} words; move a section to its crate's README.md");
}

#[test]
fn no_file_in_the_repository_is_large() {
    let listed = std::process::Command::new("git").args(["ls-files", "-z"]).current_dir(root()).output().unwrap();
    let names = String::from_utf8(listed.stdout).unwrap();
    let large: Vec<&str> = names
        .split('\0')
        .filter(|name| !name.is_empty())
        .filter(|name| std::fs::metadata(root().join(name)).is_ok_and(|meta| meta.len() > 512 << 10))
        .collect();
    assert!(large.is_empty(), "large files, such as data sets or binaries, must not be committed: {large:?}");
}

/// The feature that compiles the planted bugs must be requested explicitly. No default feature, dependency, ordinary
/// make target or CI script may enable it.
#[test]
fn planted_bugs_are_in_no_ordinary_build() {
    let metadata = metadata();
    let mut broken = Vec::new();
    let mut carriers = 0;
    for package in metadata.workspace_packages() {
        carriers += usize::from(package.features.contains_key("sabotage"));
        let mut seen = BTreeSet::new();
        let mut queue = vec!["default".to_owned()];
        while let Some(feature) = queue.pop() {
            if feature.contains("sabotage") {
                broken.push(format!("a default feature of {} leads to {feature}", package.name));
            }
            if seen.insert(feature.clone()) {
                queue.extend(package.features.get(&feature).into_iter().flatten().cloned());
            }
        }
        let asks = package.dependencies.iter().filter(|dependency| dependency.features.iter().any(|f| f == "sabotage"));
        broken.extend(asks.map(|dependency| format!("{} asks for the sabotage of {}", package.name, dependency.name)));
    }
    assert!(carriers >= 2, "too few crates declare the sabotage feature, so `make sabotage` would prove nothing");
    let makefile = std::fs::read_to_string(root().join("Makefile")).unwrap();
    for recipe in ["build", "demo", "test-unit", "test", "check"] {
        let text = makefile.split(&format!("\n{recipe}:")).nth(1).unwrap();
        let text = text.split("\n\n").next().unwrap();
        if text.contains("sabotage") || text.contains("--all-features") {
            broken.push(format!("`make {recipe}` builds planted bugs"));
        }
    }
    let cargo_config = Some(".cargo/config.toml").filter(|file| root().join(file).exists());
    for file in [".ci/run", ".ci/setup", ".config/nextest.toml"].into_iter().chain(cargo_config) {
        if std::fs::read_to_string(root().join(file)).unwrap().to_lowercase().contains("sabotage") {
            broken.push(format!("{file} names planted bugs"));
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn planted_bugs_are_patches_that_still_apply() {
    let mut all_patches = String::new();
    for entry in std::fs::read_dir(root().join("chaos-tests/planted-bugs")).unwrap() {
        let path = entry.unwrap().path();
        let check = Command::new("git").args(["apply", "--check"]).arg(&path).current_dir(root()).output().unwrap();
        assert!(
            check.status.success(),
            "{} no longer applies; chaos-tests/README.md says how to repair it:\n{}",
            path.display(),
            String::from_utf8_lossy(&check.stderr)
        );
        all_patches += &std::fs::read_to_string(&path).unwrap();
    }

    let registry = std::fs::read_to_string(root().join("cluster/types/src/sabotage.rs")).unwrap();
    let (_, after_start) = registry.split_once("\nbugs! {\n").unwrap();
    let (bug_list, _) = after_start.split_once("\n}").unwrap();
    for line in bug_list.lines() {
        let variant = line.split_whitespace().next().unwrap();
        assert!(all_patches.contains(&format!("Bug::{variant}")), "no patch plants the bug {variant}");
    }
}

#[test]
fn product_code_contains_no_planted_bug() {
    let mut offenders = Vec::new();
    for path in sources() {
        let name = path.strip_prefix(root()).unwrap().display().to_string();
        if name.starts_with("chaos-tests/") || name == "cluster/types/src/sabotage.rs" {
            continue;
        }
        let text = std::fs::read_to_string(&path).unwrap();
        if text.contains("is_active(Bug::") || text.contains("is_active(PlantedBug::") {
            offenders.push(name);
        }
    }
    assert!(offenders.is_empty(), "move these planted bugs to chaos-tests/planted-bugs: {offenders:#?}");
}
