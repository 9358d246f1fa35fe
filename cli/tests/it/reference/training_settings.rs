//! Renders the page of training settings from the tables that the cluster validates them with.

use super::markdown;
use docent_node::startup::algorithm_registry;
use docent_types::training::{
    ALGORITHM_KEY, AlgorithmSpec, COMMON_SETTINGS, RawSettings, SettingDefault, SettingValue, SettingsTable,
};

const INTRODUCTION: &str = "\
# Training settings

These settings are given in the body of `POST /v1/jobs`, in the gRPC map `TrainSettings.values`, or as flags of
`docent train`. A flag has hyphens where the key has underscores, as in `--min-positives`; `refit` and `activate` are
turned off with `--no-refit` and `--no-activate`. The key `algorithm` selects one of the algorithms below, and the keys
of other algorithms are rejected. The [reference](../reference.md#training-settings) helps to choose.
";

pub(super) fn page() -> String {
    let registry = algorithm_registry();
    let default_name = registry.parse_settings(RawSettings::default()).unwrap().algorithm.name;

    let mut page = format!("{INTRODUCTION}\n## All algorithms\n{}", render_tables(&[COMMON_SETTINGS]));
    for algorithm in registry.algorithms() {
        let name = algorithm.name();
        page += &format!("\n## `{name}`\n\nMethod: {}.", algorithm.description());
        if name == default_name {
            page += " **This is the default algorithm.**";
        }
        page += &format!("\n{}", render_tables(algorithm.tables()));
        page += &render_inherited_settings(*algorithm);
    }
    page
}

/// Renders the settings of the models that an algorithm combines. The result is empty for a single model.
fn render_inherited_settings(algorithm: &dyn AlgorithmSpec) -> String {
    let name = algorithm.name();
    let only_the_name = RawSettings::default().with(ALGORITHM_KEY, SettingValue::Text(name.to_owned()));
    let defaults = algorithm_registry().parse_settings(only_the_name).unwrap();
    let tables = algorithm.inherited_tables(&defaults.algorithm).unwrap();
    if tables.is_empty() {
        return String::new();
    }
    format!(
        "\n`{name}` also takes the settings of the models that it combines. By default, these are:\n{}",
        render_tables(&tables)
    )
}

fn render_tables(tables: &[SettingsTable]) -> String {
    let mut rows = Vec::new();
    for setting in tables.iter().copied().flatten() {
        let default = match setting.default {
            SettingDefault::Fixed(value) => format!("`{value}`"),
            SettingDefault::Unset(text) | SettingDefault::FromData(text, _) => text.to_owned(),
        };
        let description = markdown::escape_tags(setting.help);
        rows.push([format!("`{}`", setting.key), default, setting.range.to_string(), description]);
    }
    markdown::table(["key", "default", "values", "description"], &rows)
}
