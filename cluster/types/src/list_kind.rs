//! The kinds of list that a general request can ask for, and the fields that each kind takes.

use crate::error::{Error, Result};
use crate::event;
use crate::id::{ItemId, UserId};
use crate::limits::{MAX_BASKET_SIZE, MAX_BUY_AGAIN_TYPES};
use crate::query::{BasketEvent, PopularityScope, QuerySubject, RecommendRequest};
use crate::rules::validate_list;
use crate::user_vector::{UserVector, validate_user_vector};
use serde::de::value::{Error as NameError, StrDeserializer};
use serde::{Deserialize, Serialize};
use std::str::FromStr;

/// The value of the field `list` of a request or a scenario.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ListKind {
    /// Recommendations for a user, a basket or a session.
    #[default]
    Recommendations,
    BoughtTogether,
    BuyAgain,
    Similar,
    Popular,
    Trending,
    /// No items, for the arm of an experiment that shows no row. Only a scenario can have this kind.
    None,
}

impl ListKind {
    /// Returns the kind's name in the API.
    pub fn name(self) -> &'static str {
        match self {
            ListKind::Recommendations => "recommendations",
            ListKind::BoughtTogether => "bought_together",
            ListKind::BuyAgain => "buy_again",
            ListKind::Similar => "similar",
            ListKind::Popular => "popular",
            ListKind::Trending => "trending",
            ListKind::None => "none",
        }
    }
}

/// Why a scenario's fallback was served in the place of its list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FallbackReason {
    /// The list needs an item, and the request has none.
    MissingItem,
    /// The list needs a user, and the request has none.
    MissingUser,
    /// The item for which similar items were requested is not in the catalog, or is hidden from the caller.
    UnknownItem,
    /// The model has no history of the user that it may use.
    UnknownUser,
    /// The list had no items other than pins and backfill.
    EmptyList,
}

impl FallbackReason {
    /// Returns the reason's name in the API.
    pub fn name(self) -> &'static str {
        match self {
            FallbackReason::MissingItem => "missing_item",
            FallbackReason::MissingUser => "missing_user",
            FallbackReason::UnknownItem => "unknown_item",
            FallbackReason::UnknownUser => "unknown_user",
            FallbackReason::EmptyList => "empty_list",
        }
    }
}

/// The fallback that a response holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UsedFallback {
    pub list: ListKind,
    pub reason: FallbackReason,
}

impl FromStr for ListKind {
    type Err = Error;

    fn from_str(name: &str) -> Result<ListKind> {
        ListKind::deserialize(StrDeserializer::<NameError>::new(name))
            .map_err(|error| Error::invalid("list", error.to_string()))
    }
}

/// The fields of a request that say what its list is about. `None` is a field that the client left out.
#[derive(Clone, Debug, Default)]
pub struct SubjectFields {
    pub list: ListKind,
    /// A request with a scenario needs neither a user nor items, because the scenario may choose a list without them.
    pub has_scenario: bool,
    pub user_id: Option<UserId>,
    pub user_vector: Option<UserVector>,
    /// The item of the page, which a list that needs items takes if `item_ids` is absent.
    pub item_id: Option<ItemId>,
    pub item_ids: Option<Vec<ItemId>>,
    pub events: Option<Vec<BasketEvent>>,
    pub event_types: Option<Vec<String>>,
    pub category: Option<String>,
}

impl SubjectFields {
    /// Builds the request for these fields, with every other setting at its default.
    ///
    /// # Errors
    /// `Invalid`, naming a field that the list needs and lacks, that belongs to another list, or that is too long.
    pub fn into_request(self) -> Result<RecommendRequest> {
        self.reject_fields_of_other_lists()?;
        let SubjectFields {
            list,
            has_scenario,
            user_id,
            user_vector,
            item_id,
            item_ids,
            events,
            event_types,
            category,
        } = self;
        let subject = match list {
            ListKind::Recommendations => {
                if let Some(vector) = &user_vector {
                    validate_user_vector("user_vector", vector)?;
                }
                let subject = match (user_id, item_ids, events) {
                    (None, None, None) if user_vector.is_some() || has_scenario => {
                        QuerySubject::Basket(Vec::new(), None)
                    }
                    (user_id, item_ids, events) => QuerySubject::from_request_fields(user_id, item_ids, events)?,
                };
                return Ok(RecommendRequest { user_vector, ..RecommendRequest::new(subject) });
            }
            ListKind::BuyAgain => {
                let user_id = user_id.ok_or_else(|| Error::invalid("user_id", "the list buy_again needs a user_id"))?;
                return QuerySubject::buy_again(user_id, event_types).map(RecommendRequest::new);
            }
            ListKind::BoughtTogether => bought_together_subject(item_ids.unwrap_or_else(|| Vec::from_iter(item_id)))?,
            ListKind::Similar => match item_ids.as_deref().unwrap_or(item_id.as_slice()) {
                [item_id] => QuerySubject::Similar(item_id.clone()),
                _ => {
                    return Err(Error::invalid(
                        "item_ids",
                        "the list similar needs exactly one id in item_ids, or item_id",
                    ));
                }
            },
            ListKind::Popular => QuerySubject::Popular(PopularityScope { category, is_trending: false }),
            ListKind::Trending => QuerySubject::Popular(PopularityScope { category, is_trending: true }),
            ListKind::None => return Err(Error::invalid("list", "only a scenario can have the list none")),
        };
        Ok(RecommendRequest { viewer: user_id, ..RecommendRequest::new(subject) })
    }

    fn reject_fields_of_other_lists(&self) -> Result<()> {
        use ListKind::{BoughtTogether, BuyAgain, Popular, Recommendations, Similar, Trending};
        let fields: [(&str, bool, &[ListKind]); 5] = [
            ("user_vector", self.user_vector.is_some(), &[Recommendations]),
            ("item_ids", self.item_ids.is_some(), &[Recommendations, BoughtTogether, Similar]),
            ("events", self.events.is_some(), &[Recommendations]),
            ("event_types", self.event_types.is_some(), &[BuyAgain]),
            ("category", self.category.is_some(), &[Popular, Trending]),
        ];
        for (field, is_set, lists) in fields {
            if is_set && !lists.contains(&self.list) {
                let message = format!("{field} does not apply to this kind of list; leave it out, or set `list`");
                return Err(Error::invalid(field, message));
            }
        }
        Ok(())
    }
}

impl QuerySubject {
    /// Returns the kind of list, or `None` for onboarding, whose items are questions.
    pub fn kind(&self) -> Option<ListKind> {
        match self {
            QuerySubject::User(_) | QuerySubject::Basket(..) => Some(ListKind::Recommendations),
            QuerySubject::BoughtTogether(_) => Some(ListKind::BoughtTogether),
            QuerySubject::BuyAgain(..) => Some(ListKind::BuyAgain),
            QuerySubject::Similar(_) => Some(ListKind::Similar),
            QuerySubject::Popular(scope) if scope.is_trending => Some(ListKind::Trending),
            QuerySubject::Popular(_) => Some(ListKind::Popular),
            QuerySubject::Onboarding(_) => None,
        }
    }

    /// Builds the subject for a user's earlier purchases, or for their events of `event_types` if those are given.
    ///
    /// # Errors
    /// `Invalid` if `event_types` is empty, is too long or has an invalid name.
    pub fn buy_again(user_id: UserId, event_types: Option<Vec<String>>) -> Result<QuerySubject> {
        if event_types.as_ref().is_some_and(Vec::is_empty) {
            return Err(Error::invalid("event_types", "event_types is empty; leave it out to get purchases"));
        }
        validate_list("event_types", event_types.as_deref(), MAX_BUY_AGAIN_TYPES, |name, _| {
            event::validate_name("type", name)
        })?;
        Ok(QuerySubject::BuyAgain(user_id, event_types))
    }
}

fn bought_together_subject(item_ids: Vec<ItemId>) -> Result<QuerySubject> {
    if !(1..=MAX_BASKET_SIZE).contains(&item_ids.len()) {
        let message = format!("the list bought_together needs 1 to {MAX_BASKET_SIZE} ids in item_ids, or item_id");
        return Err(Error::invalid("item_ids", message));
    }
    Ok(QuerySubject::BoughtTogether(item_ids))
}
