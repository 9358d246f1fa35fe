//! Handlers of queries.

use super::body::Json;
use super::problem::Problem;
use super::query::Params;
use super::{App, Segment, segment};
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use docent_api::answers;
use docent_api::steering::Scenario;
use docent_proto::convert::{item_ids, query};
use docent_runtime::threads::aside;
use docent_types::query::{Answer, Recommend, Subject};
use docent_types::{ItemId, UserId};

/// With more items than this, writing an answer takes long enough for others to notice.
const FEW: usize = 64;

fn shown(answer: Answer) -> Response {
    aside(answer.items.len() > FEW, || axum::Json(answers::Answer::from(answer)).into_response())
}

fn request(body: answers::Recommend) -> docent_types::Result<Recommend> {
    if let Some(field) = body.reserved() {
        return Err(query::reserved(field));
    }
    let answers::Recommend {
        n,
        filter,
        boost,
        pins,
        caps,
        diversity,
        exploration,
        serendipity,
        exclude_own,
        include_seen,
        backfill,
        ..
    } = body;
    let ids = |field, ids: Option<Vec<String>>| ids.map(|ids| item_ids(field, ids)).transpose();
    let events = body.events.map(|events| events.into_iter().map(Into::into).collect());
    Ok(Recommend {
        subject: Subject::of(body.user_id.map(UserId::new).transpose()?, ids("item_ids", body.item_ids)?, events)?,
        scenario: body.scenario,
        steering: Scenario {
            revision: None,
            n,
            filter,
            boost,
            pins,
            caps,
            diversity,
            exploration,
            serendipity,
            exclude_own,
            include_seen,
            backfill,
        }
        .into(),
        context: body.context,
        candidates: ids("candidates", body.candidates)?,
        exclude_ids: query::exclude_ids(body.exclude_ids)?,
        cursor: body.cursor,
        explain: body.explain,
        profile: body.profile,
        deadline_ms: query::deadline_ms(body.deadline_ms)?,
        session: body.session,
    })
}

pub(super) async fn recommend(
    State(app): State<App>,
    Json(body): Json<answers::Recommend>,
) -> Result<Response, Problem> {
    Ok(shown(app.gateway.recommend(request(body)?).await?))
}

pub(super) async fn batch(State(app): State<App>, Json(body): Json<answers::Queries>) -> Result<Response, Problem> {
    let results = app.gateway.recommend_batch(body.queries.into_iter().map(request).collect()).await?;
    let items: usize = results.iter().flatten().map(|answer| answer.items.len()).sum();
    let results = results.into_iter().map(Into::into);
    Ok(aside(items > FEW, || axum::Json(answers::QueryResults { results: results.collect() }).into_response()))
}

pub(super) async fn recommendations(
    State(app): State<App>,
    path: Segment,
    params: Params,
) -> Result<Response, Problem> {
    let subject = Subject::User(UserId::new(segment(path)?)?);
    Ok(shown(app.gateway.recommend(params.request(subject)?).await?))
}

pub(super) async fn similar(State(app): State<App>, path: Segment, params: Params) -> Result<Response, Problem> {
    let subject = Subject::Similar(ItemId::new(segment(path)?)?);
    Ok(shown(app.gateway.recommend(params.request(subject)?).await?))
}

pub(super) async fn popular(State(app): State<App>, params: Params) -> Result<Response, Problem> {
    let subject = Subject::Popular(params.among()?);
    Ok(shown(app.gateway.recommend(params.request(subject)?).await?))
}

pub(super) async fn onboarding(State(app): State<App>, params: Params) -> Result<Response, Problem> {
    let subject = Subject::Onboarding(params.user_id.clone().map(UserId::new).transpose()?);
    Ok(shown(app.gateway.recommend(params.request(subject)?).await?))
}

pub(super) async fn explain(
    State(app): State<App>,
    path: Segment<(String, String)>,
    params: Params,
) -> super::Answer<answers::Explanation> {
    let (user, item) = segment(path)?;
    let request = params.request(Subject::User(UserId::new(user)?))?;
    Ok(axum::Json(app.gateway.explain(request, ItemId::new(item)?).await?.into()))
}
