//! The description of one HTTP route: method, path, parameters, body and responses.
//!
//! [`crate::operations`] builds one [`RouteSpec`] for each route. The gateway's router, the OpenAPI document and the
//! reference page all read it.

use crate::errors::http_status;
use crate::page_limit::PageLimit;
use docent_types::ErrorKind;
use std::borrow::Cow;
use utoipa::openapi::{RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

/// The HTTP methods that the API uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HttpMethod {
    Get,
    Put,
    Post,
    Patch,
    Delete,
}

impl HttpMethod {
    /// Returns the method as it appears in a request line, such as `GET`.
    pub fn as_str(self) -> &'static str {
        match self {
            HttpMethod::Get => "GET",
            HttpMethod::Put => "PUT",
            HttpMethod::Post => "POST",
            HttpMethod::Patch => "PATCH",
            HttpMethod::Delete => "DELETE",
        }
    }
}

/// JSON schemas with the names under which the OpenAPI document lists them.
pub(crate) type NamedSchemas = Vec<(String, RefOr<Schema>)>;

/// The Rust type of a JSON body. Its schema is built only when the OpenAPI document is.
#[derive(Clone, Debug)]
pub(crate) struct JsonType {
    pub(crate) name: Cow<'static, str>,
    /// Appends the schema of the type and of every type that it contains.
    pub(crate) collect_schemas: fn(&mut NamedSchemas),
}

impl JsonType {
    pub(crate) fn for_type<T: ToSchema>() -> JsonType {
        JsonType {
            name: T::name(),
            collect_schemas: |schemas| {
                schemas.push((T::name().into_owned(), T::schema()));
                T::schemas(schemas);
            },
        }
    }
}

/// A parameter of the query string.
#[derive(Clone, Debug)]
pub(crate) struct QueryParameter {
    pub(crate) name: &'static str,
    pub(crate) schema: fn() -> RefOr<Schema>,
    pub(crate) is_required: bool,
    pub(crate) description: &'static str,
}

/// The content of a response.
#[derive(Clone, Debug)]
pub(crate) enum ResponseBody {
    Json(JsonType),
    Text,
    Csv,
    /// An [`ErrorResponse`](crate::errors::ErrorResponse).
    Error,
}

/// One documented response of a route.
#[derive(Clone, Debug)]
pub(crate) struct ResponseSpec {
    pub(crate) status: u16,
    pub(crate) body: ResponseBody,
    pub(crate) description: &'static str,
}

/// Everything that is declared about one HTTP route.
#[derive(Clone, Debug)]
pub struct RouteSpec {
    pub method: HttpMethod,
    /// The path, with parameters in braces and possibly an action after a colon: `/v1/items/{id}:restore`.
    pub path: &'static str,
    /// The route's unique `operationId` in the OpenAPI document. Client generators derive method names from it.
    pub id: &'static str,
    /// Whether the route honours `If-Match`. All other routes reject that header.
    pub accepts_if_match: bool,
    pub(crate) returns_etag: bool,
    pub(crate) summary: &'static str,
    pub(crate) description: Option<&'static str>,
    pub(crate) query_parameters: Vec<QueryParameter>,
    pub(crate) request_body: Option<JsonType>,
    pub(crate) responses: Vec<ResponseSpec>,
}

impl RouteSpec {
    /// Returns whether a request may have a query string.
    ///
    /// Routes outside `/v1` are health and metrics endpoints. They ignore whatever a monitoring system appends.
    pub fn accepts_query_string(&self) -> bool {
        !self.query_parameters.is_empty() || !self.path.starts_with("/v1/")
    }

    pub(crate) fn new(method: HttpMethod, path: &'static str, id: &'static str) -> RouteSpec {
        RouteSpec {
            method,
            path,
            id,
            accepts_if_match: false,
            returns_etag: false,
            summary: "",
            description: None,
            query_parameters: Vec::new(),
            request_body: None,
            responses: Vec::new(),
        }
    }

    /// Sets the one-line summary.
    pub(crate) fn summary(mut self, summary: &'static str) -> RouteSpec {
        self.summary = summary;
        self
    }

    /// Adds details that do not fit in the summary.
    pub(crate) fn description(mut self, description: &'static str) -> RouteSpec {
        self.description = Some(description);
        self
    }

    /// Adds an optional query parameter. If `T` is a list, the parameter may be repeated.
    pub(crate) fn query<T: PartialSchema>(mut self, name: &'static str, description: &'static str) -> RouteSpec {
        self.query_parameters.push(QueryParameter { name, schema: T::schema, is_required: false, description });
        self
    }

    /// Adds a query parameter without which the request is rejected.
    pub(crate) fn required_query<T: PartialSchema>(
        mut self,
        name: &'static str,
        description: &'static str,
    ) -> RouteSpec {
        self.query_parameters.push(QueryParameter { name, schema: T::schema, is_required: true, description });
        self
    }

    /// Adds the query parameters of a listing.
    pub(crate) fn with_page_parameters<const DEFAULT_LIMIT: u32>(self) -> RouteSpec {
        self.query::<PageLimit<DEFAULT_LIMIT>>("limit", "Maximum number of entries in the page")
            .query::<String>("cursor", "`next_cursor` from the previous page, on any node")
    }

    /// Accepts the `If-Match` header and adds the 412 response.
    pub(crate) fn with_if_match(mut self) -> RouteSpec {
        self.accepts_if_match = true;
        self.response(412, ResponseBody::Error, "The `ETag` does not match; nothing was changed")
    }

    /// Declares that a successful response has an `ETag` header.
    pub(crate) fn with_etag(mut self) -> RouteSpec {
        self.returns_etag = true;
        self
    }

    /// Declares the type of the JSON request body.
    pub(crate) fn body<T: ToSchema>(mut self) -> RouteSpec {
        self.request_body = Some(JsonType::for_type::<T>());
        self
    }

    /// Declares the type of the successful JSON response.
    pub(crate) fn returns<T: ToSchema>(self, description: &'static str) -> RouteSpec {
        self.response(200, ResponseBody::Json(JsonType::for_type::<T>()), description)
    }

    /// Declares a plain-text response.
    pub(crate) fn returns_text(self, status: u16, description: &'static str) -> RouteSpec {
        self.response(status, ResponseBody::Text, description)
    }

    /// Declares that the successful response is CSV.
    pub(crate) fn returns_csv(self, description: &'static str) -> RouteSpec {
        self.response(200, ResponseBody::Csv, description)
    }

    /// Documents what an error means for this route. Errors that any route can return are described once, in
    /// [`crate::errors`].
    pub(crate) fn error(self, kind: ErrorKind, description: &'static str) -> RouteSpec {
        self.response(http_status(kind), ResponseBody::Error, description)
    }

    fn response(mut self, status: u16, body: ResponseBody, description: &'static str) -> RouteSpec {
        self.responses.push(ResponseSpec { status, body, description });
        self
    }
}
