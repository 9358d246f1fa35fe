//! Query strings: every parameter is known and given once, except `exclude_ids`, which repeats.

use super::problem::Problem;
use axum::extract::{FromRequestParts, Query};
use axum::http::request::Parts;
use docent_proto::convert::query;
use docent_types::context::Context;
use docent_types::query::{Among, Recommend, Subject};
use docent_types::steering::Steering;
use docent_types::{Error, Result};

/// The parameters of a query.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Params {
    steering: Steering,
    scenario: Option<String>,
    cursor: Option<String>,
    context: Context,
    exclude_ids: Vec<String>,
    deadline_ms: Option<u32>,
    explain: Option<bool>,
    profile: Option<bool>,
    pub(super) user_id: Option<String>,
    session: Option<String>,
    window: Option<String>,
    category: Option<String>,
}

impl<S: Send + Sync> FromRequestParts<S> for Params {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Params, Problem> {
        let bad = |_| Problem::from(Error::invalid("query", "the query string cannot be decoded"));
        let Query(pairs) = Query::<Vec<(String, String)>>::from_request_parts(parts, state).await.map_err(bad)?;
        Ok(Params::parse(pairs)?)
    }
}

/// The parameters of a user's events.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct EventsPage {
    pub(crate) n: Option<u32>,
    pub(crate) after: Option<String>,
    pub(crate) item_id: Option<String>,
}

impl<S: Send + Sync> FromRequestParts<S> for EventsPage {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<EventsPage, Problem> {
        let bad = |_| Problem::from(Error::invalid("query", "the query string cannot be decoded"));
        let Query(pairs) = Query::<Vec<(String, String)>>::from_request_parts(parts, state).await.map_err(bad)?;
        let mut page = EventsPage::default();
        for (name, value) in pairs {
            if value.contains('\u{fffd}') {
                return Err(Error::invalid(name, "the value is not UTF-8").into());
            }
            match name.as_str() {
                "n" => once(&mut page.n, &name, &value)?,
                "after" => once(&mut page.after, &name, &value)?,
                "item_id" => once(&mut page.item_id, &name, &value)?,
                _ => return Err(Error::invalid(name, "unknown parameter; known: n, after, item_id").into()),
            }
        }
        Ok(page)
    }
}

fn once<T: std::str::FromStr>(slot: &mut Option<T>, name: &str, text: &str) -> Result<()> {
    if slot.is_some() {
        return Err(Error::invalid(name, format!("{name} is given twice")));
    }
    let value = text.parse().map_err(|_| Error::invalid(name, format!("{name} has a value of the wrong kind")))?;
    *slot = Some(value);
    Ok(())
}

impl Params {
    fn parse(pairs: Vec<(String, String)>) -> Result<Params> {
        let mut params = Params::default();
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
                "n" => once(&mut params.steering.n, &name, &value)?,
                "filter" => once(&mut params.steering.filter, &name, &value)?,
                "diversity" => once(&mut params.steering.diversity, &name, &value)?,
                "exploration" => once(&mut params.steering.exploration, &name, &value)?,
                "serendipity" => once(&mut params.steering.serendipity, &name, &value)?,
                "include_seen" => once(&mut params.steering.include_seen, &name, &value)?,
                "exclude_own" => once(&mut params.steering.exclude_own, &name, &value)?,
                "backfill" => once(&mut params.steering.backfill, &name, &value)?,
                "scenario" => once(&mut params.scenario, &name, &value)?,
                "cursor" => once(&mut params.cursor, &name, &value)?,
                "boost" | "pins" | "caps" => {
                    return Err(Error::invalid(name, "put it in a scenario, or in the body of POST /v1/recommend"));
                }
                "deadline_ms" => once(&mut params.deadline_ms, &name, &value)?,
                "explain" => once(&mut params.explain, &name, &value)?,
                "profile" => once(&mut params.profile, &name, &value)?,
                "user_id" => once(&mut params.user_id, &name, &value)?,
                "session" => once(&mut params.session, &name, &value)?,
                "window" => once(&mut params.window, &name, &value)?,
                "category" => once(&mut params.category, &name, &value)?,
                "exclude_ids" => params.exclude_ids.push(value),
                "min_coverage" => {
                    return Err(query::reserved(&name));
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
    pub(crate) fn among(&self) -> Result<Among> {
        Ok(Among {
            window_days: self.window.as_deref().map(query::window).transpose()?,
            category: self.category.clone().map(query::category).transpose()?,
        })
    }

    /// The request about a subject; refuses the parameters of other subjects.
    pub(crate) fn request(self, subject: Subject) -> Result<Recommend> {
        let popular = (matches!(subject, Subject::Popular(_)), "popular items");
        let personal = (matches!(subject, Subject::User(_)), "recommendations to a user");
        for (name, is_given, (fits, purpose)) in [
            ("window", self.window.is_some(), popular),
            ("category", self.category.is_some(), popular),
            ("explain", self.explain.is_some(), personal),
            ("context", !self.context.is_empty(), personal),
            ("profile", self.profile.is_some(), personal),
            ("user_id", self.user_id.is_some(), (matches!(subject, Subject::Onboarding(_)), "onboarding")),
            ("session", self.session.is_some(), personal),
            ("include_seen", self.steering.include_seen.is_some(), personal),
            ("exclude_own", self.steering.exclude_own.is_some(), personal),
        ] {
            if is_given && !fits {
                return Err(Error::invalid(name, format!("{name} is for {purpose}")));
            }
        }
        Ok(Recommend {
            subject,
            scenario: self.scenario,
            steering: self.steering,
            context: self.context,
            candidates: None,
            exclude_ids: query::exclude_ids(self.exclude_ids)?,
            cursor: self.cursor,
            explain: self.explain.unwrap_or(false),
            profile: self.profile.unwrap_or(false),
            deadline_ms: query::deadline_ms(self.deadline_ms.unwrap_or(0))?,
            session: self.session,
        })
    }
}
