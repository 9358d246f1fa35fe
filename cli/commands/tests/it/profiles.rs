//! The unit tests of `src/profiles.rs`.

use docent_commands::profiles::{ProfileFile, replace};
use std::os::unix::fs::PermissionsExt;

#[test]
fn a_malformed_or_exposed_file_is_refused_without_quoting_it() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("profiles.toml");
    replace(&path, "[profiles.a]\nnodes = \"docent_sk_fake\"\n").unwrap();
    let message = ProfileFile::read_from(&path).err().unwrap().to_string();
    assert!(message.contains("line 2") && !message.contains("docent_sk_"), "{message}");

    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).unwrap();
    assert!(ProfileFile::read_from(&path).err().unwrap().to_string().contains("chmod 600"));
}
