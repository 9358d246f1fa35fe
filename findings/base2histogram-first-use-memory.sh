#!/usr/bin/env bash
# base2histogram 0.2.3, which openraft 0.10.0-alpha.37 uses for the statistics of each Raft group.
#
# The first histogram of a process builds the bucket tables of all 16 widths, although it needs only the small table of
# its own width. They stay resident. A process with one Raft group therefore pays for them, and further groups do not.
#
# Output seen:
#   first histogram: 25 MiB; 100 more: 0 MiB
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
mkdir src
cat >Cargo.toml <<'EOF'
[package]
name = "finding"
edition = "2024"

[dependencies]
base2histogram = "=0.2.3"
EOF
cat >src/main.rs <<'EOF'
use base2histogram::Histogram;

fn resident_kib() -> i64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("RssAnon:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

/// Returns the MiB by which the process grows when it creates `count` histograms of the default width.
fn cost_mib(count: usize) -> i64 {
    let before = resident_kib();
    let _histograms: Vec<Histogram> = (0..count).map(|_| Histogram::new()).collect();
    (resident_kib() - before) / 1024
}

fn main() {
    let first = cost_mib(1);
    let further = cost_mib(100);
    println!("first histogram: {first} MiB; 100 more: {further} MiB");
    assert!(first >= 20 && further <= 2, "the behaviour has changed");
}
EOF
cargo run --quiet
