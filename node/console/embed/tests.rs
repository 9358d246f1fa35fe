//! Checks, without Node.js, that the embedded bundle was built from the current sources and is small enough.

use super::*;
use flate2::Compression;
use flate2::write::GzEncoder;
use std::io::Write;
use std::path::{Path, PathBuf};

/// The files and folders that the bundle is built from, relative to the repository's root.
const SOURCES: [&str; 9] = [
    "clients/typescript/src",
    "node/console/build",
    "node/console/index.html",
    "node/console/package-lock.json",
    "node/console/package.json",
    "node/console/public",
    "node/console/src",
    "node/console/tsconfig.json",
    "node/console/vite.config.ts",
];
const MAX_FIRST_LOAD_BYTES: usize = 300 << 10;
/// The script for the pages of shops, which the console does not load.
const ROW_SCRIPT: &str = "row.js";

/// Returns the files at or below `path`, apart from tests and hidden files.
fn list_source_files(path: &Path) -> Vec<PathBuf> {
    let name = path.file_name().unwrap().to_string_lossy();
    if !path.exists() || name.starts_with('.') || name.contains(".test.") {
        return Vec::new();
    }
    if path.is_file() {
        return vec![path.to_owned()];
    }
    path.read_dir().unwrap().flat_map(|entry| list_source_files(&entry.unwrap().path())).collect()
}

fn sha256_hex(bytes: &[u8]) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

fn compressed_size(contents: &[u8]) -> usize {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(contents).unwrap();
    encoder.finish().unwrap().len()
}

#[test]
fn the_bundle_was_built_from_the_current_sources() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap();
    let listing = BUNDLE.get_file(SOURCE_HASHES_FILE).unwrap().contents_utf8().unwrap();
    let mut recorded_hashes = BTreeMap::new();
    for line in listing.lines() {
        let (hash, path) = line.split_once("  ").expect("each line should be in the format of sha256sum");
        recorded_hashes.insert(root.join(path), hash);
    }

    let mut differences = Vec::new();
    for (path, recorded_hash) in &recorded_hashes {
        match std::fs::read(path) {
            Ok(contents) if sha256_hex(&contents) == *recorded_hash => {}
            Ok(_) => differences.push(format!("{} has changed", path.display())),
            Err(error) => differences.push(format!("{} cannot be read: {error}", path.display())),
        }
    }
    for path in SOURCES.iter().flat_map(|source| list_source_files(&root.join(source))) {
        if !recorded_hashes.contains_key(&path) {
            differences.push(format!("{} is new", path.display()));
        }
    }
    assert!(
        differences.is_empty(),
        "the console's bundle is stale; run `npm ci && npm run build` in node/console and commit dist: {differences:#?}"
    );
}

/// All scripts and style sheets count, so the limit holds for whichever view is opened first.
#[test]
fn the_first_load_is_at_most_300_kib_compressed() {
    let mut files = files();
    files.remove(ROW_SCRIPT);
    // No view loads this reader before somebody drops a Parquet file.
    files.retain(|path, _| !path.starts_with("assets/parquet-"));
    assert!(files.contains_key("index.html"));
    let mut compressed_bytes = 0;
    for (path, contents) in files {
        if [".html", ".js", ".css", ".svg", ".woff2"].iter().any(|extension| path.ends_with(extension)) {
            compressed_bytes += compressed_size(contents);
        }
    }
    assert!(compressed_bytes <= MAX_FIRST_LOAD_BYTES, "the first load has {compressed_bytes} bytes");
}

#[test]
fn the_row_is_at_most_10_kb_compressed() {
    let compressed_bytes = compressed_size(files()[ROW_SCRIPT]);
    assert!(compressed_bytes <= 10_000, "{ROW_SCRIPT} has {compressed_bytes} bytes");
}
