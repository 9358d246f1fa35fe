//! The unit tests of `src/output_file.rs`.

use docent_commands::output_file::OutputFile;
use docent_object_storage::Location;
use std::io;

#[test]
fn a_file_appears_only_when_it_is_complete() {
    let dir = tempfile::tempdir().unwrap();
    let location = Location::from(dir.path()).join("out.jsonl");
    let mut target = OutputFile::open(Some(&location)).unwrap();
    target.write(|out| out.write_all(b"half")).unwrap();
    drop(target);
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    let mut target = OutputFile::open(Some(&location)).unwrap();
    target.write(|out| out.write_all(b"whole")).unwrap();
    target.finish().unwrap();
    assert_eq!(location.read_up_to(100).unwrap(), b"whole");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[test]
fn a_failed_write_names_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let folder = Location::from(dir.path());
    let mut target = OutputFile::open(Some(&folder.join("out"))).unwrap();
    let failure = target.write(|_| Err(io::Error::other("disk full"))).unwrap_err();
    assert!(failure.to_string().contains("disk full") && failure.to_string().contains("out"), "{failure}");
    assert!(OutputFile::open(Some(&folder.join("no/such/dir"))).is_err());
}
