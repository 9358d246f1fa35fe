//! Checks that every row of the table of request options works in every form that a request or a scenario can take.

use docent_gateway::GatewaySettings;
use docent_proto::v1;
use docent_transport::http::body;
use docent_transport::http::query::{RecommendParams, decode_pairs};
use docent_transport::http::recommend::to_recommend_request;
use docent_types::query::{QuerySubject, RecommendRequest};
use docent_types::request_options::{AllowedValues, OptionScope, OptionValue, REQUEST_OPTIONS, RequestOption};
use docent_types::rules::{BusinessRules, Scenario};
use docent_types::training::AlgorithmRegistry;
use docent_types::{ItemId, Result, UserId};
use serde_json::{Value, json};

/// Returns rules in which only `option` is set.
fn rules_with(option: &RequestOption, text: &str) -> BusinessRules {
    let mut rules = BusinessRules::default();
    option.set_from_text(&mut rules, text).unwrap();
    assert_ne!(rules, BusinessRules::default(), "{}", option.name);
    rules
}

fn example_rules(option: &RequestOption) -> BusinessRules {
    rules_with(option, &option.allowed.example())
}

fn example_json(option: &RequestOption) -> Value {
    match option.get(&example_rules(option)).unwrap() {
        OptionValue::Boolean(value) => json!(value),
        OptionValue::Integer(value) => json!(value),
        OptionValue::Number(value) => json!(value),
        OptionValue::Text(value) => json!(value),
    }
}

fn parse_query(query: &str, subject: QuerySubject) -> Result<RecommendRequest> {
    let uri = format!("/?{query}").parse().unwrap();
    RecommendParams::parse(decode_pairs(&uri)?)?.into_request(subject)
}

fn user() -> QuerySubject {
    QuerySubject::User(UserId::new("ann").unwrap())
}

#[test]
fn every_option_is_read_from_a_json_request() {
    for option in REQUEST_OPTIONS {
        let json = json!({ "user_id": "ann", option.name: example_json(option) });
        let request = to_recommend_request(body::parse(json.to_string().as_bytes()).unwrap()).unwrap();
        assert_eq!(request.rules, example_rules(option));
    }
}

#[test]
fn every_option_round_trips_through_a_json_scenario() {
    for option in REQUEST_OPTIONS {
        let json = json!({ "revision": 1, option.name: example_json(option) });
        let scenario: docent_api::rules::Scenario = body::parse(json.to_string().as_bytes()).unwrap();
        let rules = BusinessRules::from(scenario);
        assert_eq!(rules, example_rules(option));
        assert_eq!(json!(docent_api::rules::Scenario::from(Scenario { revision: 1, rules })), json);
    }
}

#[test]
fn every_option_is_read_once_from_the_query_string_of_the_lists_in_its_scope() {
    for option in REQUEST_OPTIONS {
        let query = format!("{}={}", option.name, option.allowed.example());
        let is_for_popular_lists = option.scope == OptionScope::PopularLists;
        let subject = if is_for_popular_lists { QuerySubject::Popular(Default::default()) } else { user() };
        assert_eq!(parse_query(&query, subject).unwrap().rules, example_rules(option));

        let similar = parse_query(&query, QuerySubject::Similar(ItemId::new("i1").unwrap()));
        assert_eq!(similar.is_ok(), option.scope == OptionScope::AllLists, "{query}");

        let repeated = parse_query(&format!("{query}&{query}"), user()).unwrap_err();
        assert_eq!(repeated.field.as_deref(), Some(option.name));
    }
}

#[test]
fn every_option_round_trips_through_grpc() {
    for option in REQUEST_OPTIONS {
        let scenario = v1::Scenario::from(Scenario { revision: 1, rules: example_rules(option) });
        assert_eq!(BusinessRules::try_from(scenario.clone()).unwrap(), example_rules(option));

        let request = v1::RecommendRequest {
            user_id: "ann".to_owned(),
            n: scenario.n.unwrap_or(0),
            filter: scenario.filter,
            ranking_options: scenario.ranking_options,
            ..Default::default()
        };
        assert_eq!(RecommendRequest::try_from(request).unwrap().rules, example_rules(option));
    }
}

#[test]
fn every_option_of_a_request_overrides_that_of_its_scenario() {
    for option in REQUEST_OPTIONS {
        let other_value = match option.allowed {
            AllowedValues::Boolean | AllowedValues::Switch => "false".to_owned(),
            AllowedValues::TimeWindow => "1h".to_owned(),
            AllowedValues::Integer { min, .. } => min.to_string(),
            AllowedValues::Number { min, .. } => min.to_string(),
            AllowedValues::AttributeName | AllowedValues::StoreCode | AllowedValues::FilterExpression => {
                "other".to_owned()
            }
        };
        let request = rules_with(option, &other_value);
        let scenario = example_rules(option);
        assert_ne!(request, scenario);
        assert_eq!(request.with_defaults(&scenario), request);
        assert_eq!(BusinessRules::default().with_defaults(&scenario), scenario);
    }
}

#[test]
fn every_option_rejects_a_value_that_is_not_allowed() {
    for option in REQUEST_OPTIONS {
        let value = match option.allowed {
            AllowedValues::Boolean | AllowedValues::Switch => json!("perhaps"),
            AllowedValues::TimeWindow => json!("3661d"),
            AllowedValues::Integer { max, .. } => json!(u64::from(max) + 1),
            AllowedValues::Number { max, .. } => json!(max + 1.0),
            AllowedValues::AttributeName | AllowedValues::StoreCode => json!("x".repeat(5_000)),
            AllowedValues::FilterExpression => json!("x".repeat(docent_types::rules::MAX_FILTER_BYTES + 1)),
        };
        // No URL can hold an expression that is too long.
        if !matches!(option.allowed, AllowedValues::FilterExpression) {
            let query = format!("{}={}", option.name, value.to_string().trim_matches('"'));
            assert_eq!(parse_query(&query, user()).unwrap_err().field.as_deref(), Some(option.name));
        }

        let json = json!({ "user_id": "ann", option.name: value }).to_string();
        let request = body::parse(json.as_bytes()).and_then(to_recommend_request);
        let error = request.and_then(|request| request.rules.validate()).unwrap_err();
        assert_eq!(error.field.as_deref(), Some(option.name));
    }
}

#[test]
fn every_option_is_in_the_openapi_document_with_its_description_and_range() {
    let node_limits = GatewaySettings::default().node_limits();
    let document = docent_api::document(&AlgorithmRegistry::from_iter([]), node_limits);
    for option in REQUEST_OPTIONS {
        let is_for_popular_lists = option.scope == OptionScope::PopularLists;
        let path = if is_for_popular_lists { "/v1/trending" } else { "/v1/users/{id}/recommendations" };
        let parameters = document["paths"][path]["get"]["parameters"].as_array().unwrap();
        let parameter = parameters.iter().find(|parameter| parameter["name"] == option.name).unwrap();
        let schema = &parameter["schema"];
        assert_eq!(schema["description"], option.help());
        if matches!(option.allowed, AllowedValues::Integer { .. } | AllowedValues::Number { .. }) {
            assert_eq!(schema["maximum"].as_f64(), example_json(option).as_f64(), "{}", option.name);
        }
        for body_type in ["RecommendRequest", "Scenario"] {
            let mut nullable_schema = schema.clone();
            nullable_schema["type"] = json!([schema["type"], "null"]);
            assert_eq!(document["components"]["schemas"][body_type]["properties"][option.name], nullable_schema);
        }
    }
}

#[test]
fn an_unknown_parameter_is_rejected_with_the_names_of_the_known_ones() {
    let error = parse_query("colour=red", user()).unwrap_err();
    assert_eq!(error.field.as_deref(), Some("colour"));
    for known in ["unknown parameter", "cursor", "exclude_ids", "diversity"] {
        assert!(error.message.contains(known), "{error}");
    }
}
