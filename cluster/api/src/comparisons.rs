//! Offline comparisons of candidates on the same held-out events.

use crate::external_schemas;
use crate::time::Timestamp;
use docent_types::comparison::{self, CandidateInput, CandidateVerdict, ComparedList, ComparisonInput, LikeKind};
use docent_types::training::RawSettings;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// Body of `POST /v1/comparisons`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"candidates": [{"name": "heavy likes", "weights": {"like": 4}}, {}]})))]
pub struct StartComparisonRequest {
    /// Two to eight candidates. The first is the baseline.
    #[serde(deserialize_with = "crate::list::bounded")]
    pub candidates: Vec<ComparisonCandidate>,
    /// The time from which events are held out. Default: about the last tenth of the events or, with a stored version,
    /// all that are newer than its training.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cut: Option<Timestamp>,
    /// The number of users beyond which a sample is compared. Default: 10,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub users_max: Option<u32>,
}

/// A stored version, or a model that is trained for one comparison. `{}` is what `POST /v1/jobs` trains by default.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ComparisonCandidate {
    /// Its name in the report. Default: `A`, `B` and so on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// A version that is live, staged or the target of a rollback. It excludes all fields but `name`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// The settings with which it is trained on the events before the cut.
    #[serde(default, skip_serializing_if = "has_no_settings")]
    #[schema(value_type = external_schemas::TrainSettings)]
    pub settings: RawSettings,
    /// Weights of event types that replace the schema's. 0 leaves a type out; any other makes a neutral one positive.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub weights: BTreeMap<String, f32>,
    /// Types of item attributes that replace the schema's.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub item_attributes: BTreeMap<String, String>,
    /// Types of user attributes that replace the schema's.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub user_attributes: BTreeMap<String, String>,
}

fn has_no_settings(settings: &RawSettings) -> bool {
    settings.0.is_empty()
}

/// What a job compares, and what it has found.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Comparison {
    /// The candidates, with their defaults filled in.
    pub candidates: Vec<ComparisonCandidate>,
    /// Index of the candidate that the job's current or next attempt judges, from 0.
    pub current: u32,
    /// The result, once the job has succeeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub report: Option<ComparisonReport>,
}

/// The result of a comparison.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ComparisonReport {
    /// The verdicts and the winner in one sentence.
    pub summary: String,
    /// Name of the candidate that is better than every other one, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub winner: Option<String>,
    /// How each candidate after the first compares with the first, by name.
    #[schema(value_type = BTreeMap<String, external_schemas::CandidateVerdict>)]
    pub verdicts: BTreeMap<String, CandidateVerdict>,
    /// Time from which events were held out, in milliseconds since 1970. It is absent for data without times.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cut_ms: Option<i64>,
    /// One for each kind of list, kind of likes and candidate.
    pub figures: Vec<ComparisonFigure>,
    /// What a reader of the figures should know.
    pub warnings: Vec<String>,
}

/// One candidate's result for one kind of list and of likes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ComparisonFigure {
    #[schema(value_type = external_schemas::ComparedList)]
    pub list: ComparedList,
    #[schema(value_type = external_schemas::LikeKind)]
    pub likes: LikeKind,
    /// Name of the candidate.
    pub candidate: String,
    /// Number of users who have such a request and such likes.
    pub users: u64,
    /// Their mean NDCG@20.
    pub ndcg: f64,
    /// `ndcg` minus that of the first candidate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub difference: Option<f64>,
    /// Half the width of the paired interval of `difference`, if there are at least 30 users. All intervals of a report
    /// hold together with a probability of 95 %.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub margin: Option<f64>,
}

/// A page of a comparison's users.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ListComparedUsersResponse {
    /// Users, those whose lists changed most first. A page may have none although more follow.
    pub users: Vec<ComparedUser>,
    /// Number of this page's users who were left out, because they have opted out or were erased or merged.
    pub omitted_users: u32,
    /// Value of `cursor` for the next page. It is absent on the last page, and only there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

/// The lists behind one user's part in the figure for the discoveries of `recommendations`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ComparedUser {
    /// Id of the user. It is a pseudonym without the role for personal data.
    pub user_id: String,
    /// Share of the items that differ between the first candidate's list and the most different other one, from 0 to 1.
    pub change: f64,
    /// Ids of the held-out items that were new to the user.
    pub liked: Vec<String>,
    /// One list for each candidate, in their order.
    pub lists: Vec<CandidateList>,
}

/// The list that one candidate gave a user.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct CandidateList {
    /// Ids of up to 20 items, best first.
    pub item_ids: Vec<String>,
    /// Its NDCG@20.
    pub ndcg: f64,
}

impl From<StartComparisonRequest> for ComparisonInput {
    fn from(request: StartComparisonRequest) -> ComparisonInput {
        ComparisonInput {
            candidates: request.candidates.into_iter().map(Into::into).collect(),
            cut_ms: request.cut.map(|cut| cut.0),
            users_max: request.users_max,
        }
    }
}

impl From<ComparisonCandidate> for CandidateInput {
    fn from(candidate: ComparisonCandidate) -> CandidateInput {
        let ComparisonCandidate { name, version, settings, weights, item_attributes, user_attributes } = candidate;
        CandidateInput { name, version, settings, weights, item_attributes, user_attributes }
    }
}

impl From<CandidateInput> for ComparisonCandidate {
    fn from(candidate: CandidateInput) -> ComparisonCandidate {
        let CandidateInput { name, version, settings, weights, item_attributes, user_attributes } = candidate;
        ComparisonCandidate { name, version, settings, weights, item_attributes, user_attributes }
    }
}

impl From<&comparison::Comparison> for Comparison {
    fn from(stored: &comparison::Comparison) -> Comparison {
        Comparison {
            candidates: stored.candidates.iter().map(|candidate| CandidateInput::from(candidate).into()).collect(),
            current: stored.current,
            report: stored.report.as_ref().map(|report| ComparisonReport::new(stored, report)),
        }
    }
}

impl ComparisonReport {
    fn new(stored: &comparison::Comparison, report: &comparison::ComparisonReport) -> ComparisonReport {
        let figures = report.figures.iter().map(|figure| ComparisonFigure {
            list: figure.key.list,
            likes: figure.key.likes,
            candidate: stored.name_of(figure.candidate).to_owned(),
            users: figure.users,
            ndcg: figure.ndcg,
            difference: figure.difference,
            margin: figure.margin,
        });
        let verdicts = (1..).zip(&report.verdicts).map(|(index, verdict)| (stored.name_of(index).to_owned(), *verdict));
        ComparisonReport {
            summary: report.summary(stored),
            winner: report.winner.map(|winner| stored.name_of(winner).to_owned()),
            verdicts: verdicts.collect(),
            cut_ms: report.cut_ms,
            figures: figures.collect(),
            warnings: report.warnings.clone(),
        }
    }
}

impl From<comparison::ComparedUser> for ComparedUser {
    fn from(user: comparison::ComparedUser) -> ComparedUser {
        let lists = user.lists.into_iter().map(|list| CandidateList {
            item_ids: list.item_ids.into_iter().map(Into::into).collect(),
            ndcg: list.ndcg,
        });
        ComparedUser {
            user_id: user.user_id.into(),
            change: user.change,
            liked: user.liked.into_iter().map(Into::into).collect(),
            lists: lists.collect(),
        }
    }
}
