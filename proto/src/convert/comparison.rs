//! Converts offline comparisons.

use super::metadata::settings_from_proto;
use crate::v1;
use docent_types::comparison::{CandidateInput, ComparedUser, Comparison, ComparisonInput, ComparisonReport};

impl From<v1::StartComparisonRequest> for ComparisonInput {
    fn from(request: v1::StartComparisonRequest) -> ComparisonInput {
        ComparisonInput {
            candidates: request.candidates.into_iter().map(Into::into).collect(),
            cut_ms: request.cut_ms,
            users_max: request.users_max,
        }
    }
}

impl From<v1::ComparisonCandidate> for CandidateInput {
    fn from(candidate: v1::ComparisonCandidate) -> CandidateInput {
        let v1::ComparisonCandidate { name, version, settings, weights, item_attributes, user_attributes } = candidate;
        let settings = settings_from_proto(settings.as_ref());
        CandidateInput { name, version, settings, weights, item_attributes, user_attributes }
    }
}

impl From<CandidateInput> for v1::ComparisonCandidate {
    fn from(candidate: CandidateInput) -> v1::ComparisonCandidate {
        let CandidateInput { name, version, settings, weights, item_attributes, user_attributes } = candidate;
        let settings = Some(settings.into());
        v1::ComparisonCandidate { name, version, settings, weights, item_attributes, user_attributes }
    }
}

impl From<&Comparison> for v1::Comparison {
    fn from(comparison: &Comparison) -> v1::Comparison {
        v1::Comparison {
            candidates: comparison.candidates.iter().map(|candidate| CandidateInput::from(candidate).into()).collect(),
            current: comparison.current,
            report: comparison.report.as_ref().map(|report| report_to_proto(comparison, report)),
        }
    }
}

fn report_to_proto(comparison: &Comparison, report: &ComparisonReport) -> v1::ComparisonReport {
    let figures = report.figures.iter().map(|figure| v1::ComparisonFigure {
        list: figure.key.list.name().to_owned(),
        likes: figure.key.likes.name().to_owned(),
        candidate: comparison.name_of(figure.candidate).to_owned(),
        users: figure.users,
        ndcg: figure.ndcg,
        difference: figure.difference,
        margin: figure.margin,
    });
    let verdicts = (1..).zip(&report.verdicts);
    let verdicts = verdicts.map(|(index, verdict)| (comparison.name_of(index).to_owned(), verdict.name().to_owned()));
    v1::ComparisonReport {
        summary: report.summary(comparison),
        winner: report.winner.map(|winner| comparison.name_of(winner).to_owned()),
        verdicts: verdicts.collect(),
        cut_ms: report.cut_ms,
        figures: figures.collect(),
        warnings: report.warnings.clone(),
    }
}

impl From<ComparedUser> for v1::ComparedUser {
    fn from(user: ComparedUser) -> v1::ComparedUser {
        let lists = user.lists.into_iter().map(|list| v1::CandidateList {
            item_ids: list.item_ids.into_iter().map(Into::into).collect(),
            ndcg: list.ndcg,
        });
        v1::ComparedUser {
            user_id: user.user_id.into(),
            change: user.change,
            liked: user.liked.into_iter().map(Into::into).collect(),
            lists: lists.collect(),
        }
    }
}
