//! Gets of keys in several shards.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use prkdb_proto::v1::{self, kv_client::KvClient};

use crate::{context::Context, forward::parts::Part, outcome::Failure, router::Route, service::kv};

/// Reads the keys of each shard at a node that has it. The replies are in the order asked.
pub(in crate::service) async fn get(
    context: &Context,
    route: &Route,
    request: &v1::MultiGetRequest,
) -> Result<v1::MultiGetReply, Failure> {
    kv::check_key_count(request)?;
    let mut by_shard = BTreeMap::<u32, (Vec<usize>, Vec<bytes::Bytes>)>::new();
    for (at, key) in request.keys.iter().enumerate() {
        let (places, keys) = by_shard.entry(route.shard_of(key)?).or_default();
        places.push(at);
        keys.push(key.clone());
    }
    let parts = by_shard.into_iter().map(async |(shard, (places, keys))| {
        let (collection, consistency) = (request.collection.clone(), request.consistency);
        let asks = v1::MultiGetRequest { collection, keys, consistency };
        let reply = if let Some(holder) = context.node.holder_elsewhere(shard)? {
            let call = async |channel, request| {
                KvClient::new(channel)
                    .max_decoding_message_size(usize::MAX)
                    .multi_get(request)
                    .await
            };
            context.ask_part((&holder, Part::of(route, shard)), asks, call).await?
        } else {
            let consistency = kv::consistency(asks.consistency)?;
            let route =
                kv::wait_to_read(context, &asks.collection, &asks.keys, consistency).await?;
            kv::multi_get(context, &route, &asks)?
        };
        Ok::<_, Failure>(places.into_iter().zip(reply.replies))
    });
    let mut replies: Vec<_> = try_join_all(parts).await?.into_iter().flatten().collect();
    replies.sort_unstable_by_key(|(at, _)| *at);
    let values = replies.iter().filter_map(|(_, reply)| reply.found.as_ref());
    kv::check_values(context, request, values.map(|found| found.value.len()).sum())?;
    Ok(v1::MultiGetReply { replies: replies.into_iter().map(|(_, reply)| reply).collect() })
}
