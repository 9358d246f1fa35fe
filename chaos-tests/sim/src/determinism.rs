//! Makes the process deterministic by re-executing it with seeded randomness, frozen clocks and fixed memory addresses.
//!
//! A shim (`shim/determinism.c`), compiled with `cc` on first use and preloaded, intercepts the calls for time and
//! randomness. It also disables address space randomization, because some hashers derive their seed from addresses.

use anyhow::{Context, Result, bail};
use parking_lot::Mutex;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

const SHIM_SOURCE: &str = include_str!("../shim/determinism.c");
/// The environment variable that passes the seed to a process that runs with the shim.
const SEED_ENV_VAR: &str = "DOCENT_SIM_SEED";

/// Returns true if this process is already running with the shim and this `seed`.
pub fn is_active(seed: u64) -> bool {
    std::env::var(SEED_ENV_VAR).is_ok_and(|given| given == seed.to_string()) && std::env::var_os("LD_PRELOAD").is_some()
}

/// Returns a command that runs `program` with the shim preloaded and seeded with `seed`.
///
/// # Errors
/// Fails if there is no C compiler, or if the shim cannot be compiled or written.
pub fn deterministic_command(program: &Path, seed: u64) -> Result<Command> {
    let mut command = Command::new(program);
    // Clear the environment, so that the run is the same on every machine and in every shell.
    command.env_clear();
    for variable in ["PATH", "HOME", "TMPDIR", "DOCENT_SABOTAGE", "RUST_BACKTRACE"] {
        if let Some(value) = std::env::var_os(variable) {
            command.env(variable, value);
        }
    }
    command.env("LD_PRELOAD", compile_shim(&std::env::temp_dir())?).env(SEED_ENV_VAR, seed.to_string());
    Ok(command)
}

/// Re-executes this program with the same arguments and the shim preloaded. Returns only on failure.
///
/// # Errors
/// Fails if [`deterministic_command`] or `exec` fails.
pub fn reexec_with_shim(seed: u64) -> Result<()> {
    let program = std::env::current_exe().context("find the path of this executable")?;
    let error = deterministic_command(&program, seed)?.args(std::env::args_os().skip(1)).exec();
    Err(error).context("re-execute with the determinism shim")
}

/// Compiles the shim into `dir` and returns its path. The library is cached under the hash of its source.
fn compile_shim(dir: &Path) -> Result<PathBuf> {
    /// Serializes compilation, because a batch's threads start together and would use the same temporary file names.
    static COMPILING: Mutex<()> = Mutex::new(());
    let _guard = COMPILING.lock();
    let name = blake3::hash(SHIM_SOURCE.as_bytes()).to_hex();
    let library = dir.join(format!("docent-sim-{}.so", &name[..16]));
    if library.exists() {
        return Ok(library);
    }
    let unique = format!("docent-sim-{}-{}", &name[..16], std::process::id());
    let source = dir.join(format!("{unique}.c"));
    let built = dir.join(format!("{unique}.so"));
    std::fs::write(&source, SHIM_SOURCE).with_context(|| format!("write {}", source.display()))?;
    let compiled: Result<ExitStatus> = Command::new("cc")
        .args(["-shared", "-fPIC", "-O1", "-w", "-o"])
        .args([&built, &source])
        .arg("-ldl")
        .status()
        .context("run cc: the simulation needs a C compiler");
    let _ignored = std::fs::remove_file(&source);
    if !compiled?.success() {
        bail!("cc could not compile the shim of the simulation");
    }
    std::fs::rename(&built, &library).with_context(|| format!("write {}", library.display()))?;
    Ok(library)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_first_runs_all_get_a_compiled_shim() {
        let dir = tempfile::tempdir().unwrap();
        let start = std::sync::Barrier::new(4);
        let get = || {
            start.wait();
            compile_shim(dir.path()).unwrap()
        };
        std::thread::scope(|scope| {
            let runs: Vec<_> = (0..4).map(|_| scope.spawn(get)).collect();
            assert!(runs.into_iter().all(|run| run.join().unwrap().is_file()));
        });
    }
}
