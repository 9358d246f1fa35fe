//! Runs the commands of a guide against a new cluster.

use crate::support::start_cluster;
use docent_chaos::credentials;
use docent_chaos::docs;
use docent_chaos::test_cluster;
use std::process::Command;

/// Runs the code blocks of a guide in order. Each step gives a block's name, the texts that it must print, and those
/// that it must not. A block named `mistake` must fail.
pub(crate) fn run(document: &str, steps: &[(&str, &[&str], &[&str])]) {
    let blocks = docs::code_blocks(document).unwrap();
    assert!(blocks.iter().map(|block| &block.name).eq(steps.iter().map(|(name, ..)| name)));
    let cluster = start_cluster();
    let path = format!(
        "{}:{}",
        test_cluster::docent_binary().unwrap().parent().unwrap().display(),
        std::env::var("PATH").unwrap()
    );
    let node = &cluster.addresses()[0];
    for (block, (name, expected, forbidden)) in blocks.iter().zip(steps) {
        let mut shell = Command::new("bash");
        shell.args(["-euo", "pipefail", "-c", &block.text.replace("127.0.0.1:7501", node)]);
        credentials::direct_cli_to(&mut shell, std::slice::from_ref(node));
        let output = shell.current_dir(cluster.dir()).env("PATH", &path).output().unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        let normalized = printed.split_whitespace().collect::<Vec<_>>().join(" ");
        let is_output_expected = expected.iter().all(|part| normalized.contains(part))
            && !forbidden.iter().any(|part| normalized.contains(part));
        assert!(
            is_output_expected && output.status.success() == (*name != "mistake"),
            "block {name} must print {expected:?} and none of {forbidden:?}:\n{printed}"
        );
    }
}
