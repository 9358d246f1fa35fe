//! Renders the page of training settings from the tables that the cluster validates them with.

use super::markdown::{self, DescribedRows};
use docent_node::startup::algorithm_registry;
use docent_types::training::{
    ALGORITHM_KEY, AlgorithmSpec, COMMON_SETTINGS, RawSettings, SettingDefault, SettingValue, SettingsTable,
};

const INTRODUCTION: &str = "\
# Training settings

These settings are given in the body of `POST /v1/jobs`, in the gRPC map `TrainSettings.values`, or as flags of
`docent train`. A flag has hyphens where the key has underscores, as in `--min-positives`; `refit` and `activate` are
turned off with `--no-refit` and `--no-activate`. The key `algorithm` selects one of the algorithms below, and the keys
of other algorithms are rejected. [Training](training.md#advice-on-settings) helps to choose.
";

const HEADER: [&str; 4] = ["key", "default", "values", "description"];

pub(super) fn page() -> String {
    let registry = algorithm_registry();
    let default_name = registry.parse_settings(RawSettings::default()).unwrap().algorithm.name;

    // The algorithms' own settings come first, so that a combined model refers to the models that it combines.
    let mut described_rows = DescribedRows::default();
    let mut sections = Vec::new();
    for algorithm in registry.algorithms() {
        let name = algorithm.name();
        let mut section = format!("\n## `{name}`\n\nMethod: {}.", algorithm.description());
        if name == default_name {
            section += " **This is the default algorithm.**";
        }
        section += &format!("\n{}", render_tables(name, algorithm.tables(), &mut described_rows));
        sections.push((*algorithm, section));
    }

    let common_settings = markdown::table(HEADER, &setting_rows(&[COMMON_SETTINGS]));
    let mut page = format!("{INTRODUCTION}\n## All algorithms\n{common_settings}");
    for (algorithm, section) in sections {
        page += &section;
        page += &render_inherited_settings(algorithm, &mut described_rows);
    }
    page
}

/// Renders the settings of the models that an algorithm combines. The result is empty for a single model.
fn render_inherited_settings(algorithm: &dyn AlgorithmSpec, described_rows: &mut DescribedRows) -> String {
    let name = algorithm.name();
    let only_the_name = RawSettings::default().with(ALGORITHM_KEY, SettingValue::Text(name.to_owned()));
    let defaults = algorithm_registry().parse_settings(only_the_name).unwrap();
    let tables = algorithm.inherited_tables(&defaults.algorithm).unwrap();
    if tables.is_empty() {
        return String::new();
    }
    format!(
        "\n`{name}` also takes the settings of the models that it combines. By default, these are:\n{}",
        render_tables(name, &tables, described_rows)
    )
}

fn render_tables(algorithm_name: &str, tables: &[SettingsTable], described_rows: &mut DescribedRows) -> String {
    let mut rows = setting_rows(tables);
    let repeats = described_rows.take_repeats(algorithm_name, &mut rows);
    format!("{}{repeats}", markdown::table(HEADER, &rows))
}

fn setting_rows(tables: &[SettingsTable]) -> Vec<[String; 4]> {
    let mut rows = Vec::new();
    for setting in tables.iter().copied().flatten() {
        let default = match setting.default {
            SettingDefault::Fixed(value) => format!("`{value}`"),
            SettingDefault::Unset(text) | SettingDefault::FromData(text, _) => text.to_owned(),
        };
        let description = markdown::escape_tags(setting.help);
        rows.push([format!("`{}`", setting.key), default, setting.range.to_string(), description]);
    }
    rows
}
