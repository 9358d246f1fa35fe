//! Tests that the ids which visitors choose break no export, table or terminal, and that exports are private.

use crate::fatigue::send_likes;
use crate::public_load::PublicShop;
use serde_json::json;
use std::os::unix::fs::PermissionsExt;

const VISITOR_IDS: [&str; 6] = ["a b", "a ", "two\r\nlines", "\u{1b}[1mbold\u{1b}[0m", "next\u{85}line", "=1+1"];

fn start_shop_with_visitors() -> PublicShop {
    let shop = PublicShop::start("");
    let events = VISITOR_IDS.map(|id| json!({ "user_id": id, "session_id": id, "item_id": "i1", "type": "view" }));
    shop.page().ingest(&events).unwrap();
    shop
}

#[test]
fn no_control_character_of_a_visitor_is_printed() {
    let shop = start_shop_with_visitors();
    for command in ["users list", "users list --output json", "export users", "export events --format csv"] {
        let printed = shop.cluster.run_cli(&command.split(' ').collect::<Vec<_>>()).unwrap();
        assert!(!printed.replace('\n', "").contains(char::is_control), "{command}: {printed:?}");
        assert!(printed.lines().any(|line| line.contains("two") && line.contains("lines")), "{command}: {printed}");
    }
}

#[test]
fn no_visitor_breaks_an_export() {
    let shop = start_shop_with_visitors();
    let docent = |arguments: &[&str]| shop.cluster.run_cli(arguments).unwrap();

    // An id that CSV had altered would come back as a further user.
    let path = shop.cluster.dir().join("events.csv");
    docent(&["export", "events", "--out", path.to_str().unwrap()]);
    docent(&["import", "csv", path.to_str().unwrap()]);
    assert_eq!(docent(&["export", "users"]).lines().count(), VISITOR_IDS.len());

    send_likes(&shop.backend);
    docent(&["train", "--wait", "--algorithm", "ials", "--dim", "8", "--holdout", "0"]);
    let lists = docent(&["export", "recommendations", "-n", "2"]);
    assert_eq!(lists.lines().filter(|line| line.starts_with('u')).count(), 30, "{lists}");
    assert!(lists.contains("escaped:publishable:a%20b\t"), "{lists}");
    assert!(lists.lines().all(|line| line.split_whitespace().count() == 3), "{lists}");
}

#[test]
fn only_its_owner_can_read_an_export() {
    let shop = start_shop_with_visitors();
    let folder = shop.cluster.dir().join("all");
    shop.cluster.run_cli(&["export", "all", "--out", folder.to_str().unwrap()]).unwrap();
    std::fs::write(folder.join("person.json.partial"), "left by an earlier attempt").unwrap();
    let person = folder.join("person.json");
    shop.cluster.run_cli(&["users", "export", "publishable:a b", "--out", person.to_str().unwrap()]).unwrap();

    assert_eq!(folder.metadata().unwrap().permissions().mode() & 0o777, 0o700);
    for entry in folder.read_dir().unwrap().map(Result::unwrap) {
        assert_eq!(entry.metadata().unwrap().permissions().mode() & 0o777, 0o600, "{entry:?}");
    }
}
