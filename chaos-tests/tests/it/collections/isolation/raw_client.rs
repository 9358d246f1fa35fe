//! Makes any call of the API, over HTTP or gRPC, from its name and a JSON text.

use docent_proto::codec::BytesCodec;
use docent_proto::convert::error::from_status;
use docent_types::collection::COLLECTION_HEADER;
use prost::encoding::{bytes, double, fixed32, fixed64, uint64};
use prost_types::field_descriptor_proto::Type;
use prost_types::{FileDescriptorProto, FileDescriptorSet};
use serde_json::{Value, json};
use std::time::Duration;
use tonic::codegen::{Bytes, http};
use tonic::transport::{Channel, Endpoint};
use tonic::{Status, Streaming};

const MESSAGE_TIMEOUT: Duration = Duration::from_secs(120);

/// A key or a token, and the collection that its requests name.
#[derive(Clone, Copy)]
pub(super) struct Caller<'a> {
    pub(super) key: &'a str,
    pub(super) collection: Option<&'a str>,
}

#[derive(Debug, PartialEq)]
pub(super) struct CallResult {
    /// `ok`, or the kind of the error followed by its field.
    pub(super) outcome: String,
    /// The body, all messages, or the message of a gRPC error.
    pub(super) content: Vec<u8>,
}

impl CallResult {
    pub(super) fn text(&self) -> String {
        String::from_utf8_lossy(&self.content).into_owned()
    }
}

pub(super) struct RawClient {
    url: String,
    agent: ureq::Agent,
    runtime: tokio::runtime::Runtime,
    channel: Channel,
    api: FileDescriptorProto,
}

impl RawClient {
    pub(super) fn new(addr: &str) -> RawClient {
        let url = format!("http://{addr}");
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let channel = runtime.block_on(Endpoint::from_shared(url.clone()).unwrap().connect()).unwrap();
        let files: FileDescriptorSet =
            docent_proto::from_bytes("descriptors", docent_proto::V1_DESCRIPTORS.into()).unwrap();
        let api = files.file.into_iter().find(|file| file.package() == "docent.v1").unwrap();
        let agent = ureq::Agent::config_builder().http_status_as_error(false).build().into();
        RawClient { url, agent, runtime, channel, api }
    }

    /// Makes a call such as `GET /v1/items` or `ListItems`. `GET` and `DELETE` ignore the body.
    pub(super) fn call(&self, caller: Caller<'_>, call: &str, body: &str) -> CallResult {
        let Some((method, path)) = call.split_once(' ') else {
            let rpc = self.api.service[0].method.iter().find(|rpc| rpc.name() == call).unwrap();
            let fields = if body.is_empty() { json!({}) } else { serde_json::from_str(body).unwrap() };
            return self.call_grpc(caller, call, self.encode(rpc.input_type(), &fields));
        };
        let body = if matches!(method, "GET" | "DELETE") { "" } else { body };
        let mut request =
            http::Request::builder().method(method).uri(format!("{}{path}", self.url)).body(body).unwrap();
        *request.headers_mut() = headers(caller);
        let mut response = self.agent.run(request).unwrap();
        let content = response.body_mut().read_to_vec().unwrap();
        if response.status().is_success() {
            return CallResult { outcome: "ok".to_owned(), content };
        }
        let body: Value = serde_json::from_slice(&content).unwrap();
        let outcome = ["kind", "field"].map(|name| body["error"][name].as_str().unwrap_or_default()).join(" ");
        CallResult { outcome, content }
    }

    pub(super) fn call_grpc(&self, caller: Caller<'_>, method: &str, message: Vec<u8>) -> CallResult {
        let path = format!("/docent.v1.Docent/{method}");
        self.read_to_end(self.open_stream(caller, &path, tokio_stream::once(message.into())))
    }

    pub(super) fn open_stream(
        &self,
        caller: Caller<'_>,
        path: &str,
        messages: impl tokio_stream::Stream<Item = Bytes> + Send + 'static,
    ) -> Result<Streaming<Bytes>, Status> {
        let mut request = tonic::Request::new(messages);
        *request.metadata_mut() = tonic::metadata::MetadataMap::from_headers(headers(caller));
        let mut grpc = tonic::client::Grpc::new(self.channel.clone());
        self.runtime.block_on(async {
            grpc.ready().await.unwrap();
            Ok(grpc.streaming(request, path.parse().unwrap(), BytesCodec).await?.into_inner())
        })
    }

    pub(super) fn read_to_end(&self, opened: Result<Streaming<Bytes>, Status>) -> CallResult {
        let result = self.runtime.block_on(async {
            let mut messages = opened?;
            let mut content = Vec::new();
            while let Some(message) = tokio::time::timeout(MESSAGE_TIMEOUT, messages.message()).await.unwrap()? {
                content.extend(message);
            }
            Ok(CallResult { outcome: "ok".to_owned(), content })
        });
        result.unwrap_or_else(|status: Status| {
            let error = from_status(&status);
            let outcome = format!("{} {}", error.kind.name(), error.field.unwrap_or_default());
            CallResult { outcome, content: error.message.into() }
        })
    }

    /// Encodes a message whose fields are texts, numbers, flags, messages, lists and maps.
    fn encode(&self, type_name: &str, fields: &Value) -> Vec<u8> {
        let mut names = type_name.trim_start_matches(".docent.v1.").split('.');
        let outer_name = names.next().unwrap();
        let mut message = self.api.message_type.iter().find(|message| message.name() == outer_name).unwrap();
        if let Some(name) = names.next() {
            message = message.nested_type.iter().find(|message| message.name() == name).unwrap();
        }

        let mut encoded = Vec::new();
        for (name, value) in fields.as_object().unwrap() {
            let field = message.field.iter().find(|field| field.name() == name);
            let field = field.unwrap_or_else(|| panic!("{type_name} has no field {name}"));
            let entries = match value {
                Value::Array(list) => list.clone(),
                Value::Object(map) if field.type_name().ends_with("Entry") => {
                    map.iter().map(|(key, value)| json!({ "key": key, "value": value })).collect()
                }
                single => vec![single.clone()],
            };
            let tag = field.number() as u32;
            for entry in entries {
                match entry {
                    Value::Bool(flag) => uint64::encode(tag, &flag.into(), &mut encoded),
                    Value::Number(number) if number.is_f64() => {
                        double::encode(tag, &number.as_f64().unwrap(), &mut encoded)
                    }
                    Value::Number(number) if field.r#type() == Type::Fixed32 => {
                        fixed32::encode(tag, &(number.as_u64().unwrap() as u32), &mut encoded)
                    }
                    Value::Number(number) if field.r#type() == Type::Fixed64 => {
                        fixed64::encode(tag, &number.as_u64().unwrap(), &mut encoded)
                    }
                    Value::Number(number) => uint64::encode(tag, &number.as_u64().unwrap(), &mut encoded),
                    Value::String(text) => bytes::encode(tag, &text.into_bytes(), &mut encoded),
                    nested => bytes::encode(tag, &self.encode(field.type_name(), &nested), &mut encoded),
                }
            }
        }
        encoded
    }
}

fn headers(caller: Caller<'_>) -> http::HeaderMap {
    let mut headers = http::HeaderMap::new();
    headers.insert("authorization", format!("Bearer {}", caller.key).parse().unwrap());
    if let Some(name) = caller.collection {
        headers.insert(COLLECTION_HEADER, name.parse().unwrap());
    }
    headers
}
