//! Flags for the settings of a training job, made from the families' tables.

use clap::{Arg, ArgGroup, ArgMatches, Command};
use docent_proto::convert::metadata;
use docent_proto::v1;
use docent_types::training::{ALGORITHM_KEY, COMMON_SETTINGS, RawSettings, SettingRange, SettingValue};

/// The id of the group of all flags of [`ModelArgs`].
pub const MODEL_FLAG_GROUP: &str = "model";

/// The model's settings that flags name; the others are left to the cluster.
#[derive(Debug, Default)]
pub struct ModelArgs(pub RawSettings);

/// Only the type is checked here: the range of a key depends on the family.
fn setting_flag(key: &'static str, range: SettingRange, help: String) -> Arg {
    let parse = move |text: &str| range.parse(text).ok_or_else(|| format!("must be {range}"));
    Arg::new(key)
        .long(key.replace('_', "-"))
        .value_name(key.to_uppercase())
        .value_parser(parse)
        .help(help)
        .group(MODEL_FLAG_GROUP)
}

impl clap::Args for ModelArgs {
    fn augment_args(command: Command) -> Command {
        let families = docent_node::startup::algorithm_registry();
        // The shared switches are `JobArgs`'.
        let shared = COMMON_SETTINGS.iter().filter(|row| row.range != SettingRange::Flag);
        let own = families.keys().into_iter();
        command
            .group(ArgGroup::new(MODEL_FLAG_GROUP).multiple(true))
            .arg(setting_flag(ALGORITHM_KEY, SettingRange::Choice(&[]), families.help()))
            .args(shared.map(|row| setting_flag(row.key, row.range, row.to_string())))
            .args(own.map(|(row, of, help)| {
                setting_flag(row.key, row.range, help).help_heading(format!("Settings of {of}"))
            }))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for ModelArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<ModelArgs, clap::Error> {
        let given = matches.get_many::<clap::Id>(MODEL_FLAG_GROUP).into_iter().flatten();
        let given =
            given.filter_map(|key| Some((key.to_string(), matches.get_one::<SettingValue>(key.as_str())?.clone())));
        Ok(ModelArgs(RawSettings(given.collect())))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.0.extend(Self::from_arg_matches(matches)?.0.0);
        Ok(())
    }
}

impl ModelArgs {
    /// The settings of a job that trains this model.
    pub fn job_settings(&self, refit: bool, activate: bool) -> v1::TrainSettings {
        self.0.clone().with("refit", SettingValue::Flag(refit)).with("activate", SettingValue::Flag(activate)).into()
    }
}

/// The model, and what becomes of it.
#[derive(Debug, Default, clap::Args)]
pub struct JobArgs {
    #[command(flatten)]
    model: ModelArgs,
    /// Do not retrain on the full data after evaluation
    #[arg(long)]
    no_refit: bool,
    /// Do not make the version live
    #[arg(long)]
    no_activate: bool,
}

impl JobArgs {
    /// Whether the version is to become live.
    pub fn should_activate(&self) -> bool {
        !self.no_activate
    }

    /// The settings that the flags name.
    pub fn settings(&self) -> v1::TrainSettings {
        self.model.job_settings(!self.no_refit, !self.no_activate)
    }
}

/// One setting of a job or model as text; empty if it has none.
pub fn format_setting(settings: Option<&v1::TrainSettings>, key: &str) -> String {
    metadata::settings_from_proto(settings).0.get(key).map(SettingValue::to_string).unwrap_or_default()
}
