//! Renders the pages of node and coordinator settings.
//!
//! The keys and defaults are those that serde writes for the default settings. The descriptions are the doc comments of
//! the fields, so a setting without a doc comment fails the test.

use super::{markdown, struct_docs};
use docent_coordinator::CoordinatorSettings;
use docent_node::NodeSettings;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const NODE_INTRODUCTION: &str = "\
# Node settings

`docent node --config FILE` reads these settings from a TOML file, and rejects unknown keys. An environment variable
overrides the file, and the flag `--set KEY=VALUE` overrides both, so the file is [optional](deployment.md#settings).
A key's variable is its name in capitals after `DOCENT_NODE__`, with `__` for a dot, as in
`DOCENT_NODE__TRAIN__THREADS`. Units are part of the key names.
[Limits](limits.md#bounds) describes what happens at each limit.
";

const COORDINATOR_INTRODUCTION: &str = "\
# Coordinator settings

`docent coordinator --config FILE` reads these settings from a TOML file, and rejects unknown keys. An environment
variable overrides the file, and the flag `--set KEY=VALUE` overrides both. Units are part of the key names.

The file is [optional](deployment.md#settings).

`data_dir`, `listen`, `id` or `pod_name`, `coordinators` and `secret_file` must be given. The keys from `expect_nodes` to
`placement_key` apply only until the cluster is bootstrapped, and must be the same on all coordinators.

A key's variable is its name in capitals after `DOCENT_COORDINATOR__`, with `__` for a dot, as in
`DOCENT_COORDINATOR__DATA_DIR`.
";

pub(super) fn node_page() -> String {
    let tables = render_section("NodeSettings", &json!(NodeSettings::default()), &Value::Null, "");
    format!("{NODE_INTRODUCTION}{tables}")
}

pub(super) fn coordinator_page() -> String {
    let defaults = json!(CoordinatorSettings::default());
    let node_defaults = json!(NodeSettings::default());
    let tables = render_section("CoordinatorSettings", &defaults, &node_defaults, "");
    format!("{COORDINATOR_INTRODUCTION}{tables}")
}

/// Renders the table of one TOML section, followed by the sections within it.
///
/// `key_prefix` is empty for the top level of the file, and otherwise ends with a dot, as in `index.hnsw.`.
/// A section that equals the one in `node_defaults` only links to the page of node settings.
fn render_section(struct_name: &str, defaults: &Value, node_defaults: &Value, key_prefix: &str) -> String {
    let fields = struct_docs::public_fields(struct_name);
    let field_names: BTreeSet<&String> = fields.iter().map(|field| &field.name).collect();
    let serde_keys: BTreeSet<&String> = defaults.as_object().unwrap().keys().collect();
    assert_eq!(field_names, serde_keys, "the public fields of {struct_name} must be its keys in the settings file");

    let mut rows = Vec::new();
    let mut subsections = String::new();
    for field in &fields {
        let key = format!("{key_prefix}{}", field.name);
        let default = &defaults[&field.name];
        let node_default = &node_defaults[&field.name];
        if default.is_object() {
            subsections += &format!("\n## `[{key}]`\n");
            if !field.doc.is_empty() {
                subsections += &format!("\n{}\n", field.doc);
            }
            if default == node_default {
                let anchor = key.replace('.', "");
                subsections += &format!("\nThe keys and defaults are [those of a node](node-settings.md#{anchor}).\n");
                continue;
            }
            subsections += &render_section(&field.type_name, default, node_default, &format!("{key}."));
            continue;
        }
        assert!(!field.doc.is_empty(), "{struct_name}::{} needs a doc comment", field.name);
        rows.push([format!("`{key}`"), format_default(&key, default), markdown::escape_tags(&field.doc)]);
    }
    let table = markdown::table(["key", "default", "description"], &rows);
    format!("{table}{subsections}")
}

/// Formats a default as it is written in the file. A size in bytes is followed by its value in binary units.
fn format_default(key: &str, default: &Value) -> String {
    if default.is_null() || default == "" {
        return "none".to_owned();
    }
    match default.as_u64() {
        Some(bytes) if key.contains("bytes") && bytes >= 1024 => {
            format!("`{bytes}` ({})", docent_commands::output::format_bytes(bytes).replace(".00", ""))
        }
        _ => format!("`{default}`"),
    }
}
