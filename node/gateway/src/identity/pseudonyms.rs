//! The boundary between the ids that clients use and the pseudonyms that the rest of the cluster sees.
//!
//! Every user that a client names passes through [`IdTranslator::identify_user`]. An operation that skipped it would
//! fail, because a plain user id is routed to no shard.
//!
//! Whether a response holds plain ids depends only on the caller, never on how the data was written. A caller who may
//! not read personal data therefore learns nothing by storing a pseudonym and reading it back.

use super::principal::Principal;
use docent_rules::field::split_tags;
use docent_security::data_key::DataKey;
use docent_security::pseudonym::{IdCipher, IdKind, PseudonymKey};
use docent_types::collection::CollectionState;
use docent_types::event::Event;
use docent_types::item::{Item, ItemChange};
use docent_types::metadata::ClusterMetadata;
use docent_types::packed_impressions::{to_public_id, to_stored_id};
use docent_types::pseudonym::{STORED_PREFIX, format_exported, parse_exported, parse_stored};
use docent_types::query::{RecommendRequest, RecommendedItem};
use docent_types::recommendation_store::RecommendationWithEvents;
use docent_types::schema::AttributeTypes;
use docent_types::schema::attribute::AttributeType;
use docent_types::user::User;
use docent_types::{Error, ErrorKind, EventId, Result, UserId};
use std::sync::Arc;

/// The keys of one collection's pseudonyms.
pub(crate) struct CollectionPseudonymKeys {
    pub(crate) stored: PseudonymKey,
    /// A restored copy stores the pseudonyms of its origin, but shows and accepts those of this key. Otherwise its
    /// administrators could turn the origin's exports into plain ids.
    exported_by_copy: Option<PseudonymKey>,
}

impl CollectionPseudonymKeys {
    pub(crate) fn new(data_key: &DataKey, collection: &CollectionState) -> CollectionPseudonymKeys {
        let scope_key = data_key.for_collection(&collection.pseudonym_scope);
        CollectionPseudonymKeys {
            stored: PseudonymKey::new(&scope_key),
            exported_by_copy: collection.is_copy().then(|| PseudonymKey::new(&scope_key.for_copy(&collection.name))),
        }
    }
}

/// Translates the ids in one caller's requests to stored pseudonyms, and those in the responses back.
pub struct IdTranslator {
    /// The expanded key is boxed, because it would add a kilobyte to every future that holds a translator.
    cipher: Box<IdCipher>,
    /// See [`CollectionPseudonymKeys::exported_by_copy`].
    copy_cipher: Option<Box<IdCipher>>,
    principal: Arc<Principal>,
    is_pseudonymous: bool,
    /// Its format limits the length of event ids.
    metadata: Arc<ClusterMetadata>,
}

impl IdTranslator {
    pub(crate) fn new(
        keys: &CollectionPseudonymKeys,
        principal: Arc<Principal>,
        is_pseudonymous: bool,
        metadata: Arc<ClusterMetadata>,
    ) -> IdTranslator {
        let copy_cipher = keys.exported_by_copy.as_ref().map(|key| Box::new(key.cipher()));
        IdTranslator { cipher: Box::new(keys.stored.cipher()), copy_cipher, principal, is_pseudonymous, metadata }
    }

    /// Returns the stored pseudonym for a plain id, or for a pseudonym that this collection has exported.
    fn pseudonymize(&mut self, kind: IdKind, named: &str) -> Result<&str> {
        if let Some(copy_cipher) = &mut self.copy_cipher
            && parse_exported(named).is_some()
        {
            let authenticated = copy_cipher.pseudonymize(kind, named)?.to_owned();
            let plain = copy_cipher.reveal(kind, &authenticated).ok_or_else(foreign_pseudonym_error)?;
            return self.cipher.pseudonymize(kind, plain);
        }
        self.cipher.pseudonymize(kind, named)
    }

    /// Returns the stored pseudonym of a user whom the caller has named by a plain id or by an exported pseudonym.
    ///
    /// # Errors
    /// `Invalid` for the field `user_id`, or the error of [`Principal::authorize_user`].
    pub fn identify_user(&mut self, named: &str) -> Result<UserId> {
        let user_id = self.principal.authorize_user(named)?;
        UserId::new(self.pseudonymize(IdKind::User, &user_id)?)
    }

    /// Identifies the user of a recommendation request, if it has one.
    pub fn identify_subject(&mut self, mut request: RecommendRequest) -> Result<RecommendRequest> {
        if let Some(user_id) = request.user_id_mut() {
            *user_id = self.identify_user(user_id.as_str())?;
        }
        Ok(request)
    }

    /// Identifies an imported user and their account. The list of aliases is dropped, because imports ignore it.
    pub fn identify_imported_user(&mut self, user: &mut User) -> Result<()> {
        user.user_id = self.identify_user(user.user_id.as_str())?;
        if let Some(account) = &mut user.merged_into {
            *account = self.identify_user(account.as_str()).map_err(|error| for_field(error, "merged_into"))?;
        }
        user.merged.clear();
        Ok(())
    }

    /// The id of a packed impression is not encrypted. It tells nothing that the event's list and item do not.
    pub fn pseudonymize_event_id(&mut self, named: &str) -> Result<EventId> {
        let event_id = match to_stored_id(named) {
            Some(stored) => EventId::new(stored)?,
            None => EventId::new(self.pseudonymize(IdKind::Event, named)?)?,
        };
        self.metadata.check_event_id_limit(&event_id)?;
        Ok(event_id)
    }

    pub fn pseudonymize_session_id(&mut self, named: &str) -> Result<Arc<str>> {
        Ok(self.pseudonymize(IdKind::Session, named)?.into())
    }

    /// Returns the stored pseudonym for a value of an item attribute of the type `user`. Such a value gives no access
    /// to the user, so any caller may name it. An empty value means that there is no user, and stays empty.
    pub fn pseudonymize_owner(&mut self, named: &str) -> Result<String> {
        if named.is_empty() {
            return Ok(String::new());
        }
        let shown_owner = self.reveal_shown_owner(named);
        Ok(self.pseudonymize(IdKind::User, shown_owner.as_deref().unwrap_or(named))?.to_owned())
    }

    /// Returns the stored form of `named` if this collection is a copy, and its origin exports a user under that text.
    /// Only inherited scenarios may use it, or the copy's team could compare it with owners whose ids they choose.
    pub fn load_origin_pseudonym(&mut self, named: &str) -> Option<String> {
        if self.copy_cipher.is_none() || parse_exported(named).is_none() {
            return None;
        }
        self.cipher.pseudonymize(IdKind::User, named).ok().map(str::to_owned)
    }

    /// Returns the plain id if `named` is the pseudonym that browsers see for an item's owner.
    fn reveal_shown_owner(&mut self, named: &str) -> Option<String> {
        let (_, ciphertext) = parse_exported(named)?;
        self.cipher.reveal(IdKind::Owner, &format!("{STORED_PREFIX}{ciphertext}")).map(str::to_owned)
    }

    /// Replaces the values of an item's attributes of the type `user`.
    pub fn pseudonymize_item(&mut self, item: &mut Item, types: &AttributeTypes) -> Result<()> {
        item.attributes.iter_mut().try_for_each(|(name, value)| self.pseudonymize_attribute(name, value, types))
    }

    /// Like [`IdTranslator::pseudonymize_item`], for the attributes that a change sets.
    pub fn pseudonymize_item_change(&mut self, change: &mut ItemChange, types: &AttributeTypes) -> Result<()> {
        for (name, value) in &mut change.attributes {
            if let Some(value) = value {
                self.pseudonymize_attribute(name, value, types)?;
            }
        }
        Ok(())
    }

    fn pseudonymize_attribute(&mut self, name: &str, value: &mut String, types: &AttributeTypes) -> Result<()> {
        // Reading or comparing such a value would reveal whom a pseudonym of the copy's origin stands for.
        if self.copy_cipher.is_some()
            && (split_tags(value).any(|tag| self.cipher.reveal(IdKind::User, tag).is_some())
                || self.reveal_shown_owner(value).is_some())
        {
            return Err(Error::invalid(format!("attributes.{name}"), "this is a pseudonym of another collection"));
        }
        // An item keeps its pseudonyms when their declaration is removed, and writing it back must not change them.
        if types.get(name) == Some(&AttributeType::User) || parse_exported(value).is_some() {
            *value = self.pseudonymize_owner(value).map_err(|error| for_field(error, &format!("attributes.{name}")))?;
        }
        Ok(())
    }

    /// Returns a stored pseudonym as the caller may see it: as the plain id, or in its exported form.
    ///
    /// # Errors
    /// `Corrupt` if `stored` is not a pseudonym of this node's data key.
    pub fn present(&mut self, kind: IdKind, stored: &str) -> Result<String> {
        if !self.is_pseudonymous {
            return self.reveal(kind, stored);
        }
        let (fingerprint, pseudonym) = match &mut self.copy_cipher {
            // An owner's pseudonym is public, and a copy has inherited users' attributes that hold it.
            Some(copy_cipher) if kind != IdKind::Owner => {
                let plain = self.cipher.reveal(kind, stored).ok_or_else(foreign_pseudonym_error)?;
                (copy_cipher.fingerprint(), copy_cipher.pseudonymize(kind, plain)?)
            }
            _ => (self.cipher.fingerprint(), stored),
        };
        Ok(format_exported(fingerprint, parse_stored(pseudonym).ok_or_else(foreign_pseudonym_error)?))
    }

    /// Returns the plain id of a stored pseudonym, whoever the caller is. It must not reach the caller.
    pub fn reveal(&mut self, kind: IdKind, stored: &str) -> Result<String> {
        self.cipher.reveal(kind, stored).map(str::to_owned).ok_or_else(foreign_pseudonym_error)
    }

    pub fn present_user_id(&mut self, stored: &UserId) -> Result<UserId> {
        UserId::new(self.present(IdKind::User, stored.as_str())?)
    }

    pub fn present_event_id(&mut self, stored: &EventId) -> Result<EventId> {
        EventId::new(self.present_event_text(stored.as_str())?)
    }

    /// Like [`IdTranslator::present_event_id`], for a caller that needs only the text.
    pub fn present_event_text(&mut self, stored: &str) -> Result<String> {
        match to_public_id(stored) {
            Some(public) => Ok(public),
            None => self.present(IdKind::Event, stored),
        }
    }

    pub fn present_user(&mut self, mut user: User) -> Result<User> {
        for user_id in std::iter::once(&mut user.user_id).chain(&mut user.merged_into).chain(&mut user.merged) {
            *user_id = self.present_user_id(user_id)?;
        }
        user.merged.sort();
        Ok(user)
    }

    pub fn present_users(&mut self, users: Vec<User>) -> Result<Vec<User>> {
        users.into_iter().map(|user| self.present_user(user)).collect()
    }

    pub fn present_events(&mut self, mut events: Vec<Event>) -> Result<Vec<Event>> {
        for events_of_user in events.chunk_by_mut(|a, b| a.user_id == b.user_id) {
            let user_id = self.present_user_id(&events_of_user[0].user_id)?;
            for event in events_of_user {
                event.present_source();
                event.user_id = user_id.clone();
                event.event_id = self.present_event_id(&event.event_id)?;
                if let Some(session_id) = &mut event.session_id {
                    *session_id = self.present(IdKind::Session, session_id)?.into();
                }
            }
        }
        Ok(events)
    }

    pub fn present_attributed_events(&mut self, recommendations: &mut [RecommendationWithEvents]) -> Result<()> {
        for event in recommendations.iter_mut().flat_map(|entry| &mut entry.attributed_events).flatten() {
            event.event_id = self.present_event_id(&event.event_id)?;
        }
        Ok(())
    }

    /// Presents the pseudonyms in an item's attributes. They are recognized by authentication and not by the schema,
    /// which may have changed since the item was written.
    pub fn present_item(&mut self, item: &mut Item) {
        for value in item.attributes.values_mut() {
            if self.cipher.reveal(IdKind::User, value).is_some()
                && let Ok(presented) = self.present_owner(value)
            {
                *value = presented;
            }
        }
    }

    /// Presents the user whom an item names. A browser does not get the user's own pseudonym, because a stranger could
    /// sign up under that text, and the backend's calls for the stranger would then reach the user.
    fn present_owner(&mut self, stored: &str) -> Result<String> {
        if !self.principal.is_browser() {
            return self.present(IdKind::User, stored);
        }
        let plain = self.reveal(IdKind::User, stored)?;
        let owner = self.cipher.pseudonymize(IdKind::Owner, &plain)?.to_owned();
        self.present(IdKind::Owner, &owner)
    }

    pub fn present_recommended_items<'a>(&mut self, items: impl IntoIterator<Item = &'a mut RecommendedItem>) {
        for item in items.into_iter().flat_map(|recommended| &mut recommended.item) {
            self.present_item(item);
        }
    }
}

/// Makes an error about a user id name the field that held the id.
pub fn for_field(error: Error, field: &str) -> Error {
    Error { field: Some(field.to_owned()), ..error }
}

fn foreign_pseudonym_error() -> Error {
    Error::new(ErrorKind::Corrupt, "a stored id is not a pseudonym of this node's data key")
}
