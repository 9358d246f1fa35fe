//! The table of request options: the numbers, booleans and strings that shape a list of items.
//!
//! Each option is declared once, in [`with_request_options!`](crate::with_request_options). Its row yields:
//!
//! - a field of [`BusinessRules`], its validation, and the rule that a request overrides its scenario (this file);
//! - a field of JSON requests and scenarios, and its OpenAPI schema (`docent-api`);
//! - the conversion to and from the gRPC field of the same name (`docent-proto`);
//! - a query parameter (`docent-gateway`) and a command-line flag (`docent`).
//!
//! To add an option, add a row here and a field to `RankingOptions` in `docent.proto`.

use crate::error::{Error, Result};
use crate::event;
use crate::limits::{MAX_NAME_BYTES, MAX_RESPONSE_ITEMS, MAX_WINDOW_HOURS};
use crate::list_kind::ListKind;
use crate::query::parse_window_hours;
use crate::rules::{Boost, Cap, FilterRule, MAX_FILTER_BYTES, Pin, Reserve, check_filter_size, check_range};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The table of request options. Calls the macro `$generate` with the rows in brackets, followed by any `$arguments`.
///
/// A row has a description for users, a name, a type (`bool`, `u32`, `f64` or `String`), the [`AllowedValues`] and the
/// [`OptionScope`]. Only code that needs a struct field for each option calls this macro. All other code loops over
/// [`REQUEST_OPTIONS`].
///
/// Scenarios store options, so a new row ends with its field number: `stored: "crate::codec::FieldSince36::<23>"`.
#[macro_export]
macro_rules! with_request_options {
    ($generate:ident $(, $($arguments:tt)+)?) => {
        $generate! {
            [
                /// Number of items. Default: 10.
                n: u32 { allowed: Integer { min: 1, max: MAX_RESPONSE_ITEMS }, scope: AllLists }

                /// Expression that every item must satisfy, such as `price < 20 and in_stock`.
                filter: String { allowed: FilterExpression, scope: AllLists }

                /// Boost whose factor is computed for each item, such as `margin * decay(age(published), 30d)`. It
                /// reorders about the best 200 items. An item that lacks a value has the factor 1.
                boost_formula: String {
                    allowed: FilterExpression, scope: AllLists, stored: "crate::codec::FieldSince34::<18>"
                }

                /// Counts only the likes of this much time before now. Default: 1d for trending items; all time for
                /// popular items, favouring recent likes.
                window: String { allowed: TimeWindow, scope: PopularLists }

                /// Prefers items that differ from those above them in the page. Default: 0.
                diversity: f64 { allowed: Number { min: 0.0, max: 1.0 }, scope: AllLists }

                /// Fraction of positions that are drawn at random from the best candidates and from items without
                /// likes. Default: 0.
                exploration: f64 { allowed: Number { min: 0.0, max: 1.0 }, scope: AllLists }

                /// Prefers items that differ from the history and are less popular. Default: 0.
                serendipity: f64 { allowed: Number { min: 0.0, max: 1.0 }, scope: AllLists }

                /// Name of an item attribute that holds user ids. Items whose attribute names the user are excluded.
                exclude_own: String { allowed: AttributeName, scope: UserLists }

                /// Allows items that earlier events would hide. Default: false, but true with `candidates`.
                include_seen: bool { allowed: Switch, scope: UserLists }

                /// Fills a short list with popular items that pass the same rules. Default: true for recommendations
                /// only.
                backfill: bool { allowed: Boolean, scope: AllLists }

                /// Whether the list counts towards click rates and fatigue. Set it to false if the user may not see the
                /// list, as when fetching ahead. Default: true, but false with `candidates`.
                shown: bool { allowed: Boolean, scope: AllLists }
                /// Largest fraction of positions that go to items whose click rate is still uncertain, once impressions
                /// or clicks on lists arrive. Default: 0.2, but 0 with `exploration` or `candidates`.
                trials: f64 {
                    allowed: Number { min: 0.0, max: 1.0 }, scope: UserLists, stored: "crate::codec::FieldSince34::<15>"
                }

                /// Code of a store or market. Only the items that it lists are returned, and its attributes, such as
                /// `price` and `in_stock`, replace the catalog's in rules and in the response.
                store: String { allowed: StoreCode, scope: AllLists, stored: "crate::codec::FieldSince34::<16>" }

                /// How far the user's taste may move candidates that have `candidate_scores`: 0 keeps the search
                /// engine's order, and 1 gives Docent's. Default: 0.3.
                personalization: f64 {
                    allowed: Number { min: 0.0, max: 1.0 }, scope: UserLists, stored: "crate::codec::FieldSince34::<17>"
                }

                /// Finds similar items by their content alone, whoever has liked them. Default: false.
                content_only: bool { allowed: Switch, scope: AllLists, stored: "crate::codec::FieldSince36::<22>" }
            ]
            $($($arguments)+)?
        }
    };
}

/// Generates [`BusinessRules`] and [`REQUEST_OPTIONS`] from the table.
macro_rules! declare_business_rules {
    ([$(
        $(#[doc = $doc:literal])+
        $name:ident: $type:ident { allowed: $allowed:expr, scope: $scope:ident $(, stored: $stored:literal)? }
    )+]) => {
        /// The options that shape a list. A field that is `None` has the scenario's value, or else its default.
        #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
        pub struct BusinessRules {
            $($(#[doc = $doc])+ $(#[serde(with = $stored)])? pub $name: Option<$type>,)+
            pub boost: Option<Vec<Boost>>,
            pub pins: Option<Vec<Pin>>,
            pub reserve: Option<Vec<Reserve>>,
            pub caps: Option<Vec<Cap>>,
            #[serde(default, with = "crate::codec::FieldSince34::<19>")]
            pub filters: Option<Vec<FilterRule>>,
            /// The kind of list, which replaces the request's. Only a scenario sets it.
            #[serde(default, with = "crate::codec::FieldSince34::<20>")]
            pub list: Option<ListKind>,
            /// The kind that is served if the list lacks its item or user, or is empty. Only a scenario sets it.
            #[serde(default, with = "crate::codec::FieldSince34::<21>")]
            pub fallback: Option<ListKind>,
        }

        impl BusinessRules {
            /// Returns these rules, with the value from `defaults` for each field that is not set.
            pub fn with_defaults(&self, defaults: &BusinessRules) -> BusinessRules {
                BusinessRules {
                    $($name: self.$name.as_ref().or(defaults.$name.as_ref()).cloned(),)+
                    boost: self.boost.as_ref().or(defaults.boost.as_ref()).cloned(),
                    pins: self.pins.as_ref().or(defaults.pins.as_ref()).cloned(),
                    reserve: self.reserve.as_ref().or(defaults.reserve.as_ref()).cloned(),
                    caps: self.caps.as_ref().or(defaults.caps.as_ref()).cloned(),
                    filters: self.filters.as_ref().or(defaults.filters.as_ref()).cloned(),
                    list: self.list.or(defaults.list),
                    fallback: self.fallback.or(defaults.fallback),
                }
            }
        }

        /// All request options, in the order of the table.
        pub const REQUEST_OPTIONS: &[RequestOption] = {
            use AllowedValues::*;
            &[$(RequestOption {
                name: stringify!($name),
                description: concat!($($doc),+).trim_ascii_start(),
                allowed: $allowed,
                scope: OptionScope::$scope,
                read_field: |rules| rules.$name.as_ref().map(OptionValue::from),
                parse_field: |rules, text| {
                    rules.$name = text.parse().ok();
                },
            }),+]
        };
    };
}

with_request_options!(declare_business_rules);

/// One row of the table, with access to the option's field of [`BusinessRules`].
#[derive(Clone, Copy, Debug)]
pub struct RequestOption {
    /// The name in JSON, query strings and gRPC. The command-line flag has hyphens for its underscores.
    pub name: &'static str,
    /// What the option does and what its default is, for users.
    pub description: &'static str,
    pub allowed: AllowedValues,
    pub scope: OptionScope,
    read_field: fn(&BusinessRules) -> Option<OptionValue<'_>>,
    /// Sets the field to the parsed text, or to `None` if the text is not of the field's type.
    parse_field: fn(&mut BusinessRules, &str),
}

/// The values that an option accepts. Bounds are inclusive.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum AllowedValues {
    /// True or false.
    Boolean,
    /// True or false, where the command-line flag takes no value and means true.
    Switch,
    Integer {
        min: u32,
        max: u32,
    },
    Number {
        min: f64,
        max: f64,
    },
    /// A whole number of hours, days or weeks; see [`parse_window_hours`].
    TimeWindow,
    AttributeName,
    StoreCode,
    /// Text in the filter language. Only its size is checked here.
    FilterExpression,
}

/// The lists for which an option has a query parameter and a command-line flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OptionScope {
    /// Recommendations, similar items, popular and trending items, and onboarding.
    AllLists,
    /// Only popular and trending items.
    PopularLists,
    /// Only recommendations for a user or a basket.
    UserLists,
}

/// The value of any option.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum OptionValue<'a> {
    Boolean(bool),
    Integer(u32),
    Number(f64),
    Text(&'a str),
}

impl RequestOption {
    /// Returns the option with this name.
    pub fn find(name: &str) -> Option<&'static RequestOption> {
        REQUEST_OPTIONS.iter().find(|option| option.name == name)
    }

    /// Returns the options that have exactly this scope.
    pub fn with_scope(scope: OptionScope) -> impl Iterator<Item = &'static RequestOption> {
        REQUEST_OPTIONS.iter().filter(move |option| option.scope == scope)
    }

    /// Returns the option's value in `rules`, if it is set.
    pub fn get<'a>(&self, rules: &'a BusinessRules) -> Option<OptionValue<'a>> {
        (self.read_field)(rules)
    }

    /// Sets the option in `rules` from the text of a query parameter or a flag.
    ///
    /// # Errors
    /// `Invalid`, naming the option, if the text is of the wrong type or out of range.
    pub fn set_from_text(&self, rules: &mut BusinessRules, text: &str) -> Result<()> {
        (self.parse_field)(rules, text);
        if self.get(rules).is_none() {
            return Err(self.wrong_type_error());
        }
        self.validate(rules)
    }

    /// Checks that the option is either unset in `rules` or has an allowed value.
    pub(crate) fn validate(&self, rules: &BusinessRules) -> Result<()> {
        let Some(value) = self.get(rules) else { return Ok(()) };
        match (self.allowed, value) {
            (AllowedValues::Boolean | AllowedValues::Switch, OptionValue::Boolean(_)) => Ok(()),
            (AllowedValues::Integer { min, max }, OptionValue::Integer(value)) => {
                check_range(self.name, value, min..=max)
            }
            (AllowedValues::Number { min, max }, OptionValue::Number(value)) => {
                check_range(self.name, value, min..=max)
            }
            (AllowedValues::TimeWindow, OptionValue::Text(text)) => parse_window_hours(text).map(drop),
            (AllowedValues::AttributeName | AllowedValues::StoreCode, OptionValue::Text(text)) => {
                event::validate_name(self.name, text)
            }
            (AllowedValues::FilterExpression, OptionValue::Text(text)) => check_filter_size(self.name, text),
            _ => Err(self.wrong_type_error()),
        }
    }

    fn wrong_type_error(&self) -> Error {
        Error::invalid(self.name, format!("{} must be {}", self.name, self.allowed))
    }

    /// Returns the description followed by the allowed values, unless the option is a boolean.
    pub fn help(&self) -> String {
        match self.allowed {
            AllowedValues::Boolean | AllowedValues::Switch => self.description.to_owned(),
            allowed => format!("{} Must be {allowed}.", self.description),
        }
    }
}

impl AllowedValues {
    /// Returns one allowed value as text, so that tests can try every option.
    pub fn example(self) -> String {
        match self {
            AllowedValues::Boolean | AllowedValues::Switch => "true".to_owned(),
            AllowedValues::Integer { max, .. } => max.to_string(),
            AllowedValues::Number { max, .. } => max.to_string(),
            AllowedValues::TimeWindow => "7d".to_owned(),
            AllowedValues::AttributeName => "seller".to_owned(),
            AllowedValues::StoreCode => "north".to_owned(),
            AllowedValues::FilterExpression => "in_stock".to_owned(),
        }
    }
}

impl fmt::Display for AllowedValues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AllowedValues::Boolean | AllowedValues::Switch => write!(f, "true or false"),
            AllowedValues::Integer { min, max } => write!(f, "a whole number from {min} to {max}"),
            AllowedValues::Number { min, max } => write!(f, "a number from {min} to {max}"),
            AllowedValues::TimeWindow => {
                write!(f, "hours, days or weeks, such as 1h, 7d or 2w, up to {}d", MAX_WINDOW_HOURS / 24)
            }
            AllowedValues::AttributeName | AllowedValues::StoreCode => {
                write!(f, "a name of 1 to {} bytes", MAX_NAME_BYTES)
            }
            AllowedValues::FilterExpression => {
                write!(f, "an expression of at most {} bytes", MAX_FILTER_BYTES)
            }
        }
    }
}

impl From<&bool> for OptionValue<'_> {
    fn from(value: &bool) -> Self {
        OptionValue::Boolean(*value)
    }
}

impl From<&u32> for OptionValue<'_> {
    fn from(value: &u32) -> Self {
        OptionValue::Integer(*value)
    }
}

impl From<&f64> for OptionValue<'_> {
    fn from(value: &f64) -> Self {
        OptionValue::Number(*value)
    }
}

impl<'a> From<&'a String> for OptionValue<'a> {
    fn from(value: &'a String) -> Self {
        OptionValue::Text(value)
    }
}
