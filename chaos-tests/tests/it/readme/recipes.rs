//! Runs the recipes in `docs/recipes`, each on the cluster that it starts. `chaos-tests/databases` runs the one that
//! needs PostgreSQL.

use super::{ReaderShell, are_ports_free};
use docent_chaos::{docs, test_cluster};
use std::collections::BTreeMap;

/// What each block of a recipe has printed, by the block's name.
struct RecipeOutput(BTreeMap<String, String>);

impl RecipeOutput {
    #[track_caller]
    fn assert_has(&self, block: &str, parts: &[&str]) {
        let printed = &self.0[block];
        for part in parts {
            assert!(printed.contains(part), "block {block}: {part:?} is not in\n{printed}");
        }
    }

    #[track_caller]
    fn assert_lacks(&self, block: &str, parts: &[&str]) {
        let printed = &self.0[block];
        for part in parts {
            assert!(!printed.contains(part), "block {block}: {part:?} is in\n{printed}");
        }
    }
}

/// Runs all code blocks of a recipe. The first starts the cluster, and a block named `environment` applies to all later
/// ones. After a block named `import`, it waits for popular items, so that block must import events of the last week.
fn run_recipe(name: &str) -> RecipeOutput {
    let blocks = docs::code_blocks(&format!("docs/recipes/{name}.md")).unwrap();
    let (up, steps) = blocks.split_first().unwrap();
    let _machine_lock = test_cluster::lock_machine().unwrap();
    let base = [17_500, 27_500].into_iter().find(|base| are_ports_free(*base)).expect("no free ports for `docent up`");
    let node = format!("127.0.0.1:{}", base + 1);
    let shell = ReaderShell::new(Some(node.clone())).unwrap();
    let _cluster = shell.start(&format!("{} --base-port {base}", up.text), "up.log").unwrap();
    crate::support::eventually("`docent up` is ready", || {
        std::fs::read_to_string(shell.dir.path().join("up.log")).unwrap().contains("ready: ")
    });

    let mut environment = String::new();
    let mut printed_by_block = BTreeMap::new();
    for step in steps {
        if step.name == "environment" {
            environment.push_str(&step.text);
            continue;
        }
        let script = format!("{environment}{}", step.text).replace("127.0.0.1:7501", &node);
        let printed = shell.run(&["bash", "-euo", "pipefail", "-c"], &script).unwrap();
        printed_by_block.insert(step.name.clone(), printed);
        if step.name == "import" {
            wait_for_live_counts(&shell, &node);
        }
    }
    RecipeOutput(printed_by_block)
}

/// Waits until the list of last week's popular items is not empty. New events reach that list after a few seconds, and
/// a fast machine can run a whole recipe in that time.
fn wait_for_live_counts(shell: &ReaderShell, node: &str) {
    let request = format!(r#"curl -sS http://{node}/v1/recommend -d '{{"list": "popular", "window": "7d"}}'"#);
    crate::support::eventually("the live counts have the imported events", || {
        shell.run(&["bash", "-c"], &request).unwrap().contains(r#""source":"popular""#)
    });
}

#[test]
fn a_product_page_shows_alternatives_that_are_in_stock() {
    let output = run_recipe("product-page");
    for block in ["list", "request"] {
        output.assert_has(block, &["Tunnel Tent", "Ultralight Tent"]);
        output.assert_lacks(block, &["Family Tent"]);
    }
    output.assert_has("page", &["(publishable)"]);
}

#[test]
fn a_cart_gets_accessories_and_is_credited_with_their_revenue() {
    let output = run_recipe("cart");
    output.assert_has("list", &["┆ pegs ┆", "┆ groundsheet ┆", "┆ gas ┆", "┆ pot ┆"]);
    output.assert_has("results", &["cart / bought_together", "┆ 1 ┆ 1 ┆ 6.00 ┆"]);
}

#[test]
fn a_feed_follows_a_new_reader_and_shows_a_new_article() {
    let output = run_recipe("feed");
    output.assert_has("list", &["│ 1 ┆ science-", "┆ science-1 ┆"]);
    output.assert_lacks("list", &["science-3"]);
    output.assert_has("pages", &["\"science-"]);
    output.assert_lacks("pages", &["\"science-1\""]);
    output.assert_has("publish", &["┆ comet ┆"]);
    output.assert_has("rows", &["1 ┆ football-2", "1 ┆ science-3", "because of Football interview", "1 ┆ comet"]);
    output.assert_lacks("rows", &["failed"]);
    output.assert_has("related", &["1 ┆ science-"]);
    output.assert_has("topics", &["┆ Science ", "┆ Football "]);
    output.assert_has("wish", &["1 ┆ cooking-4"]);
}

#[test]
fn a_video_site_plays_the_next_episode_and_not_the_abandoned_video() {
    let output = run_recipe("video");
    output.assert_has("list", &["│ 1 ┆ guitar-3 ┆"]);
    output.assert_lacks("list", &["prank", "guitar-2"]);
    output.assert_has("rows", &["\"source_item\"", "\"similar\"", "\"popular\""]);
    output.assert_lacks("rows", &["\"error\"", "prank"]);
    output.assert_lacks("hide", &["Guitar lesson 3", "Guitar lesson 4"]);
}

#[test]
fn the_rehearsal_for_production_requires_a_key_and_restores_a_backup() {
    let output = run_recipe("production");
    output.assert_has("key", &["\"accepted\"", "\"unauthenticated\""]);
    output.assert_has("backup", &["backups/first is restorable"]);
    output.assert_has("check", &["not ready for production: backups, model, monitoring, redundancy"]);
}
