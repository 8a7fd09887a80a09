//! Checks that all addresses which a client was given belong to one cluster.

use futures_util::future::join_all;
use prkdb_client::{ClientOptions, wire};

use super::{ask, has_cluster, views::of_fenced};

/// Returns a problem if another cluster responds at an address that `first` does not list as a member. Clients use whichever
/// cluster responds first. An address that is silent, or whose node has no cluster yet, is ignored.
pub(super) async fn of_other_clusters(
    options: &ClientOptions,
    (address, first): (String, &wire::StatusReply),
) -> Vec<wire::Reason> {
    let is_known =
        |it: &String| *it == address || first.nodes.iter().any(|node| node.address == *it);
    let unlisted = options.servers.iter().map(ToString::to_string).filter(|it| !is_known(it));
    let asking = unlisted.map(async |other| {
        let (_, reply) = ask(options, &other).await.ok()?;
        Some((other, reply))
    });
    let others: Vec<_> = join_all(asking).await.into_iter().flatten().collect();
    let all = [(&address, first)].into_iter().chain(others.iter().map(|(at, reply)| (at, reply)));
    // After a recovery, the remaining nodes do not list the lost ones.
    let mut reasons = of_fenced(&all.clone().map(|(_, reply)| reply).collect::<Vec<_>>());
    reasons.extend(of_other_ids(all));
    reasons
}

fn of_other_ids<'a>(
    all: impl Iterator<Item = (&'a String, &'a wire::StatusReply)>,
) -> Option<wire::Reason> {
    let mut all = all.filter(|(_, reply)| has_cluster(reply));
    let (one_address, one) = all.next()?;
    let (other_address, other) = all.find(|(_, reply)| reply.cluster_id != one.cluster_id)?;
    Some(wire::Reason {
        severity: wire::Severity::Critical.into(),
        code: "another_cluster".to_owned(),
        message: format!(
            "the given addresses belong to different clusters: {one_address} to {}, and {other_address} to {}",
            hex::encode(&one.cluster_id),
            hex::encode(&other.cluster_id)
        ),
        hint: "remove the wrong address from --server, PRKDB_SERVER or the profile. Only if that node should be a member, stop it, \
            move its data directory away, and start it with --join"
            .to_owned(),
        ..Default::default()
    })
}
