//! The oldest data that this binary opens, which is older than the oldest member that it runs beside.

use crate::error::{Error, ErrorKind, Result};

/// The oldest format of a data directory and of a backup: that of release 0.2.0.
pub const MIN_DATA_FORMAT: u8 = 34;

/// Checks that the format of a cluster or of a backup is not older than [`MIN_DATA_FORMAT`]. `subject` names the data.
///
/// It also applies to the [`format_of`](crate::codec::format_of) a value that contains the cluster metadata, which only
/// release 0.1.0 wrote packed.
///
/// # Errors
/// `Unsupported`, with the steps that migrate the data.
pub fn check_data_format(subject: &str, format: u32) -> Result<()> {
    if format >= u32::from(MIN_DATA_FORMAT) {
        return Ok(());
    }
    let message = format!(
        "{subject} is from docent 0.1.0, whose data this binary does not read: use docent 0.2.0 to load the data, train \
         a new model and take a backup, and restore that into a new cluster (docs/upgrades.md)"
    );
    Err(Error::new(ErrorKind::Unsupported, message))
}
