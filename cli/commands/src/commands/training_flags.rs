//! The flags for a training job's settings. They are generated from each algorithm's table of settings.

use clap::{Arg, ArgGroup, ArgMatches, Command};
use docent_algorithms::presets::ALGORITHMS;
use docent_proto::v1;
use docent_types::model_import::ModelImportKind;
use docent_types::training::{
    ALGORITHM_KEY, AlgorithmRegistry, COMMON_SETTINGS, RawSettings, SettingRange, SettingValue,
};

/// The id of the group of all flags of [`ModelArgs`].
pub const MODEL_FLAG_GROUP: &str = "model";

/// The settings that were given as flags. The cluster fills in the defaults of all others.
#[derive(Debug, Default)]
pub struct ModelArgs(pub RawSettings);

/// Returns the names and settings of the training algorithms in this binary.
pub(crate) fn algorithm_registry() -> AlgorithmRegistry {
    ALGORITHMS.iter().map(|algorithm| *algorithm as _).collect()
}

/// Builds the flag for one setting. Only its type is checked here, because the valid range depends on the algorithm.
fn setting_flag(key: &'static str, range: SettingRange, help: String) -> Arg {
    let flag = Arg::new(key)
        .long(key.replace('_', "-"))
        .value_name(key.to_uppercase())
        .value_parser(move |text: &str| range.parse(text).ok_or_else(|| format!("must be {range}")))
        .help(help)
        .group(MODEL_FLAG_GROUP);
    // A boolean setting without a value is true.
    if range == SettingRange::Flag { flag.num_args(0..=1).default_missing_value("true") } else { flag }
}

/// Returns a function that hides from `--help` the settings that the import of this kind does not take.
pub(crate) fn hide_flags_of_other_algorithms(kind: ModelImportKind) -> impl Fn(Arg) -> Arg {
    let registry = algorithm_registry();
    let defaults = registry.parse_import_settings(kind, RawSettings::default());
    let own_settings = defaults.and_then(|defaults| registry.setting_specs(&defaults.algorithm));
    let own_keys: Vec<&str> = own_settings.into_iter().flatten().map(|setting| setting.key).collect();
    let mut hidden_keys = vec![ALGORITHM_KEY, kind.setting_key()];
    hidden_keys.extend(registry.keys().iter().map(|(setting, ..)| setting.key).filter(|key| !own_keys.contains(key)));
    move |flag| if hidden_keys.contains(&flag.get_id().as_str()) { flag.hide(true) } else { flag }
}

impl clap::Args for ModelArgs {
    fn augment_args(command: Command) -> Command {
        let registry = algorithm_registry();
        // The common boolean settings have hand-written flags in `JobArgs`.
        let common_flags = COMMON_SETTINGS
            .iter()
            .filter(|setting| setting.range != SettingRange::Flag)
            .map(|setting| setting_flag(setting.key, setting.range, setting.to_string()));
        let algorithm_flags = registry.keys().into_iter().map(|(setting, algorithms, help)| {
            setting_flag(setting.key, setting.range, help).help_heading(format!("Settings of {algorithms}"))
        });
        command
            .group(ArgGroup::new(MODEL_FLAG_GROUP).multiple(true))
            .arg(setting_flag(ALGORITHM_KEY, SettingRange::Choice(&[]), registry.help()))
            .args(common_flags)
            .args(algorithm_flags)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for ModelArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<ModelArgs, clap::Error> {
        let mut settings = RawSettings::default();
        for key in matches.get_many::<clap::Id>(MODEL_FLAG_GROUP).into_iter().flatten() {
            if let Some(value) = matches.get_one::<SettingValue>(key.as_str()) {
                settings.0.insert(key.to_string(), value.clone());
            }
        }
        Ok(ModelArgs(settings))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        let ModelArgs(RawSettings(current)) = self;
        let ModelArgs(RawSettings(updates)) = Self::from_arg_matches(matches)?;
        current.extend(updates);
        Ok(())
    }
}

impl ModelArgs {
    /// Returns the settings of a job that trains this model.
    pub fn job_settings(&self, refit: bool, activate: bool) -> v1::TrainSettings {
        self.0.clone().with("refit", SettingValue::Flag(refit)).with("activate", SettingValue::Flag(activate)).into()
    }
}

/// Flags of a training job: the model's settings, and whether to refit and activate it.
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
    /// Returns true if the trained version should become live.
    pub fn should_activate(&self) -> bool {
        !self.no_activate
    }

    /// Returns the job's settings.
    pub fn settings(&self) -> v1::TrainSettings {
        self.model.job_settings(!self.no_refit, !self.no_activate)
    }
}
