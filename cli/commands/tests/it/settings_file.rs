//! The unit tests of `src/settings_file.rs`.

use docent_commands::settings_file::read;
use std::path::Path;

#[test]
fn an_endless_file_is_refused() {
    assert!(read(Path::new("/dev/zero")).unwrap_err().to_string().contains("larger than 8 MiB"));
}
