//! The libFuzzer binary. `DOCENT_FUZZ_TARGET` names the target; `make fuzz` builds and runs it.

#![no_main]

use docent_fuzz::FuzzTarget;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use std::sync::LazyLock;

/// The limit on processor time is this base plus an amount for each byte of the input. The build is instrumented and
/// mostly unoptimised, so these are generous for linear work; quadratic work on a repeated input exceeds them.
const BASE_MICROSECONDS: i64 = 100_000;
const MICROSECONDS_PER_BYTE: i64 = 50;

static TARGET: LazyLock<&FuzzTarget> = LazyLock::new(|| {
    let name = std::env::var("DOCENT_FUZZ_TARGET").unwrap_or_default();
    let target = docent_fuzz::TARGETS.iter().find(|target| target.name == name);
    target.expect("DOCENT_FUZZ_TARGET must name a folder of chaos-tests/fuzz/seeds")
});

/// The processor time of this thread in user mode. Unlike the wall clock, it does not depend on the machine's load.
fn cpu_microseconds() -> i64 {
    let usage = getrusage(UsageWho::RUSAGE_THREAD).expect("Linux reports the usage of a thread");
    usage.user_time().num_microseconds()
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let input = docent_fuzz::expand(input);
    let started = cpu_microseconds();
    TARGET.check(&input);
    let spent = cpu_microseconds() - started;
    let allowed = BASE_MICROSECONDS + MICROSECONDS_PER_BYTE * input.len() as i64;
    assert!(spent <= allowed, "{} bytes took {spent} µs of processor time, but the limit is {allowed} µs", input.len());
});
