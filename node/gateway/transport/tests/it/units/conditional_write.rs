//! Tests the change that a conditional replacement of a user makes.

use docent_handlers::users::conditional_write::DesiredUserState;
use docent_types::user::{Consent, User};
use docent_types::{ItemId, UserId};

#[test]
fn replacing_a_user_removes_omitted_attributes_and_blocks() {
    let map = |pairs: &[(&str, &str)]| pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
    let item = |id: &str| ItemId::new(id).unwrap();
    let user = User {
        user_id: UserId::new("u").unwrap(),
        attributes: map(&[("a", "1"), ("b", "2")]),
        consent: Consent::default(),
        blocks: vec![item("x"), item("y")],
        events: 3,
        merged_into: None,
        merged: Vec::new(),
        last_erased_ms: None,
        opt_out_periods: Default::default(),
    };
    let wanted =
        DesiredUserState { attributes: map(&[("b", "3")]), consent: None, blocks: Some(vec![item("y"), item("z")]) };
    let change = wanted.into_change(user.clone());
    let mut attributes = user.attributes;
    let mut consent = user.consent;
    assert_eq!((&change.unblock, &change.block), (&vec![item("x")], &vec![item("y"), item("z")]));
    change.apply_to(&mut attributes, &mut consent);
    assert_eq!((attributes, consent), (map(&[("b", "3")]), Consent::default()));
}
