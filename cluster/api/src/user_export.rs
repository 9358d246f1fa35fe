//! The export of everything that is stored about one person.

use crate::events::Event;
use crate::experiments::ExperimentRef;
use crate::recommendation_store::StoredRecommendation;
use crate::users::{Consent, User};
use docent_types::schema::AttributeTypes;
use docent_types::user_export::{UserExportPage, UserRecords};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A page of everything that is stored about a person. Pages after the first hold only events.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct UserExport {
    /// The person's account with its attributes, consent, blocks and aliases. Null for an erased person.
    pub user: Option<User>,
    /// The merge of each alias.
    pub merges: Vec<ExportedMerge>,
    /// The marks that earlier erasures have left under the person's ids.
    pub erasures: Vec<ExportedErasure>,
    /// Stored recommendations, newest first.
    pub recommendations: Vec<StoredRecommendation>,
    /// The experiments in which the person is counted.
    pub enrollments: Vec<ExportedEnrollment>,
    /// The vectors that were imported for the person.
    #[serde(default)]
    pub vectors: Vec<ExportedUserVector>,
    /// Up to 10,000 events, in an arbitrary but stable order. They include those that were sent under an alias.
    pub events: Vec<Event>,
    /// Value of `cursor` for the next page. It is absent on the last page, and only there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
}

/// What a merge did with the data of a visitor, whose id is now an alias.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExportedMerge {
    /// The alias.
    pub user_id: String,
    /// Number of events that were moved to the account.
    pub events: u64,
    /// Number of events that were dropped because of an opt-out or an erasure.
    pub not_collected: u64,
    /// Number of attributes that were dropped because the account would have had too many.
    pub attributes_dropped: u64,
}

/// The arm of a person in an experiment.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ExportedEnrollment {
    /// The experiment and the arm. Null if the experiment was removed, in which case this record is about to be too.
    pub experiment: Option<ExperimentRef>,
    /// Time of the person's first list in the experiment, in milliseconds since 1970.
    pub enrolled_ms: i64,
    /// The person's clicks on lists in the 90 days before, as they were known then.
    #[serde(default)]
    pub earlier_clicks: u32,
    /// The same for their purchases.
    #[serde(default)]
    pub earlier_purchases: u32,
    /// The value of those purchases.
    #[serde(default)]
    pub earlier_revenue: f64,
}

/// A vector that was imported for a person.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ExportedUserVector {
    /// Id of the imported item vectors to which it belongs.
    pub vector_set: u64,
    /// The vector as it was sent.
    pub vector: Vec<f32>,
}

/// What remains of an erasure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExportedErasure {
    /// The id that was erased. Only a hash of it is stored.
    pub user_id: String,
    /// Events up to this time, in milliseconds since 1970, are rejected.
    pub erased_ms: i64,
    /// Consent flags at the time of the erasure, whose opt-outs still apply.
    pub consent: Consent,
    /// Number of erased events whose ids are remembered as 4-byte hashes.
    pub event_id_hashes: u32,
}

impl UserExport {
    /// Converts a page for a response. `types` are the schema's user attributes.
    pub fn from_page(page: UserExportPage, types: &AttributeTypes) -> UserExport {
        let UserRecords { user, merges, erasures, recommendations, enrollments, vectors } = page.records;
        let vectors =
            vectors.into_iter().map(|(vector_set, vector)| ExportedUserVector { vector_set, vector: vector.to_vec() });
        let enrollments = enrollments.iter().zip(page.enrollment_names).map(|(enrollment, names)| ExportedEnrollment {
            experiment: names.map(|names| ExperimentRef { name: names.name, arm: names.arm }),
            enrolled_ms: enrollment.enrolled_ms,
            earlier_clicks: enrollment.earlier_outcome.click_count,
            earlier_purchases: enrollment.earlier_outcome.purchase_count,
            earlier_revenue: enrollment.earlier_outcome.revenue(),
        });
        let merges = merges.into_iter().map(|(alias, counts)| ExportedMerge {
            user_id: alias.into(),
            events: counts.events,
            not_collected: counts.not_collected,
            attributes_dropped: counts.attributes_dropped,
        });
        let erasures = erasures.into_iter().map(|erasure| ExportedErasure {
            user_id: erasure.user_id.into(),
            erased_ms: erasure.erased_ms,
            consent: erasure.consent.into(),
            event_id_hashes: erasure.event_id_hashes,
        });
        UserExport {
            user: user.map(|user| User::from_state(user, types)),
            merges: merges.collect(),
            erasures: erasures.collect(),
            recommendations: recommendations.into_iter().map(Into::into).collect(),
            enrollments: enrollments.collect(),
            vectors: vectors.collect(),
            events: page.events.into_iter().map(Into::into).collect(),
            next_cursor: page.next_cursor,
        }
    }
}
