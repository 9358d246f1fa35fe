//! The commands that need the code of a node, a coordinator, the Kafka client or a database driver.

pub mod config;
pub mod data_dir;
pub mod member;
pub mod recover;

use crate::build_info;
use docent_commands::cli::{BinaryCommands, CommandFuture};
use docent_commands::commands::connect::KafkaArgs;
use docent_commands::database_flags::{ConnectDatabaseArgs, DatabaseFlags, DatabaseRows};
use docent_commands::error::Result;
use docent_commands::global_flags::GlobalFlags;
use docent_commands::member_flags::{CheckArgs, DataDirCommand, MemberArgs};
use docent_types::text_encoder::runtime::EncoderRuntime;
use std::path::PathBuf;
use std::sync::Arc;

/// Supplies these commands to the command line.
pub struct DocentBinary;

impl BinaryCommands for DocentBinary {
    fn version_text(&self) -> String {
        build_info::version_text()
    }

    fn is_unoptimised(&self) -> bool {
        cfg!(unoptimised)
    }

    #[cfg(feature = "encoder")]
    fn encoder_runtime(&self) -> Option<Arc<dyn EncoderRuntime>> {
        Some(Arc::new(docent_encoder::BertRuntime))
    }

    #[cfg(not(feature = "encoder"))]
    fn encoder_runtime(&self) -> Option<Arc<dyn EncoderRuntime>> {
        None
    }

    fn run_coordinator<'a>(&self, flags: &'a GlobalFlags, args: &'a MemberArgs) -> CommandFuture<'a> {
        Box::pin(member::run_coordinator(flags, args))
    }

    fn run_node<'a>(&self, flags: &'a GlobalFlags, args: &'a MemberArgs) -> CommandFuture<'a> {
        Box::pin(member::run_node(flags, args))
    }

    fn check_config(&self, flags: &GlobalFlags, args: &CheckArgs) -> Result<()> {
        config::run(flags, args)
    }

    fn search_data_dir(&self, flags: &GlobalFlags, command: &DataDirCommand) -> Result<()> {
        data_dir::run(flags, command)
    }

    fn recover_coordinators<'a>(
        &self,
        flags: &'a GlobalFlags,
        config: Option<PathBuf>,
        given_up: &'a [u64],
    ) -> CommandFuture<'a> {
        Box::pin(recover::recover_coordinators(flags, config, given_up))
    }

    #[cfg(feature = "kafka")]
    fn connect_kafka<'a>(&self, flags: &'a GlobalFlags, args: &'a KafkaArgs) -> CommandFuture<'a> {
        docent_kafka::run(flags, args)
    }

    #[cfg(not(feature = "kafka"))]
    fn connect_kafka<'a>(&self, _flags: &'a GlobalFlags, _args: &'a KafkaArgs) -> CommandFuture<'a> {
        fail_without("Kafka client")
    }

    #[cfg(feature = "database")]
    fn read_database<'a>(&self, database: &'a DatabaseFlags) -> CommandFuture<'a, DatabaseRows> {
        docent_database::read(database)
    }

    #[cfg(not(feature = "database"))]
    fn read_database<'a>(&self, _database: &'a DatabaseFlags) -> CommandFuture<'a, DatabaseRows> {
        fail_without("database driver")
    }

    #[cfg(feature = "database")]
    fn connect_database<'a>(&self, flags: &'a GlobalFlags, args: &'a ConnectDatabaseArgs) -> CommandFuture<'a> {
        docent_database::connect(flags, args)
    }

    #[cfg(not(feature = "database"))]
    fn connect_database<'a>(&self, _flags: &'a GlobalFlags, _args: &'a ConnectDatabaseArgs) -> CommandFuture<'a> {
        fail_without("database driver")
    }
}

#[cfg(not(all(feature = "database", feature = "kafka")))]
fn fail_without<'a, T: 'a>(component: &str) -> CommandFuture<'a, T> {
    let message = format!("this build of docent has no {component}; `make demo` leaves it out to build faster");
    let failure = docent_commands::error::CliError::failed(message);
    Box::pin(std::future::ready(Err(failure.with_hint("run `make build`, and use target/dist/docent"))))
}
