//! An endpoint of the document: one method of one path, with its parameters, body, answers and errors.

use crate::errors::{ErrorResponse, http_status};
use docent_types::ErrorKind;
use utoipa::openapi::header::HeaderBuilder;
use utoipa::openapi::path::{HttpMethod, Operation, OperationBuilder, ParameterBuilder, ParameterIn};
use utoipa::openapi::request_body::RequestBodyBuilder;
use utoipa::openapi::{Content, Ref, RefOr, Required, ResponseBuilder, Schema};
use utoipa::{PartialSchema, ToSchema};

/// Schemas by name.
pub(crate) type NamedSchemas = Vec<(String, RefOr<Schema>)>;

/// Name of the response that all endpoints share.
pub(crate) const ERROR_RESPONSE_NAME: &str = "Refused";

/// A parameter in paths: where it stands, name, type, description.
type PathParameter = (&'static str, &'static str, fn() -> RefOr<Schema>, &'static str);

const PATH_PARAMETERS: [PathParameter; 10] = [
    ("/users/{id}", "id", String::schema, "Id of the user, 1 to 256 bytes"),
    ("/items/{id}", "id", String::schema, "Id of the item, 1 to 256 bytes"),
    ("/events/{event_id}", "event_id", String::schema, "Name of the event, 1 to 64 bytes"),
    ("/models/{version}", "version", u64::schema, "Version of the model"),
    ("/jobs/{job}", "job", u64::schema, "Id of the job"),
    (
        "/schedules/{name}",
        "name",
        String::schema,
        "Name of the schedule, 1 to 64 characters from `a-z`, `0-9`, `-` and `_`",
    ),
    (
        "/scenarios/{name}",
        "name",
        String::schema,
        "Name of the scenario, 1 to 64 characters from `a-z`, `0-9`, `-` and `_`",
    ),
    ("/{user}", "user", String::schema, "Id of the user, 1 to 256 bytes"),
    ("/{item}", "item", String::schema, "Id of the item, 1 to 256 bytes"),
    ("/studies/{name}", "name", String::schema, "Name of the study, 1 to 64 characters from `a-z`, `0-9`, `-` and `_`"),
];

pub(crate) struct Endpoint {
    pub(crate) method: HttpMethod,
    pub(crate) path: &'static str,
    operation: OperationBuilder,
    schemas: NamedSchemas,
}

impl Endpoint {
    /// A `GET`. `id` names the endpoint for generators of clients, and is unique.
    pub(crate) fn get(path: &'static str, id: &str, summary: &str) -> Endpoint {
        Endpoint::new(HttpMethod::Get, path, id, summary)
    }

    pub(crate) fn put(path: &'static str, id: &str, summary: &str) -> Endpoint {
        Endpoint::new(HttpMethod::Put, path, id, summary)
    }

    pub(crate) fn post(path: &'static str, id: &str, summary: &str) -> Endpoint {
        Endpoint::new(HttpMethod::Post, path, id, summary)
    }

    pub(crate) fn patch(path: &'static str, id: &str, summary: &str) -> Endpoint {
        Endpoint::new(HttpMethod::Patch, path, id, summary)
    }

    pub(crate) fn delete(path: &'static str, id: &str, summary: &str) -> Endpoint {
        Endpoint::new(HttpMethod::Delete, path, id, summary)
    }

    fn new(method: HttpMethod, path: &'static str, id: &str, summary: &str) -> Endpoint {
        let operation = OperationBuilder::new()
            .operation_id(Some(id))
            .summary(Some(summary))
            .response("default", Ref::from_response_name(ERROR_RESPONSE_NAME));
        let endpoint = Endpoint { method, path, operation, schemas: Vec::new() };
        PATH_PARAMETERS.iter().filter(|(place, ..)| path.contains(place)).fold(
            endpoint,
            |endpoint, (_, name, schema, about)| {
                endpoint.parameter(ParameterIn::Path, Required::True, name, schema(), about)
            },
        )
    }

    fn parameter(
        mut self,
        place: ParameterIn,
        required: Required,
        name: &str,
        schema: RefOr<Schema>,
        about: &str,
    ) -> Endpoint {
        let parameter = ParameterBuilder::new()
            .name(name)
            .parameter_in(place)
            .required(required)
            .schema(Some(schema))
            .description(Some(about));
        self.operation = self.operation.parameter(parameter);
        self
    }

    /// More about it than the summary.
    pub(crate) fn description(mut self, text: &str) -> Endpoint {
        self.operation = self.operation.description(Some(text));
        self
    }

    /// An optional parameter of the query string. A list is a parameter that repeats.
    pub(crate) fn query<T: PartialSchema>(self, name: &str, about: &str) -> Endpoint {
        self.parameter(ParameterIn::Query, Required::False, name, T::schema(), about)
    }

    /// A parameter of the query string without which the request is refused.
    pub(crate) fn required_query<T: PartialSchema>(self, name: &str, about: &str) -> Endpoint {
        self.parameter(ParameterIn::Query, Required::True, name, T::schema(), about)
    }

    /// Adds the `IfRevision-Match` header and the 412 response.
    pub(crate) fn with_if_match(self) -> Endpoint {
        let about = "`ETag` from a `GET` response: the request is applied only if it still matches";
        self.parameter(ParameterIn::Header, Required::False, "If-Match", String::schema(), about).response(
            412,
            ResponseBuilder::new().description("The `ETag` does not match; nothing was changed"),
            true,
        )
    }

    /// The body, in JSON.
    pub(crate) fn body<T: ToSchema>(mut self) -> Endpoint {
        let content = Content::new(Some(self.register_schema::<T>()));
        let body = RequestBodyBuilder::new().content("application/json", content).required(Some(Required::True));
        self.operation = self.operation.request_body(Some(body.build()));
        self
    }

    /// The answer to success, in JSON.
    pub(crate) fn json_response<T: ToSchema>(mut self, about: &str) -> Endpoint {
        let content = Content::new(Some(self.register_schema::<T>()));
        self.response(200, ResponseBuilder::new().description(about).content("application/json", content), false)
    }

    /// As [`Endpoint::answers`], with an `ETag`.
    pub(crate) fn json_response_with_etag<T: ToSchema>(mut self, about: &str) -> Endpoint {
        let content = Content::new(Some(self.register_schema::<T>()));
        let tag = HeaderBuilder::new().schema(String::schema()).description(Some("For `If-Match`")).build();
        let response = ResponseBuilder::new().description(about).content("application/json", content);
        self.response(200, response.header("ETag", tag), false)
    }

    /// An answer in plain text.
    pub(crate) fn text_response(self, status: u16, about: &str) -> Endpoint {
        let content = Content::new(Some(String::schema()));
        self.response(status, ResponseBuilder::new().description(about).content("text/plain", content), false)
    }

    /// Documents an error's meaning for this endpoint. All other errors are described once, for all endpoints.
    pub(crate) fn error_response(self, kind: ErrorKind, about: &str) -> Endpoint {
        self.response(http_status(kind), ResponseBuilder::new().description(about), true)
    }

    fn response(mut self, status: u16, mut response: ResponseBuilder, is_refusal: bool) -> Endpoint {
        if is_refusal {
            response =
                response.content("application/json", Content::new(Some(self.register_schema::<ErrorResponse>())));
        }
        self.operation = self.operation.response(status.to_string(), response);
        self
    }

    /// Refers to a type, and remembers its schema and those that it refers to.
    fn register_schema<T: ToSchema>(&mut self) -> Ref {
        self.schemas.push((T::name().into_owned(), T::schema()));
        T::schemas(&mut self.schemas);
        Ref::from_schema_name(T::name())
    }

    /// The operation, under the tag of its room, and the schemas that it refers to.
    pub(crate) fn build(self, tag: &str) -> (Operation, NamedSchemas) {
        (self.operation.tag(tag).build(), self.schemas)
    }
}
