//! Links the allocator's options, and records what `docent --version` reports about the build: its commit, and whether
//! it is unoptimized, as by `make demo`.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    link_allocator_options();
    println!("cargo::rustc-check-cfg=cfg(unoptimised)");
    if std::env::var("OPT_LEVEL").is_ok_and(|level| level == "0") {
        println!("cargo::rustc-cfg=unoptimised");
    }

    // The variable is for builds from a copy of the sources, as in a container.
    println!("cargo::rerun-if-env-changed=DOCENT_COMMIT");
    let from_variable = std::env::var("DOCENT_COMMIT").ok().filter(|commit| !commit.is_empty());
    let commit = from_variable.or_else(checked_out_commit).unwrap_or_else(|| "unknown".to_owned());
    let abbreviated: String = commit.chars().take(12).collect();
    println!("cargo::rustc-env=DOCENT_BUILD_COMMIT={abbreviated}");
}

/// Compiles jemalloc's options and links them as an object file. From an archive the linker would not take them,
/// because jemalloc has a weak default for their symbol.
fn link_allocator_options() {
    let source = "src/allocator_options.c";
    println!("cargo::rerun-if-changed={source}");
    for object in cc::Build::new().file(source).compile_intermediates() {
        println!("cargo::rustc-link-arg-bins={}", object.display());
    }
}

/// Returns the hash of the checkout's commit, and has cargo run this script again when that changes.
fn checked_out_commit() -> Option<String> {
    // A copy of the sources may lie inside another repository, whose commit says nothing about it.
    if !Path::new("../.git").exists() {
        return None;
    }
    let head_log = run_git(&["rev-parse", "--git-path", "logs/HEAD"])?;
    // Naming a file that does not exist would rebuild the crate every time.
    if Path::new(&head_log).exists() {
        println!("cargo::rerun-if-changed={head_log}");
    }
    run_git(&["rev-parse", "HEAD"])
}

/// Returns the output of a Git command, or `None` if it fails or Git is not installed.
fn run_git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
