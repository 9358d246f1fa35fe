//! Converts profiles, consent and users.

use super::{absent_if_empty, parse_item_ids};
use crate::v1;
use docent_types::limits::MAX_ERASED_EVENT_IDS;
use docent_types::merge::ErasureMark;
use docent_types::opt_out_periods::OptOutPeriods;
use docent_types::user::{Consent, User, UserChange, UserProfile};
use docent_types::user_export::{UserExportPage, UserRecords};
use docent_types::user_vector::UserVectorRow;
use docent_types::{Error, UserId};
use std::collections::BTreeMap;

impl From<Consent> for v1::Consent {
    fn from(consent: Consent) -> v1::Consent {
        v1::Consent { collect: consent.collect, recommend: consent.recommend, train: consent.train }
    }
}

impl From<v1::Consent> for Consent {
    fn from(consent: v1::Consent) -> Consent {
        Consent { collect: consent.collect, recommend: consent.recommend, train: consent.train }
    }
}

impl From<UserProfile> for v1::Profile {
    fn from(profile: UserProfile) -> v1::Profile {
        v1::Profile { user_id: profile.user_id.into(), attributes: profile.attributes }
    }
}

impl TryFrom<v1::Profile> for UserProfile {
    type Error = Error;

    /// Checks the id and the attributes.
    fn try_from(profile: v1::Profile) -> Result<UserProfile, Error> {
        let profile = UserProfile { user_id: UserId::new(profile.user_id)?, attributes: profile.attributes };
        profile.validate()?;
        Ok(profile)
    }
}

impl From<User> for v1::User {
    fn from(user: User) -> v1::User {
        v1::User {
            user_id: user.user_id.into(),
            attributes: user.attributes,
            consent: Some(user.consent.into()),
            blocks: user.blocks.into_iter().map(String::from).collect(),
            events: user.events,
            merged_into: user.merged_into.map(String::from).unwrap_or_default(),
            merged: user.merged.into_iter().map(String::from).collect(),
            last_erased_ms: user.last_erased_ms,
            opt_out_periods: user.opt_out_periods.to_intervals(),
        }
    }
}

impl TryFrom<v1::UserVector> for UserVectorRow {
    type Error = Error;

    fn try_from(row: v1::UserVector) -> Result<UserVectorRow, Error> {
        Ok(UserVectorRow { user_id: UserId::new(row.user_id)?, vector: row.vector.into() })
    }
}

impl From<UserExportPage> for v1::UserExport {
    fn from(page: UserExportPage) -> v1::UserExport {
        let UserRecords { user, merges, erasures, recommendations, enrollments, vectors } = page.records;
        let vectors = vectors
            .into_iter()
            .map(|(vector_set, vector)| v1::ExportedUserVector { vector_set, vector: vector.to_vec() });
        let enrollments =
            enrollments.iter().zip(page.enrollment_names).map(|(enrollment, names)| v1::ExportedEnrollment {
                experiment: names.map(Into::into),
                enrolled_ms: enrollment.enrolled_ms,
                earlier_clicks: enrollment.earlier_outcome.click_count,
                earlier_purchases: enrollment.earlier_outcome.purchase_count,
                earlier_revenue: enrollment.earlier_outcome.revenue(),
            });
        let merges = merges.into_iter().map(|(alias, counts)| v1::ExportedMerge {
            user_id: alias.into(),
            events: counts.events,
            not_collected: counts.not_collected,
            attributes_dropped: counts.attributes_dropped,
        });
        let erasures = erasures.into_iter().map(|erasure| v1::ExportedErasure {
            user_id: erasure.user_id.into(),
            erased_ms: erasure.erased_ms,
            consent: Some(erasure.consent.into()),
            event_id_hashes: erasure.event_id_hashes,
        });
        v1::UserExport {
            user: user.map(Into::into),
            merges: merges.collect(),
            erasures: erasures.collect(),
            recommendations: recommendations.into_iter().map(Into::into).collect(),
            enrollments: enrollments.collect(),
            vectors: vectors.collect(),
            events: page.events.into_iter().map(Into::into).collect(),
            next_cursor: page.next_cursor.unwrap_or_default(),
        }
    }
}

impl TryFrom<v1::ChangeUserRequest> for UserChange {
    type Error = Error;

    /// Checks the ids, and rejects an attribute that is both set and removed.
    fn try_from(request: v1::ChangeUserRequest) -> Result<UserChange, Error> {
        let mut attributes: BTreeMap<String, Option<String>> =
            request.attributes.into_iter().map(|(key, value)| (key, Some(value))).collect();
        for key in request.remove_attributes {
            let previous = attributes.insert(key, None);
            if matches!(previous, Some(Some(_))) {
                return Err(Error::invalid("remove_attributes", "an attribute is both set and removed"));
            }
        }
        Ok(UserChange {
            attributes,
            collect: request.collect,
            recommend: request.recommend,
            train: request.train,
            block: parse_item_ids("block", request.block)?,
            unblock: parse_item_ids("unblock", request.unblock)?,
            changed_ms: None,
        })
    }
}

impl TryFrom<v1::User> for User {
    type Error = Error;

    /// Validates the user's id and the ids that the message refers to.
    fn try_from(user: v1::User) -> Result<User, Error> {
        Ok(User {
            user_id: UserId::new(user.user_id)?,
            attributes: user.attributes,
            consent: user.consent.map(Consent::from).ok_or_else(|| Error::invalid("consent", "consent is missing"))?,
            blocks: parse_item_ids("blocks", user.blocks)?,
            events: user.events,
            merged_into: absent_if_empty(user.merged_into).map(UserId::new).transpose()?,
            merged: user.merged.into_iter().map(UserId::new).collect::<Result<_, _>>()?,
            last_erased_ms: user.last_erased_ms,
            opt_out_periods: OptOutPeriods::from_intervals(&user.opt_out_periods)?,
        })
    }
}

impl From<ErasureMark> for v1::Erasure {
    fn from(mark: ErasureMark) -> v1::Erasure {
        v1::Erasure {
            hash_key: mark.hash_key.to_vec().into(),
            user_hash: mark.user_hash,
            erased_ms: mark.erased_ms,
            consent: Some(mark.consent.into()),
            event_hashes: mark.event_hashes.into_iter().map(u32::from_be_bytes).collect(),
        }
    }
}

impl TryFrom<v1::Erasure> for ErasureMark {
    type Error = Error;

    /// Checks the size of the key and the number of event hashes.
    fn try_from(erasure: v1::Erasure) -> Result<ErasureMark, Error> {
        let Ok(hash_key) = <[u8; 16]>::try_from(&erasure.hash_key[..]) else {
            return Err(Error::invalid("hash_key", "hash_key must have 16 bytes"));
        };
        if erasure.event_hashes.len() > MAX_ERASED_EVENT_IDS {
            let message = format!(
                "the erasure has {} event hashes; at most {MAX_ERASED_EVENT_IDS} are allowed",
                erasure.event_hashes.len()
            );
            return Err(Error::invalid("event_hashes", message));
        }
        let consent = erasure.consent.ok_or_else(|| Error::invalid("consent", "consent is missing"))?;
        Ok(ErasureMark {
            hash_key,
            user_hash: erasure.user_hash,
            erased_ms: erasure.erased_ms,
            consent: consent.into(),
            event_hashes: erasure.event_hashes.into_iter().map(u32::to_be_bytes).collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::ItemId;
    use std::collections::BTreeMap;

    #[test]
    fn a_user_and_a_profile_round_trip_through_their_messages() {
        let user = User {
            user_id: UserId::new("u").unwrap(),
            attributes: BTreeMap::from([("country".to_owned(), "de".to_owned())]),
            consent: Consent { collect: true, recommend: false, train: true },
            blocks: vec![ItemId::new("a").unwrap()],
            events: 7,
            merged_into: Some(UserId::new("account").unwrap()),
            merged: vec![UserId::new("visitor").unwrap()],
            last_erased_ms: Some(9),
            opt_out_periods: OptOutPeriods::from_intervals(&["2026-05-01T10:00:00.25Z/..".to_owned()]).unwrap(),
        };
        assert_eq!(User::try_from(v1::User::from(user.clone())).unwrap(), user);
        let profile = UserProfile { user_id: user.user_id, attributes: user.attributes };
        assert_eq!(UserProfile::try_from(v1::Profile::from(profile.clone())).unwrap(), profile);
    }
}
