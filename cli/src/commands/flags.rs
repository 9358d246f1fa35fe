//! Flags for the settings of a training job, made from the families' tables.

use clap::{Arg, ArgGroup, ArgMatches, Command};
use docent_proto::convert::catalog;
use docent_proto::v1;
use docent_types::training::{ALGORITHM, GivenSettings, Range, SHARED, Value};

/// The id of the group of all flags of [`ModelArgs`].
pub const MODEL: &str = "model";

/// The model's settings that flags name; the others are left to the cluster.
#[derive(Debug, Default)]
pub struct ModelArgs(pub GivenSettings);

/// Only the type is checked here: the range of a key depends on the family.
fn flag(key: &'static str, range: Range, help: String) -> Arg {
    let parse = move |text: &str| range.parse(text).ok_or_else(|| format!("must be {range}"));
    Arg::new(key).long(key.replace('_', "-")).value_name(key.to_uppercase()).value_parser(parse).help(help).group(MODEL)
}

impl clap::Args for ModelArgs {
    fn augment_args(command: Command) -> Command {
        let families = docent_node::start::families();
        // The shared switches are `JobArgs`'.
        let shared = SHARED.iter().filter(|row| row.range != Range::Flag);
        let own = families.keys().into_iter();
        command
            .group(ArgGroup::new(MODEL).multiple(true))
            .arg(flag(ALGORITHM, Range::Choice(&[]), families.help()))
            .args(shared.map(|row| flag(row.key, row.range, row.to_string())))
            .args(own.map(|(row, of, help)| flag(row.key, row.range, help).help_heading(format!("Settings of {of}"))))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for ModelArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<ModelArgs, clap::Error> {
        let given = matches.get_many::<clap::Id>(MODEL).into_iter().flatten();
        let given = given.filter_map(|key| Some((key.to_string(), matches.get_one::<Value>(key.as_str())?.clone())));
        Ok(ModelArgs(GivenSettings(given.collect())))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0.0.extend(Self::from_arg_matches(matches)?.0.0);
        Ok(())
    }
}

impl ModelArgs {
    /// The settings of a job that trains this model.
    pub fn job(&self, refit: bool, activate: bool) -> v1::TrainSettings {
        self.0.clone().with("refit", Value::Flag(refit)).with("activate", Value::Flag(activate)).into()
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
    pub fn activates(&self) -> bool {
        !self.no_activate
    }

    /// The settings that the flags name.
    pub fn settings(&self) -> v1::TrainSettings {
        self.model.job(!self.no_refit, !self.no_activate)
    }
}

/// One setting of a job or model as text; empty if it has none.
pub fn shown(settings: Option<&v1::TrainSettings>, key: &str) -> String {
    catalog::settings(settings).0.get(key).map(Value::to_string).unwrap_or_default()
}
