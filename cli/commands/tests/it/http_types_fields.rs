//! The unit tests of `src/http_types/fields.rs`.

use docent_commands::http_types::fields::parse_variant;
use docent_types::metadata::JobState;

#[test]
fn an_unknown_variant_is_an_error_that_names_it() {
    assert_eq!(parse_variant::<JobState>("running").unwrap(), JobState::Running);
    assert!(parse_variant::<JobState>("paused").unwrap_err().to_string().contains("paused"));
}
