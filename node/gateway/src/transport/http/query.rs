//! Query strings: every parameter is known and given once, except `exclude_ids`, which repeats.

use super::error::HttpError;
use axum::extract::{FromRequestParts, Query};
use axum::http::request::Parts;
use docent_proto::convert::query;
use docent_types::context::RequestContext;
use docent_types::query::{PopularityScope, QuerySubject, RecommendRequest};
use docent_types::rules::BusinessRules;
use docent_types::{Error, Result};

/// The parameters of a query.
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

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<RecommendParams, HttpError> {
        let bad = |_| HttpError::from(Error::invalid("query", "the query string cannot be decoded"));
        let Query(pairs) = Query::<Vec<(String, String)>>::from_request_parts(parts, state).await.map_err(bad)?;
        Ok(RecommendParams::parse(pairs)?)
    }
}

/// The parameters of a user's events.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct UserEventsParams {
    pub(crate) n: Option<u32>,
    pub(crate) after: Option<String>,
    pub(crate) item_id: Option<String>,
}

impl<S: Send + Sync> FromRequestParts<S> for UserEventsParams {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<UserEventsParams, HttpError> {
        let bad = |_| HttpError::from(Error::invalid("query", "the query string cannot be decoded"));
        let Query(pairs) = Query::<Vec<(String, String)>>::from_request_parts(parts, state).await.map_err(bad)?;
        let mut page = UserEventsParams::default();
        for (name, value) in pairs {
            if value.contains('\u{fffd}') {
                return Err(Error::invalid(name, "the value is not UTF-8").into());
            }
            match name.as_str() {
                "n" => parse_once(&mut page.n, &name, &value)?,
                "after" => parse_once(&mut page.after, &name, &value)?,
                "item_id" => parse_once(&mut page.item_id, &name, &value)?,
                _ => return Err(Error::invalid(name, "unknown parameter; known: n, after, item_id").into()),
            }
        }
        Ok(page)
    }
}

fn parse_once<T: std::str::FromStr>(slot: &mut Option<T>, name: &str, text: &str) -> Result<()> {
    if slot.is_some() {
        return Err(Error::invalid(name, format!("{name} is given twice")));
    }
    let value = text.parse().map_err(|_| Error::invalid(name, format!("{name} has a value of the wrong kind")))?;
    *slot = Some(value);
    Ok(())
}

impl RecommendParams {
    fn parse(pairs: Vec<(String, String)>) -> Result<RecommendParams> {
        let mut params = RecommendParams::default();
        for (name, value) in pairs {
            // The decoder puts this where the bytes were not UTF-8; better refused than taken for another id.
            if value.contains('\u{fffd}') {
                return Err(Error::invalid(name, "the value is not UTF-8"));
            }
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

    /// Among what popular items are looked for.
    pub(crate) fn popularity_scope(&self) -> Result<PopularityScope> {
        Ok(PopularityScope {
            window_days: self.window.as_deref().map(query::parse_window).transpose()?,
            category: self.category.clone().map(query::validate_category).transpose()?,
        })
    }

    /// The request about a subject; refuses the parameters of other subjects.
    pub(crate) fn into_request(self, subject: QuerySubject) -> Result<RecommendRequest> {
        let popular = (matches!(subject, QuerySubject::Popular(_)), "popular items");
        let personal = (matches!(subject, QuerySubject::User(_)), "recommendations to a user");
        for (name, is_given, (fits, purpose)) in [
            ("window", self.window.is_some(), popular),
            ("category", self.category.is_some(), popular),
            ("explain", self.explain.is_some(), personal),
            ("context", !self.context.is_empty(), personal),
            ("profile", self.profile.is_some(), personal),
            ("user_id", self.user_id.is_some(), (matches!(subject, QuerySubject::Onboarding(_)), "onboarding")),
            ("session", self.session.is_some(), personal),
            ("include_seen", self.rules.include_seen.is_some(), personal),
            ("exclude_own", self.rules.exclude_own.is_some(), personal),
        ] {
            if is_given && !fits {
                return Err(Error::invalid(name, format!("{name} is for {purpose}")));
            }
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
