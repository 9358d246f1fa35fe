//! Chooses which of a person's roles apply to a request.
//!
//! A request acts either like a key of the cluster, with only the person's roles for the cluster, or like a key of one
//! collection, with the roles for that collection too. A role for one collection thus never reaches another.

use super::browser::permission_denied;
use docent_api::operations::Operation;
use docent_security::oidc::Person;
use docent_types::api_key::{Role, RoleSet};
use docent_types::collection::CollectionMap;
use docent_types::{CollectionId, CollectionName, Error, Result};

/// Returns the collections in which the person has roles of their own, and which exist and are not dropped.
pub fn active_collections<'a>(person: &'a Person, collections: &CollectionMap) -> Vec<&'a CollectionName> {
    let names = person.collection_roles.keys();
    names.filter(|name| collections.require_named(name).is_ok_and(|state| state.dropped.is_none())).collect()
}

/// Returns the collection whose share of memory and queues a request uses, or `None` if that does not exist. Naming a
/// collection without a role in it is charged to one of the person's own.
pub fn charged_collection(
    person: &Person,
    collections: &CollectionMap,
    named: Option<&CollectionName>,
) -> Option<CollectionId> {
    let name = named.cloned().unwrap_or_default();
    if !roles_in(person, &name).is_empty()
        && let Ok(state) = collections.require_named(&name)
    {
        return Some(state.id);
    }
    let own = active_collections(person, collections).into_iter().next()?;
    collections.require_named(own).ok().map(|state| state.id)
}

/// Returns the person's roles in a collection, including those for the cluster.
pub fn roles_in(person: &Person, collection: &CollectionName) -> RoleSet {
    person.cluster_roles.union(person.collection_roles.get(collection).copied().unwrap_or_default())
}

/// Returns the key of [`Person::collection_roles`] to which a request is confined, or `None` if it acts with the roles
/// for the cluster.
///
/// # Errors
/// `PermissionDenied` without a role in the named collection, whether or not it exists; `Invalid` if the request
/// could mean several collections.
pub(super) fn choose_collection(
    person: &Person,
    collections: &CollectionMap,
    named: Option<&CollectionName>,
    operation: Operation,
) -> Result<Option<CollectionName>> {
    if needs_only_cluster_roles(person, operation) {
        return Ok(None);
    }
    let name = named.cloned().unwrap_or_default();
    if person.collection_roles.contains_key(&name) {
        return Ok(Some(name));
    }
    if !person.cluster_roles.is_empty() {
        return Ok(None);
    }
    if named.is_some() {
        return Err(no_role_error("collection", person, &name));
    }

    // A client learns from these operations what it may name, so any collection will do for them. `GetCollection` has
    // the name as an argument, which its handler checks.
    if !matches!(
        operation,
        Operation::GetCaller | Operation::GetOpenApi | Operation::Reflect | Operation::GetCollection
    ) {
        check_name_is_optional(person)?;
    }
    let first_active = active_collections(person, collections).into_iter().next();
    Ok(first_active.or(person.collection_roles.keys().next()).cloned())
}

/// Returns the refusal of a person who has no role in the collection that `field` names.
pub fn no_role_error(field: &str, person: &Person, collection: &CollectionName) -> Error {
    permission_denied(field, format!("{} has no role in collection {collection}", person.name))
}

/// Returns `Invalid` if a request of the person that names no collection could mean several.
pub(super) fn check_name_is_optional(person: &Person) -> Result<()> {
    if person.collection_roles.len() > 1 && roles_in(person, &CollectionName::default()).is_empty() {
        let names: Vec<&str> = person.collection_roles.keys().map(CollectionName::as_str).collect();
        let message = format!("{} has roles in several collections; name one of {}", person.name, names.join(", "));
        return Err(Error::invalid("collection", message));
    }
    Ok(())
}

/// Returns true if a collection's roles would add nothing, while confining the request could hide the rest of the
/// cluster from a person who may see it.
fn needs_only_cluster_roles(person: &Person, operation: Operation) -> bool {
    let permission = operation.permission();
    let covers_cluster = match operation {
        Operation::GetCollection | Operation::GetPurge => true,
        // Anybody else may need the collection's `admin` for `GetPlacementKey`, which is part of the same request.
        Operation::DescribePlacement => person.cluster_roles.grants(Role::Operate),
        _ => permission.roles == Some(&[Role::Operate]),
    };
    permission.needs_cluster_key()
        || person.cluster_roles.grants(Role::Admin)
        || (covers_cluster && permission.allows(person.cluster_roles))
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::collection::CollectionState;
    use std::sync::Arc;

    fn name(text: &str) -> CollectionName {
        CollectionName::new(text).unwrap()
    }

    fn admin_of(collections: &[&str], cluster_roles: &[Role]) -> Person {
        Person {
            subject: "1".to_owned(),
            name: "ann".to_owned(),
            cluster_roles: RoleSet::of(cluster_roles),
            collection_roles: collections.iter().map(|text| (name(text), RoleSet::of(&[Role::Admin]))).collect(),
            expires_ms: i64::MAX,
            key_fingerprint: blake3::hash(b""),
        }
    }

    #[test]
    fn a_grant_for_a_collection_does_not_hide_the_cluster() {
        for (cluster_role, operation, is_confined) in [
            (Role::Operate, Operation::DescribePlacement, false),
            (Role::Train, Operation::DescribePlacement, true),
            (Role::PersonalData, Operation::GetPurge, false),
            (Role::Train, Operation::GetPurge, true),
        ] {
            let person = admin_of(&["default"], &[cluster_role]);
            let chosen = choose_collection(&person, &CollectionMap::default(), None, operation).unwrap();
            assert_eq!(chosen.is_some(), is_confined, "{cluster_role:?}: {operation:?}");
        }
    }

    #[test]
    fn a_person_is_charged_only_where_they_have_a_role() {
        let mut collections = CollectionMap::default();
        let (books, shop) = (CollectionId(1), CollectionId(2));
        for (id, text) in [(books, "books"), (shop, "shop")] {
            collections.insert(Arc::new(CollectionState { id, name: name(text), ..Default::default() }));
        }
        for (person, named, expected) in [
            (admin_of(&["books"], &[]), None, books),
            (admin_of(&["books"], &[]), Some("shop"), books),
            (admin_of(&["books", "missing"], &[]), Some("missing"), books),
            (admin_of(&["books", "shop"], &[]), Some("shop"), shop),
            (admin_of(&["books"], &[Role::Query]), Some("shop"), shop),
            (admin_of(&["books"], &[Role::Query]), None, CollectionId::DEFAULT),
        ] {
            let charged = charged_collection(&person, &collections, named.map(name).as_ref());
            assert_eq!(charged, Some(expected), "{person:?}: {named:?}");
        }
    }
}
