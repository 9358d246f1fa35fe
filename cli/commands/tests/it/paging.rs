//! The unit tests of `src/paging.rs`.

use docent_commands::paging::abbreviate;

#[test]
fn long_text_is_cut_between_characters_and_loses_its_control_characters() {
    assert_eq!(abbreviate("a\nb", 3), "a b");
    assert_eq!(abbreviate("äöüß", 3), "äö…");
}
