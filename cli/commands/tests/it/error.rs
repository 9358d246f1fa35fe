//! The unit tests of `src/error.rs`.

use docent_backup::error::BackupError;
use docent_commands::error::{CliError, ExitStatusCode};
use docent_object_storage::Location;
use docent_types::{Error, ErrorKind};
use std::path::Path;

#[test]
fn a_backup_exits_as_unreachable_for_the_cluster_but_not_for_a_bucket() {
    let no_leader = BackupError::from(Error::new(ErrorKind::Unavailable, "no leader"));
    let failure = CliError::from(no_leader.with_hint("run it again"));
    assert_eq!(failure.exit_code, ExitStatusCode::Unreachable);
    assert_eq!(failure.hint.as_deref(), Some("run it again"));

    let outage = std::io::Error::from(std::io::ErrorKind::NotConnected);
    let failure = CliError::from(BackupError::storage("read", &Location::from(Path::new("b")), &outage));
    assert_eq!((failure.exit_code, failure.error.kind), (ExitStatusCode::Failed, ErrorKind::Unavailable));
}

#[test]
fn an_error_names_its_field_and_the_next_step() {
    let failure = CliError::from(Error::invalid("n", "must be 1 to 1000"));
    assert_eq!((failure.exit_code, failure.to_string().as_str()), (ExitStatusCode::Failed, "n: must be 1 to 1000"));
    let failure = CliError::from(Error::new(ErrorKind::Unavailable, "users/3 has no leader"));
    assert_eq!(failure.exit_code, ExitStatusCode::Unreachable);
    assert!(failure.to_string().contains("docent status --wait"), "{failure}");
}
