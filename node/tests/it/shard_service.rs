//! Tests that the shard service recognizes an append without decoding it.

use docent_node::handlers::shard_service::AppendRequest;
use docent_proto::internal::shard::ShardRequest;
use docent_shard::layout::record::try_decode;
use docent_types::command::UserCommand;
use docent_types::{Keyspace, ShardId, codec};

fn shard_of_append(body: &[u8]) -> Option<ShardId> {
    let AppendRequest::WriteUsers { shard, .. } = try_decode(body)?;
    Some(shard)
}

#[test]
fn only_an_append_is_read_in_place() {
    let shard = ShardId::in_default_collection(Keyspace::Users, 300);
    let append = UserCommand::Append { events: Vec::new(), received_ms: 7 };
    let body = codec::encode(&ShardRequest::WriteUsers { shard, command: append });
    assert_eq!(shard_of_append(&body), Some(shard));
    assert_eq!(shard_of_append(&body[..body.len() - 1]), None);
    let digest = codec::encode(&ShardRequest::WriteUsers { shard, command: UserCommand::Digest });
    assert_eq!(shard_of_append(&digest), None);
    assert_eq!(shard_of_append(&codec::encode(&ShardRequest::ReplicaLog { shard })), None);
}
