//! The kinds of list that a general request can ask for, and the fields that each kind takes.

use crate::error::{Error, Result};
use crate::event;
use crate::history_list::{HistoryList, HistorySubject};
use crate::id::{ItemId, UserId};
use crate::limits::{MAX_BASKET_SIZE, MAX_DESCRIPTION_BYTES, MAX_REQUEST_EVENT_TYPES};
use crate::query::{BasketEvent, PopularityScope, QuerySubject, RecommendRequest};
use crate::rules::validate_list;
use crate::upgrade::Feature;
use crate::user_vector::{UserVector, validate_user_vector};
use crate::value_list::ValuesRequest;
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
    RecentlyViewed,
    /// What a user has begun and not finished.
    Continue,
    /// The items that are similar to one which Docent chooses from the user's history.
    BecauseYouViewed,
    /// The items that were published last.
    Latest,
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
            ListKind::RecentlyViewed => "recently_viewed",
            ListKind::Continue => "continue",
            ListKind::BecauseYouViewed => "because_you_viewed",
            ListKind::Latest => "latest",
        }
    }

    /// Returns the part of a user's history with which the list begins, if it is such a list.
    pub fn history_list(self) -> Option<HistoryList> {
        let lists = [HistoryList::RecentlyViewed, HistoryList::Continue, HistoryList::Liked];
        lists.into_iter().find(|list| list.kind() == self)
    }

    /// Returns true if the list is about a user's own events.
    pub fn needs_user(self) -> bool {
        self == ListKind::BuyAgain || self.history_list().is_some()
    }

    /// Returns what a cluster must support before it serves this kind, or stores a scenario that has it.
    pub fn required_feature(self) -> Option<Feature> {
        (self == ListKind::Latest || self.history_list().is_some()).then_some(Feature::ContentLists)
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
    pub text: Option<String>,
    pub values: Option<ValuesRequest>,
}

impl SubjectFields {
    /// Builds the request for these fields, with every other setting at its default.
    ///
    /// # Errors
    /// `Invalid`, naming a field that the list needs and lacks, that belongs to another list, or that is too long.
    pub fn into_request(self) -> Result<RecommendRequest> {
        self.reject_fields_of_other_lists()?;
        self.reject_second_subject()?;
        self.values.iter().try_for_each(ValuesRequest::validate)?;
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
            text,
            values,
        } = self;
        let has_related_value = values.as_ref().is_some_and(|values| values.related_to.is_some());
        let request_for = |subject| RecommendRequest { values: values.clone(), ..RecommendRequest::new(subject) };
        if let Some(text) = text {
            return Ok(RecommendRequest { viewer: user_id, ..request_for(text_subject(text)?) });
        }
        let subject = match list {
            ListKind::Recommendations => {
                if let Some(vector) = &user_vector {
                    validate_user_vector("user_vector", vector)?;
                }
                let subject = match (user_id, item_ids, events) {
                    (None, None, None) if user_vector.is_some() || has_scenario || has_related_value => {
                        QuerySubject::Basket(Vec::new(), None)
                    }
                    (user_id, item_ids, events) => QuerySubject::from_request_fields(user_id, item_ids, events)?,
                };
                return Ok(RecommendRequest { user_vector, ..request_for(subject) });
            }
            ListKind::BuyAgain | ListKind::RecentlyViewed | ListKind::Continue | ListKind::BecauseYouViewed => {
                let Some(user_id) = user_id else {
                    return Err(Error::invalid("user_id", format!("the list {} needs a user_id", list.name())));
                };
                return QuerySubject::for_own_items(list, user_id, event_types).map(request_for);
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
            ListKind::Latest => QuerySubject::Latest { category },
            ListKind::None => return Err(Error::invalid("list", "only a scenario can have the list none")),
        };
        Ok(RecommendRequest { viewer: user_id, ..request_for(subject) })
    }

    /// Rejects a text or a related value beside anything else that says what the list is about.
    fn reject_second_subject(&self) -> Result<()> {
        let has_items_or_vector = self.item_ids.is_some() || self.events.is_some() || self.user_vector.is_some();
        if self.text.is_some() && has_items_or_vector {
            return Err(Error::invalid("text", "send either text, or item_ids, events or user_vector"));
        }
        let has_related_value = self.values.as_ref().is_some_and(|values| values.related_to.is_some());
        if has_related_value && (has_items_or_vector || self.text.is_some() || self.list != ListKind::default()) {
            let message =
                "related_to says what the list is about; leave out list, text, item_ids, events and user_vector";
            return Err(Error::invalid("values.related_to", message));
        }
        Ok(())
    }

    fn reject_fields_of_other_lists(&self) -> Result<()> {
        use ListKind::{
            BecauseYouViewed, BoughtTogether, BuyAgain, Continue, Latest, Popular, RecentlyViewed, Recommendations,
            Similar, Trending,
        };
        let fields: [(&str, bool, &[ListKind]); 6] = [
            ("user_vector", self.user_vector.is_some(), &[Recommendations]),
            ("item_ids", self.item_ids.is_some(), &[Recommendations, BoughtTogether, Similar]),
            ("events", self.events.is_some(), &[Recommendations]),
            ("event_types", self.event_types.is_some(), &[BuyAgain, RecentlyViewed, Continue, BecauseYouViewed]),
            ("category", self.category.is_some(), &[Popular, Trending, Latest]),
            ("text", self.text.is_some(), &[Recommendations, Similar]),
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
            QuerySubject::User(_) | QuerySubject::Basket(..) | QuerySubject::Text(_) => Some(ListKind::Recommendations),
            QuerySubject::History(history) => Some(history.list.kind()),
            QuerySubject::Latest { .. } => Some(ListKind::Latest),
            QuerySubject::BoughtTogether(_) => Some(ListKind::BoughtTogether),
            QuerySubject::BuyAgain(..) => Some(ListKind::BuyAgain),
            QuerySubject::Similar(_) => Some(ListKind::Similar),
            QuerySubject::Popular(scope) if scope.is_trending => Some(ListKind::Trending),
            QuerySubject::Popular(_) => Some(ListKind::Popular),
            QuerySubject::Onboarding(_) => None,
        }
    }

    /// Builds the subject of a kind that [needs a user](ListKind::needs_user). `event_types` replace the kind's own.
    ///
    /// # Errors
    /// `Invalid` if `event_types` is empty, is too long or has an invalid name.
    pub fn for_own_items(kind: ListKind, user_id: UserId, event_types: Option<Vec<String>>) -> Result<QuerySubject> {
        if event_types.as_ref().is_some_and(Vec::is_empty) {
            return Err(Error::invalid("event_types", "event_types is empty; leave it out to get the usual types"));
        }
        validate_list("event_types", event_types.as_deref(), MAX_REQUEST_EVENT_TYPES, |name, _| {
            event::validate_name("type", name)
        })?;
        Ok(match kind.history_list() {
            Some(list) => QuerySubject::History(HistorySubject { user_id, list, event_types }),
            None => QuerySubject::BuyAgain(user_id, event_types),
        })
    }
}

fn text_subject(text: String) -> Result<QuerySubject> {
    if !(1..=MAX_DESCRIPTION_BYTES).contains(&text.len()) {
        return Err(Error::invalid("text", format!("text must have 1 to {MAX_DESCRIPTION_BYTES} bytes")));
    }
    Ok(QuerySubject::Text(text))
}

fn bought_together_subject(item_ids: Vec<ItemId>) -> Result<QuerySubject> {
    if !(1..=MAX_BASKET_SIZE).contains(&item_ids.len()) {
        let message = format!("the list bought_together needs 1 to {MAX_BASKET_SIZE} ids in item_ids, or item_id");
        return Err(Error::invalid("item_ids", message));
    }
    Ok(QuerySubject::BoughtTogether(item_ids))
}
