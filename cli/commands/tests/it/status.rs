//! The unit tests of `src/commands/status.rs`.

use docent_commands::commands::status::member_row;
use docent_proto::v1;

#[test]
fn a_member_that_is_down_is_shown_with_the_age_of_its_last_heartbeat() {
    let member = v1::Member { seconds_since_last_seen: Some(12), ..v1::Member::default() };
    assert_eq!(member_row("node", &member).last().unwrap(), "down (last seen 12 s ago)");
    assert_eq!(member_row("node", &v1::Member::default()).last().unwrap(), "down");
}
