//! The unit tests of `src/commands/demo.rs`.

use docent_commands::commands::demo::{DemoArgs, DemoDirectory};

fn default_args() -> DemoArgs {
    DemoArgs { data: None, keep: false, data_dir: None, base_port: None, dim: None, user: None }
}

#[test]
fn a_temporary_directory_is_removed() {
    let directory = DemoDirectory::new(&default_args());
    assert!(directory.dir.starts_with(std::env::temp_dir()));
    std::fs::create_dir_all(&directory.dir).unwrap();
    let dir = directory.dir.clone();
    drop(directory);
    assert!(!dir.exists());
}

#[test]
fn a_directory_that_the_user_named_is_kept() {
    let given_dir = tempfile::tempdir().unwrap();
    drop(DemoDirectory::new(&DemoArgs { data_dir: Some(given_dir.path().to_owned()), ..default_args() }));
    assert!(given_dir.path().exists());
}
