//! Parses the arguments that name files. A [`Location`] may be an `s3://` URL, and a `PathBuf` must be local.
//!
//! To the file system `s3://bucket/keys` is a relative path. A file written to it would land in a local folder named
//! `s3:`, and the command would report success.

use crate::import::inputs::InputLocation;
use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::error::ErrorKind;
use clap::{Arg, Command};
use docent_object_storage::{Location, has_url_form};
use std::any::TypeId;
use std::ffi::OsStr;
use std::path::PathBuf;

/// Parses a local path or an `s3://` URL.
#[derive(Clone, Copy)]
pub(crate) struct LocationParser;

impl TypedValueParser for LocationParser {
    type Value = Location;

    fn parse_ref(&self, command: &Command, argument: Option<&Arg>, value: &OsStr) -> Result<Location, clap::Error> {
        let path = PathBufValueParser::new().parse_ref(command, argument, value)?;
        Location::parse(&path).map_err(|reason| invalid_value(command, argument, &reason))
    }
}

/// Parses what an import reads, which may also be `-` or an `https://` address.
#[derive(Clone, Copy)]
pub(crate) struct InputParser;

impl TypedValueParser for InputParser {
    type Value = InputLocation;

    fn parse_ref(&self, command: &Command, argument: Option<&Arg>, value: &OsStr) -> Result<Self::Value, clap::Error> {
        let path = PathBufValueParser::new().parse_ref(command, argument, value)?;
        InputLocation::parse(&path).map_err(|reason| invalid_value(command, argument, &reason))
    }
}

#[derive(Clone, Copy)]
struct LocalPathParser;

impl TypedValueParser for LocalPathParser {
    type Value = PathBuf;

    fn parse_ref(&self, command: &Command, argument: Option<&Arg>, value: &OsStr) -> Result<PathBuf, clap::Error> {
        let path = PathBufValueParser::new().parse_ref(command, argument, value)?;
        if has_url_form(&path) {
            let reason = "URLs are not supported here; name a local file or directory (write ./ before a local name \
                          that only looks like a URL)";
            return Err(invalid_value(command, argument, reason));
        }
        Ok(path)
    }
}

/// Unlike the errors of clap, this one does not repeat the value, because a URL may hold credentials.
fn invalid_value(command: &Command, argument: Option<&Arg>, reason: &str) -> clap::Error {
    let name = argument.map(Arg::to_string).unwrap_or_default();
    clap::Error::raw(ErrorKind::ValueValidation, format!("invalid value for '{name}': {reason}\n")).with_cmd(command)
}

/// Makes every path argument of a command and of its subcommands reject URLs, so that a new one cannot be forgotten.
pub(crate) fn reject_urls(command: Command) -> Command {
    command.mut_args(reject_urls_in_argument).mut_subcommands(reject_urls)
}

fn reject_urls_in_argument(argument: Arg) -> Arg {
    if argument.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
        argument.value_parser(LocalPathParser)
    } else {
        argument
    }
}
