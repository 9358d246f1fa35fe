//! Strict parsing of query strings. Unknown parameters are rejected, only `exclude_ids` may be repeated, and an empty
//! value is a value, so that `user_id=` is an invalid id and not an absent one. Every error names its parameter.

use super::error::HttpError;
use axum::extract::{FromRequestParts, Query};
use axum::http::Uri;
use axum::http::request::Parts;
use docent_proto::convert::query;
use docent_types::context::RequestContext;
use docent_types::id::user_or_visitor;
use docent_types::query::{QuerySubject, RecommendRequest};
use docent_types::request_options::{OptionScope, REQUEST_OPTIONS, RequestOption};
use docent_types::rules::BusinessRules;
use docent_types::{Error, Result, UserId};
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;

/// The only parameter that may be repeated.
const EXCLUDE_IDS: &str = "exclude_ids";

/// Extracts the query string into a struct, which must have `#[serde(deny_unknown_fields)]`.
pub(crate) struct StrictQuery<T>(pub(crate) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequestParts<S> for StrictQuery<T> {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<StrictQuery<T>, HttpError> {
        Ok(StrictQuery(deserialize_pairs(&decode_pairs(&parts.uri)?, &[])?))
    }
}

/// Returns the percent-decoded names and values of the query string, in order.
pub fn decode_pairs(uri: &Uri) -> Result<Vec<(String, String)>> {
    let Query(pairs): Query<Vec<(String, String)>> =
        Query::try_from_uri(uri).map_err(|_| Error::invalid("query", "the query string cannot be decoded"))?;
    let encoded_pairs = uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
    let mut names = BTreeSet::new();
    for ((name, _), encoded_pair) in pairs.iter().zip(encoded_pairs) {
        // The decoder replaces invalid UTF-8, and the result could be mistaken for another id.
        if percent_decode_str(encoded_pair).decode_utf8().is_err() {
            return Err(Error::invalid(name, "the value is not UTF-8"));
        }
        if name != EXCLUDE_IDS && !names.insert(name) {
            return Err(Error::invalid(name, format!("{name} is given twice")));
        }
    }
    Ok(pairs)
}

/// Deserializes parameters into a struct. The error for an unknown one lists the struct's fields and `other_names`.
fn deserialize_pairs<T: DeserializeOwned>(pairs: &[(String, String)], other_names: &[&str]) -> Result<T> {
    // The deserializer reads only encoded text.
    let encoded = form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
    let deserializer = serde_urlencoded::Deserializer::new(form_urlencoded::parse(encoded.as_bytes()));
    serde_path_to_error::deserialize(deserializer).map_err(|error| {
        let name = error.path().to_string();
        let cause = error.inner().to_string();
        let message = match cause.strip_prefix("unknown field") {
            Some(expected) if other_names.is_empty() => format!("unknown parameter{expected}"),
            Some(expected) => format!("unknown parameter{expected}, `{}`", other_names.join("`, `")),
            None => format!("{name} has a value of the wrong type: {cause}"),
        };
        Error::invalid(name, message)
    })
}

/// The query parameters for listing or deleting a user's events.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct UserEventsParams {
    pub(crate) n: Option<u32>,
    pub(crate) after: Option<String>,
    pub(crate) item_id: Option<String>,
}

/// The query parameters of a recommendation request.
#[derive(Debug, Default)]
pub struct RecommendParams {
    /// The parameters from the table of request options.
    rules: BusinessRules,
    /// The parameters of the form `context.KEY`.
    context: RequestContext,
    exclude_ids: Vec<String>,
    plain: PlainParams,
}

/// The parameters of a recommendation request that have a fixed name and one value, and that no scenario can set.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct PlainParams {
    scenario: Option<String>,
    cursor: Option<String>,
    deadline_ms: Option<u32>,
    explain: Option<bool>,
    profile: Option<bool>,
    user_id: Option<String>,
    session_id: Option<String>,
    at: Option<String>,
    event_types: Option<String>,
    session: Option<String>,
    category: Option<String>,
}

impl<S: Send + Sync> FromRequestParts<S> for RecommendParams {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<RecommendParams, HttpError> {
        Ok(RecommendParams::parse(decode_pairs(&parts.uri)?)?)
    }
}

impl RecommendParams {
    pub fn parse(pairs: Vec<(String, String)>) -> Result<RecommendParams> {
        let mut params = RecommendParams::default();
        let mut plain_pairs = Vec::new();
        for (name, value) in pairs {
            if let Some(option) = RequestOption::find(&name) {
                option.set_from_text(&mut params.rules, &value)?;
            } else if let Some(key) = name.strip_prefix("context.") {
                params.context.insert(key.to_owned(), value);
            } else if name == EXCLUDE_IDS {
                params.exclude_ids.push(value);
            } else if matches!(name.as_str(), "boost" | "pins" | "reserve" | "caps" | "filters") {
                return Err(Error::invalid(name, "put it in a scenario, or in the body of POST /v1/recommend"));
            } else if name == "min_coverage" {
                return Err(query::reserved_field_error(&name));
            } else {
                plain_pairs.push((name, value));
            }
        }

        let mut other_names = vec![EXCLUDE_IDS, "context.KEY"];
        other_names.extend(REQUEST_OPTIONS.iter().map(|option| option.name));
        params.plain = deserialize_pairs(&plain_pairs, &other_names)?;
        Ok(params)
    }

    /// Returns the user whom onboarding is for.
    pub(super) fn user_id(&self) -> Option<String> {
        self.plain.user_id.clone()
    }

    /// Returns the event types that count as purchases for the items to buy again.
    pub(super) fn event_types(&self) -> Option<Vec<String>> {
        let names = self.plain.event_types.as_ref()?;
        Some(names.split(',').map(str::to_owned).collect())
    }

    /// Returns the category to which popular or trending items are restricted.
    pub(super) fn category(&self) -> Result<Option<String>> {
        self.plain.category.clone().map(query::validate_category).transpose()
    }

    /// Builds the request for `subject`, and rejects parameters that apply only to other subjects.
    pub fn into_request(self, subject: QuerySubject) -> Result<RecommendRequest> {
        let RecommendParams { rules, context, exclude_ids, plain } = self;
        if !matches!(subject, QuerySubject::Popular(_)) {
            let mut popularity_parameters = vec![("category", plain.category.is_some())];
            for option in RequestOption::with_scope(OptionScope::PopularLists) {
                popularity_parameters.push((option.name, option.get(&rules).is_some()));
            }
            reject_given("popular and trending items", &popularity_parameters)?;
        }
        if !matches!(subject, QuerySubject::BuyAgain(..)) {
            reject_given("items to buy again", &[("event_types", plain.event_types.is_some())])?;
        }
        let mut viewer = None;
        if matches!(subject, QuerySubject::Similar(_) | QuerySubject::BoughtTogether(_) | QuerySubject::Popular(_)) {
            viewer = parse_user_or_visitor(plain.user_id, plain.session_id.as_deref())?;
        } else {
            let has_second_user = plain.user_id.is_some() && !matches!(subject, QuerySubject::Onboarding(_));
            let viewer_parameters = [("user_id", has_second_user), ("session_id", plain.session_id.is_some())];
            reject_given(
                "similar, popular and trending items, and items that are bought together",
                &viewer_parameters,
            )?;
        }
        let is_ranked_for_user_or_cart = viewer.is_some()
            || matches!(subject, QuerySubject::User(_) | QuerySubject::BuyAgain(..) | QuerySubject::BoughtTogether(_));
        if !is_ranked_for_user_or_cart {
            let mut user_parameters = vec![
                ("at", plain.at.is_some()),
                ("context", !context.is_empty()),
                ("profile", plain.profile.is_some()),
                ("session", plain.session.is_some()),
            ];
            for option in RequestOption::with_scope(OptionScope::UserLists) {
                user_parameters.push((option.name, option.get(&rules).is_some()));
            }
            reject_given("recommendations to a user", &user_parameters)?;
        }
        Ok(RecommendRequest {
            subject,
            values: None,
            viewer,
            page_item_id: None,
            product_stand_ins: Vec::new(),
            used_source_ids: Vec::new(),
            pending_events: Vec::new(),
            user_vector: None,
            at_ms: plain.at.as_deref().map(query::parse_request_time).transpose()?,
            scenario: plain.scenario,
            draft_scenario: None,
            rules,
            context,
            candidates: None,
            candidate_scores: None,
            exclude_ids: query::parse_exclude_ids(exclude_ids)?,
            cursor: plain.cursor,
            explain: plain.explain.unwrap_or(false),
            features: false,
            profile: plain.profile.unwrap_or(false),
            deadline_ms: plain.deadline_ms.unwrap_or(0),
            session: plain.session,
        })
    }
}

/// Returns the user of a list: `user_id`, or else the visitor of `session_id`. Both must be valid if they are given.
pub(super) fn parse_user_or_visitor(user_id: Option<String>, session_id: Option<&str>) -> Result<Option<UserId>> {
    user_or_visitor(None, session_id)?;
    user_or_visitor(user_id, session_id)?.map(UserId::new).transpose()
}

/// Rejects the first of `parameters` that was given. Each is a name and whether the request has it.
fn reject_given(purpose: &str, parameters: &[(&str, bool)]) -> Result<()> {
    match parameters.iter().find(|(_, is_given)| *is_given) {
        Some((name, _)) => Err(Error::invalid(*name, format!("{name} is for {purpose}"))),
        None => Ok(()),
    }
}
