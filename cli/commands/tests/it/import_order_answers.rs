//! Tests the questions of an import of orders.

use docent_api::uploads::{OrderQuestion, OrderQuestionKind};
use docent_commands::import::order_answers::ask;
use docent_types::schema::orders::find_time_zone;

#[test]
fn the_printed_command_names_no_zone_that_would_be_accepted() {
    let question = OrderQuestion {
        kind: OrderQuestionKind::TimeZone,
        subject: String::new(),
        message: "the times have no zone".to_owned(),
        choices: Vec::new(),
    };
    let hint = ask("orders.csv", &[question], "nothing was stored").hint.unwrap();
    let (_, printed_zone) = hint.rsplit_once("--time-zone=").unwrap();
    assert_eq!(printed_zone, "ZONE");
    assert!(find_time_zone(printed_zone).is_err());
}
