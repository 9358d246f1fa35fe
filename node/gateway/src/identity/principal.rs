//! The caller of a request. Every method of a [`Gateway`](crate::Gateway) acts for the principal of its handle.

use super::authenticator::KeyAuthenticator;
use super::browser::{check_browser_limit, permission_denied};
use super::person::{check_name_is_optional, choose_collection, roles_in};
use super::provider::IdentityProvider;
use docent_api::operations::Operation;
use docent_security::api_key::KeyRejection;
use docent_security::oidc::Person;
use docent_security::user_token::UserToken;
use docent_types::api_key::{ApiKey, ApiKeyId, ApiKeyKind, Role, RoleSet, VISITOR_ID_PREFIX};
use docent_types::collection::CollectionMap;
use docent_types::limits::MAX_ID_BYTES;
use docent_types::pseudonym::parse_exported;
use docent_types::{CollectionId, CollectionName, Error, ErrorKind, Result};
use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

/// The roles that may name a user by a plain id. Any other could link the id to its pseudonymous exports.
const ROLES_WITH_PLAIN_IDS: [Role; 4] = [Role::Ingest, Role::Query, Role::Reasons, Role::PersonalData];

/// The identity and roles of a caller. The query port creates one for each request.
pub struct Principal {
    pub roles: RoleSet,
    credential: Credential,
    /// The first operation of the request that was refused or is audited. It can be more specific than the operation of
    /// the route, as when a request for recommendations also asks for reasons.
    audited_operation: OnceLock<Operation>,
    /// The key that the request created or revoked.
    audited_target_key: OnceLock<ApiKeyId>,
    /// The collection that the request changed, if it may be another than the one in which it acts.
    audited_collection: OnceLock<CollectionName>,
}

/// How a caller has proved its roles.
enum Credential {
    /// The caller is the node itself, or a client of a port or an operation that needs no key.
    None,
    /// The caller presented this key. The authenticator tells whether it is still active.
    ApiKey(Arc<ApiKey>, Arc<KeyAuthenticator>),
    /// The caller presented a token that this key has signed.
    UserToken(Arc<ApiKey>, UserToken, Arc<KeyAuthenticator>),
    /// The caller presented a token of the OpenID Connect provider.
    Person {
        person: Arc<Person>,
        provider: Arc<IdentityProvider>,
        /// The collection to which the request is confined, because it uses the person's roles there.
        collection: Option<CollectionId>,
        /// Whether the request has named that collection.
        is_named: bool,
    },
}

impl Principal {
    /// Creates a caller that has `roles` without presenting a key.
    pub fn new(roles: RoleSet) -> Principal {
        Principal {
            roles,
            credential: Credential::None,
            audited_operation: OnceLock::new(),
            audited_target_key: OnceLock::new(),
            audited_collection: OnceLock::new(),
        }
    }

    /// Creates a caller that has `roles` without presenting a key.
    pub fn with_roles(roles: &[Role]) -> Principal {
        Principal::new(RoleSet::of(roles))
    }

    /// Creates the caller that has presented `key`.
    pub(crate) fn for_key(key: Arc<ApiKey>, authenticator: Arc<KeyAuthenticator>) -> Principal {
        let principal = Principal::new(key.roles);
        Principal { credential: Credential::ApiKey(key, authenticator), ..principal }
    }

    /// Creates the caller that has presented `token`. It has no roles.
    pub(crate) fn for_token(
        signing_key: Arc<ApiKey>,
        token: UserToken,
        authenticator: Arc<KeyAuthenticator>,
    ) -> Principal {
        let principal = Principal::new(RoleSet::default());
        Principal { credential: Credential::UserToken(signing_key, token, authenticator), ..principal }
    }

    /// Creates the caller whom `provider` has identified, with only their roles for the cluster.
    pub(crate) fn for_person(person: Arc<Person>, provider: Arc<IdentityProvider>) -> Principal {
        let principal = Principal::new(person.cluster_roles);
        Principal {
            credential: Credential::Person { person, provider, collection: None, is_named: false },
            ..principal
        }
    }

    /// Adds a person's roles in the request's collection, if they have any, and confines the request to it.
    ///
    /// # Errors
    /// `PermissionDenied` without a role there; `NotFound` if it does not exist; `Invalid` if it must be named.
    pub fn apply_collection_roles(
        &mut self,
        collections: &CollectionMap,
        named: Option<&CollectionName>,
        operation: Operation,
    ) -> Result<()> {
        if let Credential::Person { person, collection, is_named, .. } = &mut self.credential
            && let Some(name) = choose_collection(person, collections, named, operation)?
        {
            *collection = Some(collections.require_named(&name)?.id);
            *is_named = named.is_some();
            self.roles = roles_in(person, &name);
        }
        Ok(())
    }

    /// Checks that the request can mean only one collection.
    ///
    /// # Errors
    /// `Invalid` if a person has to name one, and has not.
    pub fn check_collection_is_unambiguous(&self) -> Result<()> {
        match &self.credential {
            Credential::Person { person, is_named: false, .. } => check_name_is_optional(person),
            _ => Ok(()),
        }
    }

    /// Returns the person whose token the caller presented.
    pub fn person(&self) -> Option<&Arc<Person>> {
        match &self.credential {
            Credential::Person { person, .. } => Some(person),
            _ => None,
        }
    }

    /// Returns true if the caller presented a key or a token of any kind.
    pub fn has_credential(&self) -> bool {
        !matches!(self.credential, Credential::None)
    }

    /// Returns the only collection that the caller reaches, or `None` if it may name any. A browser never chooses, so a
    /// publishable or signing key that was created without a collection reaches only `default`.
    pub fn own_collection(&self) -> Option<CollectionId> {
        if let Credential::Person { collection, .. } = self.credential {
            return collection;
        }
        self.key()?.collection.or(self.is_browser().then_some(CollectionId::DEFAULT))
    }

    /// Returns true if the caller's roles for the cluster allow `operation`, even if the request is confined.
    pub(crate) fn has_cluster_role_for(&self, operation: Operation) -> bool {
        match self.person() {
            Some(person) => operation.permission().allows(person.cluster_roles),
            None => self.own_collection().is_none() && operation.permission().allows(self.roles),
        }
    }

    /// Returns true if the caller presented a publishable key or a user token.
    pub fn is_browser(&self) -> bool {
        self.browser_key().is_some()
    }

    /// Returns the caller's publishable key, or the key that signed its token.
    pub fn browser_key(&self) -> Option<&Arc<ApiKey>> {
        self.key().filter(|key| key.kind != ApiKeyKind::Secret)
    }

    /// Returns the token that the caller presented.
    pub fn user_token(&self) -> Option<&UserToken> {
        match &self.credential {
            Credential::UserToken(_, token, _) => Some(token),
            _ => None,
        }
    }

    /// Returns true if the caller reaches an account through its aliases. A publishable key does not, because a
    /// visitor's id stays in the browser after the person has logged out.
    pub fn follows_merges(&self) -> bool {
        !self.has_publishable_key()
    }

    fn has_publishable_key(&self) -> bool {
        self.key().is_some_and(|key| key.kind == ApiKeyKind::Publishable)
    }

    /// Returns true if exports and listings show the caller plain user ids instead of pseudonyms.
    pub fn may_read_personal_data(&self) -> bool {
        self.roles.grants(Role::PersonalData)
    }

    /// Returns the id of the user whom the caller means by `named`, which is a plain id or a pseudonym. Every user in
    /// every request passes through here. Whatever a publishable key sends is the id of one of its visitors.
    ///
    /// # Errors
    /// `PermissionDenied` if the caller may not name this id, and `Invalid` for the length of a visitor's id.
    pub fn authorize_user<'a>(&self, named: &'a str) -> Result<Cow<'a, str>> {
        if self.has_publishable_key() {
            if named.is_empty() {
                return Err(Error::invalid("user_id", "user_id is empty; send a random id for each visitor"));
            }
            check_browser_limit("user_id", named.len(), MAX_ID_BYTES - VISITOR_ID_PREFIX.len())?;
            return Ok(Cow::Owned(format!("{VISITOR_ID_PREFIX}{named}")));
        }
        if let Some(token) = self.user_token() {
            if token.user_id != named {
                return Err(permission_denied(
                    "user_id",
                    "the token is for another user; send the id that is in its sub",
                ));
            }
            // Where people choose their ids, they could otherwise sign up as somebody else.
            if parse_exported(named).is_some() || named.starts_with(VISITOR_ID_PREFIX) {
                let message = "a token cannot be for a pseudonym or for the visitor of a publishable key; put the \
                               user's own id into its sub";
                return Err(permission_denied("user_id", message));
            }
        }
        self.authorize_id_form(named)?;
        Ok(Cow::Borrowed(named))
    }

    /// Checks that a caller who is limited to pseudonymous data does not name a user by a plain id.
    ///
    /// # Errors
    /// `PermissionDenied` for the field `user_id`.
    pub fn authorize_id_form(&self, named: &str) -> Result<()> {
        let may_use_plain_ids = ROLES_WITH_PLAIN_IDS.iter().any(|role| self.roles.grants(*role)) || self.is_browser();
        if may_use_plain_ids || named.is_empty() || parse_exported(named).is_some() {
            return Ok(());
        }
        let message = "naming a user by a plain id needs the role query, ingest, reasons or personal-data; send a \
                       pseudonym from `docent export users` instead";
        Err(permission_denied("user_id", message))
    }

    /// Returns the key that the caller presented, or that signed its token.
    pub fn key(&self) -> Option<&Arc<ApiKey>> {
        match &self.credential {
            Credential::None | Credential::Person { .. } => None,
            Credential::ApiKey(key, _) | Credential::UserToken(key, ..) => Some(key),
        }
    }

    /// Checks that the caller may use `operation` now. The key is checked again, because a client can delay its body
    /// long after it was authenticated.
    ///
    /// # Errors
    /// `Unauthenticated` if the key is no longer active, and `PermissionDenied` without a role of the operation.
    pub fn authorize(&self, operation: Operation) -> Result<()> {
        self.check_credential()?;
        let result = self.check_roles(operation);
        if result.is_err() || operation.permission().audit.is_some() {
            self.audited_operation.get_or_init(|| operation);
        }
        result
    }

    /// Checks that the caller's key has not been revoked or replaced, and has not expired, since it was presented.
    pub fn check_credential(&self) -> Result<(), KeyRejection> {
        match &self.credential {
            Credential::None => Ok(()),
            Credential::ApiKey(key, authenticator) => authenticator.check_still_active(key),
            Credential::UserToken(key, token, authenticator) => authenticator.check_token_still_valid(key, token),
            Credential::Person { person, provider, .. } => provider.check_still_valid(person),
        }
    }

    /// Checks that the caller has one of the roles that the table of operations lists for `operation`, or that the
    /// table opens it to browsers. No role lets the key of a collection manage the cluster.
    pub fn check_roles(&self, operation: Operation) -> Result<()> {
        if let Some(person) = self.person() {
            return self.check_roles_of_person(person, operation);
        }
        let permission = operation.permission();
        if permission.needs_cluster_key() && self.own_collection().is_some() && !self.is_browser() {
            let message =
                format!("{} needs a key of the cluster, but this key belongs to a collection", operation.name());
            return Err(Error::new(ErrorKind::PermissionDenied, message));
        }
        if permission.allows(self.roles) {
            return Ok(());
        }
        if self.is_browser() {
            if permission.is_open_to_browsers {
                return Ok(());
            }
            return Err(closed_to_browsers_error());
        }
        let caller = match self.key() {
            Some(key) => format!("API key {} ({})", key.id, key.name),
            None => "the caller".to_owned(),
        };
        let message = format!(
            "{} needs {}, but {caller} has only: {}",
            operation.name(),
            permission.describe_roles(),
            self.roles.names().join(", ")
        );
        Err(Error::new(ErrorKind::PermissionDenied, message))
    }

    fn check_roles_of_person(&self, person: &Person, operation: Operation) -> Result<()> {
        let permission = operation.permission();
        let (roles, place) = if permission.needs_cluster_key() {
            (person.cluster_roles, "for the cluster")
        } else {
            (self.roles, "in this collection")
        };
        if permission.allows(roles) {
            return Ok(());
        }
        let held = if roles.is_empty() { "none".to_owned() } else { format!("only: {}", roles.names().join(", ")) };
        let needed = permission.describe_roles();
        let message = format!("{} needs {needed} {place}, but {} has {held}", operation.name(), person.name);
        Err(Error::new(ErrorKind::PermissionDenied, message))
    }

    /// Returns the first operation of the request that was refused or is audited.
    pub fn audited_operation(&self) -> Option<Operation> {
        self.audited_operation.get().copied()
    }

    /// Records the id of the API key that this request creates or revokes, so that the audit log can name it.
    pub fn set_audited_target_key(&self, id: ApiKeyId) {
        self.audited_target_key.get_or_init(|| id);
    }

    /// Records the collection that this request creates, changes or drops, so that the audit log can name it.
    pub fn set_audited_collection(&self, name: CollectionName) {
        self.audited_collection.get_or_init(|| name);
    }

    pub fn audited_collection(&self) -> Option<&CollectionName> {
        self.audited_collection.get()
    }

    /// Returns the key that the request created or revoked.
    pub fn audited_target_key(&self) -> Option<ApiKeyId> {
        self.audited_target_key.get().copied()
    }
}

/// Returns the error for a call that no credential of a browser allows.
pub fn closed_to_browsers_error() -> Error {
    let message = "a publishable key or a user token may only send events and request lists; make this call from your \
                   own server with a secret key";
    Error::new(ErrorKind::PermissionDenied, message)
}
