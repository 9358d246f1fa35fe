//! `docent audience`.

use crate::error::Result;
use crate::global_flags::GlobalFlags;
use crate::json_lines::write_line;
use crate::output::{self, ProgressReporter};
use crate::output_file::OutputFile;
use crate::path_arguments::LocationParser;
use docent_object_storage::Location;
use docent_proto::v1;
use docent_types::audience::{DEFAULT_AUDIENCE_SIZE, MAX_AUDIENCE_SIZE};

/// The number of steps in which progress is shown.
const PROGRESS_STEPS: u16 = 1_000;

/// Flags of `docent audience`.
#[derive(Debug, clap::Args)]
pub struct AudienceArgs {
    /// The item's id
    #[arg(allow_negative_numbers = true)]
    item: String,
    /// Number of users, 1 to 1000000
    #[arg(short, default_value_t = DEFAULT_AUDIENCE_SIZE)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_AUDIENCE_SIZE)))]
    n: u32,
    /// Write the users to this file or s3:// URL, atomically, one per line: {"user_id": ..., "score": ...}
    #[arg(long, value_name = "FILE", value_parser = LocationParser)]
    out: Option<Location>,
    /// Show pseudonyms instead of user ids
    #[arg(long)]
    pseudonymous: bool,
}

/// Scans all users and prints the item's audience. Progress and a summary go to stderr.
pub async fn run(flags: &GlobalFlags, args: &AudienceArgs) -> Result<()> {
    let cluster = flags.cluster_client()?;
    // The file is opened first, so that a wrong path does not waste a long scan.
    let file = args.out.as_ref().map(|path| OutputFile::open(Some(path))).transpose()?;
    let request = v1::GetAudienceRequest {
        item_id: args.item.clone(),
        n: args.n,
        pseudonymous: args.pseudonymous,
        ..Default::default()
    };
    let mut progress = ProgressReporter::new("scanning", PROGRESS_STEPS.into());
    let scan = cluster.scan_audience(request, |response| {
        let position = (response.progress * f32::from(PROGRESS_STEPS)) as u64;
        progress.update(position, output::pluralize(response.scanned_users, "user"));
    });
    let audience = scan.await?;
    progress.clear();

    if let Some(mut file) = file {
        file.write(|out| audience.users.iter().try_for_each(|user| write_line(out, user)))?;
        let name = file.name();
        file.finish()?;
        output::print_note(format!("wrote {} to {name}", output::pluralize(audience.users.len() as u64, "user")));
    } else if flags.is_json() {
        output::print_json(&audience);
    } else {
        let rows = (1..).zip(&audience.users).map(|(rank, user)| user_row(rank, user));
        output::print_table(&["#", "user", "score"], &["#", "score"], rows);
    }
    output::print_note(format!(
        "model version {} scored {} of {}",
        audience.version,
        output::format_count(audience.scored_users),
        output::pluralize(audience.scanned_users, "user")
    ));
    for warning in &audience.warnings {
        output::print_note(format!("warning: {warning}"));
    }
    Ok(())
}

fn user_row(rank: u32, user: &v1::AudienceMember) -> Vec<String> {
    vec![rank.to_string(), user.user_id.clone(), format!("{:.4}", user.score)]
}
