//! The public API as one table of operations.
//!
//! An [`Operation`] is something that a client can ask a node to do. It has a name, requires a [`Permission`], and is
//! reached through any number of gRPC methods and HTTP [`Route`]s. The table is in `operations/table.rs`, and the
//! following are derived from it:
//!
//! - the gateway's HTTP router, and which routes accept a query string or `If-Match`;
//! - the check of the caller's roles and collection, the audit log, and the `method` label of the request metrics;
//! - what the credentials of browsers may call, and the routes that pages may call across origins (CORS);
//! - the OpenAPI document ([`document`](crate::document())) and `docs/reference/api.md` ([`reference_page`](crate::reference_page)).
//!
//! To add an operation, add its entry to the table. The compiler then asks for a handler for each new route, and tests
//! fail until every gRPC method is listed, `docs/reference/api.md` is regenerated, and the operation has its row in the
//! permission matrix (`chaos-tests/tests/it/permissions.rs`).
//!
//! ```
//! use docent_api::operations::{Operation, Route};
//! use docent_types::api_key::{Role, RoleSet};
//!
//! assert_eq!(Route::PostEvents.spec().path, "/v1/events");
//! assert_eq!(Route::PostEvents.operation(), Operation::IngestEvents);
//! assert!(Operation::IngestEvents.permission().allows(RoleSet::of(&[Role::Ingest])));
//! ```

mod table;

pub use crate::permission::{AccessKind, AuditCategory, OperationScope, Permission};
pub use crate::route::{HttpMethod, RouteSpec};
pub(crate) use table::GROUPS;
pub use table::{Operation, Route};

/// Related operations: a tag of the OpenAPI document and a section of the reference page.
pub(crate) struct OperationGroup {
    pub(crate) tag: &'static str,
    pub(crate) description: &'static str,
    pub(crate) operations: &'static [Operation],
}

/// Generates [`Operation`], [`Route`] and `GROUPS` from the table.
macro_rules! operations {
    ($(
        group $tag:literal, $group_description:literal {$(
            $(#[doc = $doc:literal])+
            $operation:ident {
                name: $name:literal,
                permission: $permission:expr,
                rpcs: [$($rpc:literal),*],
                $($route:ident: $route_spec:expr,)*
            }
        )+}
    )+) => {
        /// Something that a client can ask a node to do, over either protocol.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Operation {
            $($($(#[doc = $doc])+ $operation,)+)+
        }

        /// One HTTP method on one path. Every route belongs to one [`Operation`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Route {
            $($($($route,)*)+)+
        }

        pub(crate) const GROUPS: &[OperationGroup] = &[
            $(OperationGroup { tag: $tag, description: $group_description, operations: &[$(Operation::$operation),+] }),+
        ];

        impl Operation {
            /// All operations, in the order of the table.
            pub const ALL: &[Operation] = &[$($(Operation::$operation,)+)+];

            /// Returns the operation's unique name, which is the `method` label of the request metrics.
            pub const fn name(self) -> &'static str {
                match self {
                    $($(Operation::$operation => $name,)+)+
                }
            }

            /// Returns the roles that may use the operation, and whether it is audited.
            pub const fn permission(self) -> Permission {
                match self {
                    $($(Operation::$operation => $permission,)+)+
                }
            }

            /// Returns the names of the methods of the gRPC service `docent.v1.Docent` that perform the operation.
            pub const fn rpcs(self) -> &'static [&'static str] {
                match self {
                    $($(Operation::$operation => &[$($rpc),*],)+)+
                }
            }

            /// Returns the HTTP routes that perform the operation.
            pub const fn routes(self) -> &'static [Route] {
                match self {
                    $($(Operation::$operation => &[$(Route::$route),*],)+)+
                }
            }

            /// Returns the operation's doc comment as one line.
            pub(crate) fn description(self) -> &'static str {
                match self {
                    $($(Operation::$operation => concat!($($doc),+).trim_start(),)+)+
                }
            }
        }

        impl Route {
            /// All routes, in the order of the table.
            pub const ALL: &[Route] = &[$($($(Route::$route,)*)+)+];

            /// Returns the operation that the route performs.
            pub const fn operation(self) -> Operation {
                match self {
                    $($($(Route::$route => Operation::$operation,)*)+)+
                }
            }

            /// Builds the route's description. This allocates, so call it at startup rather than for each request.
            pub fn spec(self) -> RouteSpec {
                match self {
                    $($($(Route::$route => $route_spec,)*)+)+
                }
            }
        }
    };
}
use operations;

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn names_ids_and_paths_are_unique() {
        let mut names = BTreeSet::new();
        for operation in Operation::ALL {
            assert!(names.insert(operation.name()), "{operation:?} repeats a name");
        }

        let mut ids = BTreeSet::new();
        let mut request_lines = BTreeSet::new();
        for route in Route::ALL {
            let spec = route.spec();
            assert!(ids.insert(spec.id), "{route:?} repeats an id");
            assert!(request_lines.insert((spec.method, spec.path)), "{route:?} repeats a method and path");
            assert!(!spec.summary.is_empty(), "{route:?} has no summary");
        }
    }
}
