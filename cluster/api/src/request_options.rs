//! The JSON fields, query parameters and OpenAPI schemas of the request options, all derived from the table in
//! [`docent_types::request_options`].

use crate::external_schemas::nullable;
use crate::route::{QueryParameter, RouteSpec};
use docent_types::request_options::{AllowedValues, OptionScope, REQUEST_OPTIONS, RequestOption};
use docent_types::with_request_options;
use utoipa::openapi::schema::{KnownFormat, ObjectBuilder, SchemaFormat, Type};
use utoipa::openapi::{RefOr, Schema};

/// Declares a JSON struct that has the fields of `BusinessRules` after its own. Pass it to `with_request_options!`.
///
/// `Boost`, `Pin`, `Reserve`, `Cap` and `FilterRule` from [`crate::rules`] must be in scope.
///
/// `#[serde(flatten)]` cannot do this. It buffers values without a limit, and its errors do not name the field.
macro_rules! struct_with_rule_fields {
    (
        [$($(#[doc = $doc:literal])+ $name:ident: $type:ident $details:tt)+]
        $(#[$($attribute:tt)+])*
        pub struct $struct_name:ident { $($own_fields:tt)* }
    ) => {
        $(#[$($attribute)+])*
        pub struct $struct_name {
            $($own_fields)*
            $(
                $(#[doc = $doc])+
                #[serde(skip_serializing_if = "Option::is_none")]
                #[schema(schema_with = crate::request_options::schemas::$name)]
                pub $name: Option<$type>,
            )+
            /// Factors for the odds that some items are chosen; at most 6.
            #[serde(default, deserialize_with = "crate::list::optional", skip_serializing_if = "Option::is_none")]
            pub boost: Option<Vec<Boost>>,
            /// Items in fixed positions; at most 50.
            #[serde(default, deserialize_with = "crate::list::optional", skip_serializing_if = "Option::is_none")]
            pub pins: Option<Vec<Pin>>,
            /// Parts of each page for the best items that match a filter; at most 4.
            #[serde(default, deserialize_with = "crate::list::optional", skip_serializing_if = "Option::is_none")]
            pub reserve: Option<Vec<Reserve>>,
            /// Limits on items that share a value; at most 4.
            #[serde(default, deserialize_with = "crate::list::optional", skip_serializing_if = "Option::is_none")]
            pub caps: Option<Vec<Cap>>,
            /// Further filters, each of which can have dates and a condition; at most 4.
            #[serde(default, deserialize_with = "crate::list::optional", skip_serializing_if = "Option::is_none")]
            pub filters: Option<Vec<FilterRule>>,
        }

        impl $struct_name {
            /// Moves the business rules out of this value, without validating them.
            pub fn take_rules(&mut self) -> docent_types::rules::BusinessRules {
                docent_types::rules::BusinessRules {
                    $($name: self.$name.take(),)+
                    boost: crate::request_options::convert_list(self.boost.take()),
                    pins: crate::request_options::convert_list(self.pins.take()),
                    reserve: crate::request_options::convert_list(self.reserve.take()),
                    caps: crate::request_options::convert_list(self.caps.take()),
                    filters: crate::request_options::convert_list(self.filters.take()),
                    list: None,
                    fallback: None,
                }
            }

            /// Replaces all business rules of this value.
            pub fn set_rules(&mut self, rules: docent_types::rules::BusinessRules) {
                $(self.$name = rules.$name;)+
                self.boost = crate::request_options::convert_list(rules.boost);
                self.pins = crate::request_options::convert_list(rules.pins);
                self.reserve = crate::request_options::convert_list(rules.reserve);
                self.caps = crate::request_options::convert_list(rules.caps);
                self.filters = crate::request_options::convert_list(rules.filters);
            }
        }
    };
}
pub(crate) use struct_with_rule_fields;

pub(crate) fn convert_list<T, U: From<T>>(list: Option<Vec<T>>) -> Option<Vec<U>> {
    list.map(|list| list.into_iter().map(U::from).collect())
}

/// Generates schema functions for each option, because utoipa and [`QueryParameter`] take functions without arguments.
macro_rules! declare_schema_functions {
    ([$($(#[doc = $doc:literal])+ $name:ident: $type:ident $details:tt)+]) => {
        /// The schemas of the fields of a body, which may be `null`.
        pub(crate) mod schemas {
            $(pub(crate) fn $name() -> super::RefOr<super::Schema> {
                super::option_schema(stringify!($name), true)
            })+
        }

        /// The schema function of each option as a query parameter, in the order of the table.
        const SCHEMA_FUNCTIONS: &[fn() -> RefOr<Schema>] = &[$(|| option_schema(stringify!($name), false)),+];
    };
}

with_request_options!(declare_schema_functions);

/// Returns the type and the description of an option. [`crate::limits`] adds its range.
fn option_schema(name: &str, is_nullable: bool) -> RefOr<Schema> {
    let option = RequestOption::find(name).expect("the name comes from the table");
    let schema = ObjectBuilder::new().description(Some(option.help()));
    let (own_type, schema) = match option.allowed {
        AllowedValues::Boolean | AllowedValues::Switch => (Type::Boolean, schema),
        AllowedValues::Integer { .. } => {
            (Type::Integer, schema.format(Some(SchemaFormat::KnownFormat(KnownFormat::Int32))).minimum(Some(0)))
        }
        AllowedValues::Number { .. } => {
            (Type::Number, schema.format(Some(SchemaFormat::KnownFormat(KnownFormat::Double))))
        }
        AllowedValues::TimeWindow
        | AllowedValues::AttributeName
        | AllowedValues::StoreCode
        | AllowedValues::FilterExpression => (Type::String, schema),
    };
    let types = if is_nullable { nullable(own_type) } else { own_type.into() };
    schema.schema_type(types).into()
}

impl RouteSpec {
    /// Adds a query parameter for each request option that has this scope.
    pub(crate) fn with_request_options(mut self, scope: OptionScope) -> RouteSpec {
        for (option, &schema) in REQUEST_OPTIONS.iter().zip(SCHEMA_FUNCTIONS) {
            if option.scope == scope {
                let RequestOption { name, description, .. } = *option;
                self.query_parameters.push(QueryParameter { name, schema, is_required: false, description });
            }
        }
        self
    }
}
