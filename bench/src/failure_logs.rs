//! Keeps the members' logs of a check that fails, because a failure after half an hour may not repeat.

use anyhow::{Context, Result};
use std::fs;
use std::path::Path;

const PARENT_DIR: &str = "target/failure-logs";

/// Runs `check` with a new folder for its logs. The folder is deleted only if the check passes, and otherwise also gets
/// the error.
pub(crate) fn run_with_log_dir(name: &str, check: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    run_below(Path::new(PARENT_DIR), name, check)
}

fn run_below(parent_dir: &Path, name: &str, check: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
    fs::create_dir_all(parent_dir).with_context(|| format!("cannot create {}", parent_dir.display()))?;
    let log_dir = tempfile::Builder::new().prefix(&format!("{name}-")).tempdir_in(parent_dir)?.keep();
    let Err(error) = check(&log_dir) else { return Ok(fs::remove_dir_all(&log_dir)?) };
    // A full disk must not hide the check's own error.
    let _ignored = fs::write(log_dir.join("error.txt"), format!("{error:#}\n"));
    Err(error.context(format!("the check failed, and its logs are in {}", log_dir.display())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::ensure;

    #[test]
    fn only_a_failed_check_leaves_its_logs_and_its_error() {
        let parent_dir = tempfile::tempdir().unwrap();
        let run = |passes: bool| {
            run_below(parent_dir.path(), "soak", |log_dir| {
                fs::write(log_dir.join("node-1.log"), passes.to_string())?;
                ensure!(passes, "an event was lost");
                Ok(())
            })
        };
        let error = run(false).unwrap_err();
        run(true).unwrap();

        let kept: Vec<_> = fs::read_dir(parent_dir.path()).unwrap().map(|entry| entry.unwrap().path()).collect();
        let [log_dir] = &kept[..] else { panic!("{kept:?}") };
        assert!(error.to_string().ends_with(log_dir.to_str().unwrap()), "{error}");
        let read = |name| fs::read_to_string(log_dir.join(name)).unwrap();
        assert_eq!([read("node-1.log"), read("error.txt")], ["false", "an event was lost\n"]);
    }
}
