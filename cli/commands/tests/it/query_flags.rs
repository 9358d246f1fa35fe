//! The unit tests of `src/commands/query_flags.rs`.

use clap::Parser;
use docent_commands::commands::query_flags::{PopularQueryFlags, UserQueryFlags};
use docent_proto::v1;
use docent_types::query::RecommendRequest;
use docent_types::request_options::{AllowedValues, OptionScope, REQUEST_OPTIONS};
use docent_types::rules::BusinessRules;

#[derive(Debug, Parser)]
struct TestCommand {
    #[command(flatten)]
    flags: UserQueryFlags,
}

#[derive(Debug, Parser)]
struct PopularTestCommand {
    #[command(flatten)]
    flags: PopularQueryFlags,
}

#[test]
fn every_request_option_has_a_flag_that_reaches_the_request() {
    for option in REQUEST_OPTIONS {
        let dashes = if option.name.len() == 1 { "-" } else { "--" };
        let mut arguments = vec!["recommend".to_owned(), format!("{dashes}{}", option.name.replace('_', "-"))];
        if option.allowed != AllowedValues::Switch {
            arguments.push(option.allowed.example());
        }
        let message = if option.scope == OptionScope::PopularLists {
            let request = PopularTestCommand::try_parse_from(arguments).unwrap().flags.to_request();
            v1::RecommendRequest { user_id: "ann".to_owned(), ..request }
        } else {
            TestCommand::try_parse_from(arguments).unwrap().flags.to_request("ann".to_owned())
        };

        let mut expected = BusinessRules::default();
        option.set_from_text(&mut expected, &option.allowed.example()).unwrap();
        assert_eq!(RecommendRequest::try_from(message).unwrap().rules, expected);
    }
}

#[test]
fn a_value_out_of_range_is_a_usage_error() {
    let error = TestCommand::try_parse_from(["recommend", "-n", "0"]).unwrap_err();
    assert!(error.to_string().contains("n is 0; it must be 1 to 1000"), "{error}");
}
