//! Checks that the simulation is deterministic and that Docent's guarantees hold in it. These tests run a few seeds,
//! and `make chaos` runs hundreds.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod calendar;
mod serving_groups;

use docent_sim::batch::{check_determinism, run_batch, run_seed};
use docent_sim::theme::{FaultTheme, nth_seed, nth_seed_with_collections};
use std::path::Path;

fn program() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_docent-sim"))
}

fn assert_seeds_pass(seeds: &[u64]) {
    let output = std::sync::Mutex::new(String::new());
    let print_line = |line: &str| {
        let mut output = output.lock().unwrap();
        output.push_str(line);
        output.push('\n');
    };
    let summary = run_batch(program(), seeds, 2, &print_line).unwrap();
    assert!(summary.is_pass(), "{}", output.lock().unwrap());
}

#[test]
fn the_seed_determines_the_trace() {
    let report = check_determinism(program(), 7).unwrap();
    assert!(
        report.trace_lines > 10_000,
        "the trace has only {} lines, which is too few to compare two runs",
        report.trace_lines
    );
    assert_ne!(run_seed(program(), 15, None).unwrap().trace, report.trace);
}

#[test]
fn guarantees_hold_under_crashes_power_loss_and_partitions() {
    assert_seeds_pass(&[1, 7, 8]);
}

#[test]
fn a_recovery_from_each_loss_of_the_coordinators_loses_nothing_and_revives_nothing() {
    assert_seeds_pass(&[1, 2, 6].map(|nth| nth_seed(FaultTheme::Disasters, nth)));
}

#[test]
fn collections_with_the_same_ids_keep_every_guarantee_under_partitions_and_a_disaster() {
    assert_seeds_pass(&[3, 9].map(nth_seed_with_collections));
}

#[test]
fn every_regression_seed_passes() {
    let text = include_str!("../../regressions.txt");
    let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
    let seeds: Vec<u64> = lines.filter(|line| !line.is_empty()).map(|line| line.parse().unwrap()).collect();
    if !seeds.is_empty() {
        assert_seeds_pass(&seeds);
    }
}
