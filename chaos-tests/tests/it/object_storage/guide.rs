//! Runs the commands of `docs/object-storage.md`.

use super::{TestBucket, start_small_cluster};
use docent_chaos::docs;

#[test]
fn the_commands_of_the_guide_succeed() {
    let bucket = TestBucket::create();
    let cluster = start_small_cluster();
    cluster.run_cli(&["import", "generated", "--users", "20", "--items", "200", "--events", "400"]).unwrap();
    let mut printed = String::new();
    for block in docs::code_blocks("docs/object-storage.md").unwrap().iter().filter(|block| block.name != "skip") {
        for line in block.text.replace("s3://lake/", &bucket.url("")).lines() {
            let arguments: Vec<&str> = line.strip_prefix("docent ").unwrap().split(' ').collect();
            printed += &bucket.run(&cluster, &arguments);
        }
    }
    assert!(printed.contains("verified"), "{printed}");
}
