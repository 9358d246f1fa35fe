//! `docent data-dir search`: looks for a text in every file of a stopped member.

use docent_commands::error::{CliError, Result};
use docent_commands::global_flags::GlobalFlags;
use docent_commands::member_flags::DataDirCommand;
use docent_commands::output;
use docent_node::data_dir_search::{self, SearchReport};
use serde_json::{Value, json};

/// Runs the subcommand. It succeeds only if the text is certainly in no file.
pub fn run(flags: &GlobalFlags, command: &DataDirCommand) -> Result<()> {
    let DataDirCommand::Search { text, dir } = command;
    let report = data_dir_search::search(dir, text).map_err(|error| CliError::io("search", dir, &error))?;
    if flags.is_json() {
        output::print_json(&report_json(&report));
    } else {
        print_report(&report);
    }

    if !report.matches.is_empty() {
        let files = output::pluralize(report.matches.len() as u64, "file");
        return Err(CliError::failed(format!("the text was found in {files}")));
    }
    if !report.failures.is_empty() {
        let files = output::pluralize(report.failures.len() as u64, "file");
        return Err(CliError::failed(format!("the search is incomplete, because {files} could not be searched"))
            .with_hint(
                "stop the member first; if it was killed, start and stop it once to remove half-written files",
            ));
    }
    Ok(())
}

fn report_json(report: &SearchReport) -> Value {
    let matches =
        report.matches.iter().map(|(path, format)| json!({ "path": path.to_string_lossy(), "format": format.name() }));
    let failures =
        report.failures.iter().map(|(path, reason)| json!({ "path": path.to_string_lossy(), "reason": reason }));
    json!({
        "searched": report.searched_count,
        "matches": matches.collect::<Vec<_>>(),
        "failures": failures.collect::<Vec<_>>(),
    })
}

fn print_report(report: &SearchReport) {
    for (path, format) in &report.matches {
        output::print_line(format!("found in {} ({})", path.display(), format.name().replace('_', " ")));
    }
    for (path, reason) in &report.failures {
        output::print_line(format!("cannot search {}: {reason}", path.display()));
    }
    let files = output::pluralize(report.searched_count, "file");
    output::print_line(format!("searched {files}, of which {} hold the text", report.matches.len()));
}
