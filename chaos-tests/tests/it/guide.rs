//! Runs the commands of a guide against a new cluster.

use docent_chaos::docs;
use docent_chaos::test_cluster::{self, TestCluster, TestClusterOptions};
use std::process::Command;

/// Runs the code blocks of a guide in order. Each step gives a block's name, the texts that it must print, and those
/// that it must not. A block named `mistake` must fail.
pub(crate) fn run(document: &str, steps: &[(&str, &[&str], &[&str])]) {
    let blocks = docs::code_blocks(document).unwrap();
    assert!(blocks.iter().map(|block| &block.name).eq(steps.iter().map(|(name, ..)| name)));
    let cluster = TestCluster::start(&TestClusterOptions { coordinators: 1, ..TestClusterOptions::default() }).unwrap();
    let path = format!(
        "{}:{}",
        test_cluster::docent_binary().unwrap().parent().unwrap().display(),
        std::env::var("PATH").unwrap()
    );
    let node = &cluster.addresses()[0];
    for (block, (name, wanted, unwanted)) in blocks.iter().zip(steps) {
        let mut shell = Command::new("bash");
        shell.args(["-euo", "pipefail", "-c", &block.text.replace("127.0.0.1:7501", node)]);
        let output = shell.current_dir(cluster.dir()).env("PATH", &path).env("DOCENT_NODES", node).output().unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        let words = printed.split_whitespace().collect::<Vec<_>>().join(" ");
        let is_right =
            wanted.iter().all(|part| words.contains(part)) && !unwanted.iter().any(|part| words.contains(part));
        assert!(
            is_right && output.status.success() == (*name != "mistake"),
            "{name}: {wanted:?}, {unwanted:?}\n{printed}"
        );
    }
}
