//! The machine on which a member runs. Members in containers have host names of their own, although they fail together.

use crate::error::{Error, Result};

/// The longest name of a machine, which is also that of DNS and of Kubernetes.
pub const MAX_MACHINE_NAME_BYTES: usize = 253;

/// Checks the name of a machine.
///
/// # Errors
/// `Invalid` if it is empty, too long, or has a control character.
pub fn check_machine_name(name: &str) -> Result<()> {
    if !(1..=MAX_MACHINE_NAME_BYTES).contains(&name.len()) || name.contains(char::is_control) {
        let message = format!("machine must have 1 to {MAX_MACHINE_NAME_BYTES} bytes, without control characters");
        return Err(Error::invalid("machine", message));
    }
    Ok(())
}
