//! Strict parsing of query strings. Unknown parameters are rejected, and only `exclude_ids` may be repeated.
//!
//! axum splits and decodes the pairs, but they are not deserialized into structs with serde. Its form deserializers do
//! not report which parameter is invalid, cannot collect `context.KEY` alongside typed fields, and either reject
//! repeated parameters or treat `user_id=` as absent.

use super::error::HttpError;
use axum::extract::{FromRequestParts, Query};
use axum::http::request::Parts;
use docent_proto::convert::query;
use docent_types::context::RequestContext;
use docent_types::query::{PopularityScope, QuerySubject, RecommendRequest};
use docent_types::rules::BusinessRules;
use docent_types::{Error, Result};

/// The query parameters of a recommendation request.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct RecommendParams {
    rules: BusinessRules,
    scenario: Option<String>,
    cursor: Option<String>,
    context: RequestContext,
    exclude_ids: Vec<String>,
    deadline_ms: Option<u32>,
    explain: Option<bool>,
    profile: Option<bool>,
    pub(super) user_id: Option<String>,
    session: Option<String>,
    window: Option<String>,
    category: Option<String>,
}

impl<S: Send + Sync> FromRequestParts<S> for RecommendParams {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<RecommendParams, HttpError> {
        Ok(RecommendParams::parse(decode_pairs(parts)?)?)
    }
}

/// The query parameters for listing or deleting a user's events.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct UserEventsParams {
    pub(crate) n: Option<u32>,
    pub(crate) after: Option<String>,
    pub(crate) item_id: Option<String>,
}

impl<S: Send + Sync> FromRequestParts<S> for UserEventsParams {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<UserEventsParams, HttpError> {
        let mut params = UserEventsParams::default();
        for (name, value) in decode_pairs(parts)? {
            check_utf8(&name, &value)?;
            match name.as_str() {
                "n" => parse_once(&mut params.n, &name, &value)?,
                "after" => parse_once(&mut params.after, &name, &value)?,
                "item_id" => parse_once(&mut params.item_id, &name, &value)?,
                _ => return Err(Error::invalid(name, "unknown parameter; known: n, after, item_id").into()),
            }
        }
        Ok(params)
    }
}

/// Returns the percent-decoded names and values of the query string, in order.
fn decode_pairs(parts: &Parts) -> Result<Vec<(String, String)>> {
    let Query(pairs) =
        Query::try_from_uri(&parts.uri).map_err(|_| Error::invalid("query", "the query string cannot be decoded"))?;
    Ok(pairs)
}

/// Rejects a value in which the decoder has replaced invalid UTF-8, because it could be mistaken for another id.
fn check_utf8(name: &str, value: &str) -> Result<()> {
    if value.contains(char::REPLACEMENT_CHARACTER) {
        return Err(Error::invalid(name, "the value is not UTF-8"));
    }
    Ok(())
}

/// Parses `text` into `field`, and rejects the parameter if `field` is already set.
fn parse_once<T: std::str::FromStr>(field: &mut Option<T>, name: &str, text: &str) -> Result<()> {
    if field.is_some() {
        return Err(Error::invalid(name, format!("{name} is given twice")));
    }
    let value = text.parse().map_err(|_| Error::invalid(name, format!("{name} has a value of the wrong type")))?;
    *field = Some(value);
    Ok(())
}

impl RecommendParams {
    fn parse(pairs: Vec<(String, String)>) -> Result<RecommendParams> {
        let mut params = RecommendParams::default();
        for (name, value) in pairs {
            check_utf8(&name, &value)?;
            if let Some(key) = name.strip_prefix("context.") {
                if params.context.insert(key.to_owned(), value).is_some() {
                    return Err(Error::invalid(&name, format!("{name} is given twice")));
                }
                continue;
            }
            match name.as_str() {
                "n" => parse_once(&mut params.rules.n, &name, &value)?,
                "filter" => parse_once(&mut params.rules.filter, &name, &value)?,
                "diversity" => parse_once(&mut params.rules.diversity, &name, &value)?,
                "exploration" => parse_once(&mut params.rules.exploration, &name, &value)?,
                "serendipity" => parse_once(&mut params.rules.serendipity, &name, &value)?,
                "include_seen" => parse_once(&mut params.rules.include_seen, &name, &value)?,
                "exclude_own" => parse_once(&mut params.rules.exclude_own, &name, &value)?,
                "backfill" => parse_once(&mut params.rules.backfill, &name, &value)?,
                "scenario" => parse_once(&mut params.scenario, &name, &value)?,
                "cursor" => parse_once(&mut params.cursor, &name, &value)?,
                "boost" | "pins" | "caps" => {
                    return Err(Error::invalid(name, "put it in a scenario, or in the body of POST /v1/recommend"));
                }
                "deadline_ms" => parse_once(&mut params.deadline_ms, &name, &value)?,
                "explain" => parse_once(&mut params.explain, &name, &value)?,
                "profile" => parse_once(&mut params.profile, &name, &value)?,
                "user_id" => parse_once(&mut params.user_id, &name, &value)?,
                "session" => parse_once(&mut params.session, &name, &value)?,
                "window" => parse_once(&mut params.window, &name, &value)?,
                "category" => parse_once(&mut params.category, &name, &value)?,
                "exclude_ids" => params.exclude_ids.push(value),
                "min_coverage" => {
                    return Err(query::reserved_field_error(&name));
                }
                _ => {
                    return Err(Error::invalid(
                        name,
                        "unknown parameter; known: n, scenario, filter, cursor, exclude_ids, exclude_own, \
                         diversity, exploration, serendipity, profile, user_id, context.KEY, \
                         include_seen, backfill, explain, deadline_ms, session, window, category",
                    ));
                }
            }
        }
        Ok(params)
    }

    /// Returns the time window and category to which popular items are restricted.
    pub(crate) fn popularity_scope(&self) -> Result<PopularityScope> {
        Ok(PopularityScope {
            window_days: self.window.as_deref().map(query::parse_window).transpose()?,
            category: self.category.clone().map(query::validate_category).transpose()?,
        })
    }

    /// Builds the request for `subject`, and rejects parameters that apply only to other subjects.
    pub(crate) fn into_request(self, subject: QuerySubject) -> Result<RecommendRequest> {
        if !matches!(subject, QuerySubject::Popular(_)) {
            reject_given("popular items", &[("window", self.window.is_some()), ("category", self.category.is_some())])?;
        }
        if !matches!(subject, QuerySubject::User(_)) {
            let user_parameters = [
                ("explain", self.explain.is_some()),
                ("context", !self.context.is_empty()),
                ("profile", self.profile.is_some()),
                ("session", self.session.is_some()),
                ("include_seen", self.rules.include_seen.is_some()),
                ("exclude_own", self.rules.exclude_own.is_some()),
            ];
            reject_given("recommendations to a user", &user_parameters)?;
        }
        if !matches!(subject, QuerySubject::Onboarding(_)) {
            reject_given("onboarding", &[("user_id", self.user_id.is_some())])?;
        }
        Ok(RecommendRequest {
            subject,
            scenario: self.scenario,
            rules: self.rules,
            context: self.context,
            candidates: None,
            exclude_ids: query::parse_exclude_ids(self.exclude_ids)?,
            cursor: self.cursor,
            explain: self.explain.unwrap_or(false),
            profile: self.profile.unwrap_or(false),
            deadline_ms: query::validate_deadline_ms(self.deadline_ms.unwrap_or(0))?,
            session: self.session,
        })
    }
}

/// Rejects the first of `parameters` that was given. Each is a name and whether the request has it.
fn reject_given(purpose: &str, parameters: &[(&str, bool)]) -> Result<()> {
    match parameters.iter().find(|(_, is_given)| *is_given) {
        Some((name, _)) => Err(Error::invalid(*name, format!("{name} is for {purpose}"))),
        None => Ok(()),
    }
}
