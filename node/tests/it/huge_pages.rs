//! Tests when a node lets the kernel give it huge pages.

use docent_node::models::huge_pages::{MIN_ITEMS, are_too_large, defer, enable_if_useful};
use nix::sys::prctl::{get_thp_disable, set_thp_disable};

#[test]
fn huge_pages_wait_for_a_large_catalog_and_stay_off_if_the_operator_says_so() {
    let was_off = get_thp_disable().unwrap();
    for is_off_by_operator in [false, true] {
        set_thp_disable(is_off_by_operator).unwrap();
        defer();
        enable_if_useful(|| MIN_ITEMS - 1);
        assert!(get_thp_disable().unwrap());
        enable_if_useful(|| MIN_ITEMS);
        assert_eq!(get_thp_disable().unwrap(), is_off_by_operator || are_too_large());
    }
    set_thp_disable(was_off).unwrap();
}
