//! Rejects a URL wherever the command line takes a path.
//!
//! To the file system `s3://bucket/backups` is a relative path. A backup to it would land in a local folder named `s3:`
//! and report success.

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{Arg, Command};
use std::any::TypeId;
use std::path::PathBuf;

/// Makes every path argument of a command and of its subcommands reject URLs, so that a new one cannot be forgotten.
pub(crate) fn reject_urls(command: Command) -> Command {
    command.mut_args(reject_urls_in_argument).mut_subcommands(reject_urls)
}

fn reject_urls_in_argument(argument: Arg) -> Arg {
    if argument.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
        argument.value_parser(PathBufValueParser::new().try_map(local_path))
    } else {
        argument
    }
}

fn local_path(path: PathBuf) -> Result<PathBuf, String> {
    let text = path.to_string_lossy();
    // Tools that normalise paths turn `s3://bucket` into `s3:/bucket`.
    let scheme = text.split_once(":/").map(|(scheme, _)| scheme);
    if scheme.is_some_and(is_url_scheme) {
        return Err(
            "URLs are not supported; name a local file or directory, and copy it with your storage's own tool \
                    (write ./ before a local name that only looks like a URL)"
                .to_owned(),
        );
    }
    Ok(path)
}

/// The syntax is that of RFC 3986, section 3.1.
fn is_url_scheme(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphabetic())
        && text.chars().all(|character| character.is_ascii_alphanumeric() || "+-.".contains(character))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_colon_alone_does_not_make_a_url() {
        for url in ["s3://bucket/a", "S3A://b", "gs:/bucket", "file:///tmp/a", "git+ssh://host/a"] {
            assert!(local_path(url.into()).is_err(), "{url}");
        }
        for path in ["./s3://bucket", "/mnt/s3:/a", "10:30/a", "backup:monday", "a/http://b"] {
            assert!(local_path(path.into()).is_ok(), "{path}");
        }
    }
}
