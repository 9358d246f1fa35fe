//! Randomness from the operating system, for identities, tokens and tie-breaks. Training and state machines must be
//! deterministic and never use it: they use counter-based generators, or random values carried in the command.

use std::io;

/// Returns `N` cryptographically secure random bytes.
pub fn bytes<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes)?;
    Ok(bytes)
}

/// Returns 128 cryptographically secure random bits.
pub fn u128() -> io::Result<u128> {
    bytes().map(u128::from_le_bytes)
}

#[cfg(test)]
mod tests {
    #[test]
    fn two_draws_differ() {
        assert_ne!(super::u128().unwrap(), super::u128().unwrap());
    }
}
