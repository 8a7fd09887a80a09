//! Opens the replicas of a starting node, and decides between a repair and an exit if one is lost.

use std::sync::Arc;

use prkdb_storage::{
    Shard,
    dir::{DataDir, DirError, ReplicaDir},
    disk::ReadOnlyDisk,
};
use tracing::warn;

use super::{directory, time_jump, truncated};
use crate::{
    Node, NodeError,
    cluster::{self, Role},
    security,
    shards::{
        Cause, Finding, files,
        recovery::{Found, Loss, Open, Replicas},
    },
};

/// Gives a directory whose identity is damaged a new one, if the node's cluster can rebuild its replicas.
///
/// # Errors
/// `damaged`, if it cannot; the errors of meeting the peers.
pub(super) async fn replace_identity(node: &Node, damaged: DirError) -> Result<Role, NodeError> {
    let config = node.config();
    let has_cluster = config.has_other_peers() || config.join.is_some();
    if !config.repairs || !has_cluster || config.node_id == 0 {
        return Err(damaged.into());
    }
    let cause = format!("{damaged}, so this node needs its peers or a backup");
    node.awaited_because.store(Some(Arc::new(cause)));
    let role = cluster::meet(node).await?;
    node.awaited_because.store(None);
    let Role::Join { cluster_id, node_id, needs_entries: true, .. } = role else {
        return Err(damaged.into());
    };
    let (path, rng) = (&config.data_dir, &mut files::random(&config.data_dir)?);
    // The logs name their cluster, too. Those of another one must not be replaced.
    for dir in ReplicaDir::list(node.disk(), path)? {
        let (disk, shard) = (Arc::new(ReadOnlyDisk::new(Arc::clone(&node.disk))), dir.shard());
        let options = files::shard_options(config, cluster_id.0, shard);
        if let Err(source) = Shard::judge(disk, dir.path(), &options, rng, node.clock().wall_ms())
            && source.damaged_file().is_none()
        {
            return Err(NodeError::Shard { shard, source });
        }
    }
    let wanted = directory::wanted(config, Some((cluster_id, node_id)));
    let why = Finding::new(Cause::DamagedIdentity, &damaged).to_note();
    DataDir::replace_identity(node.disk(), path, (&wanted, &why), node.clock(), rng)?;
    Ok(role)
}

/// Opens the replicas, and creates them at a first start. Returns them by shard, and whether they begin a cluster.
///
/// # Errors
/// A replica is lost, and cannot be repaired; the cluster refuses the node.
pub(crate) async fn open_replicas(
    node: &Arc<Node>,
    directory: &Arc<DataDir>,
    mut role: Option<Role>,
) -> Result<(Vec<Found<Open>>, bool), NodeError> {
    let path = directory.path();
    if !files::is_begun(node.disk(), path)? {
        let role = *met(node, &mut role).await?;
        // Before the first log, so that no start takes this for a directory from before a recovery.
        node.open_fence().await?;
        if matches!(role, Role::Join { data_shards: 0, .. }) {
            ReplicaDir::mark_placed(node.disk(), path)?;
        }
        match role {
            Role::Begin => files::create_shards(node.disk(), path, node.config().shards)?,
            Role::Join { needs_entries: true, .. } => {}
            Role::Join { data_shards, .. } => files::create_shards(node.disk(), path, data_shards)?,
        }
    }
    let mut judged = files::on_site(node, directory, Replicas::read).await?;
    let known = judged.others(node.cluster_id());
    if let Some(logged) = judged.logged_address(node.cluster_id()) {
        cluster::check_logged_address(node, &logged).await?;
        let others = known.as_ref().map_or(&[][..], |(others, _)| others);
        cluster::check_advertised(node.config(), &logged, others)?;
    }
    let is_new = judged.sound().iter().all(|found| found.log.is_empty() && found.filling.is_none());
    if is_new && judged.lost().next().is_none() {
        met(node, &mut role).await?;
    }
    let mut votes = known.as_ref().is_some_and(|(_, votes)| *votes);
    if let Some(Role::Join { needs_entries: true, data_shards, .. }) = role {
        votes = true;
        judged.expect(path, data_shards + 1);
    }
    if votes {
        judged.distrust_empty();
    }
    // A node that has always been alone has nobody to repair it, whatever peers it is given now.
    let was_alone = match &known {
        Some((addresses, _)) => addresses.is_empty(),
        None => judged.is_restored_and_alone(node.cluster_id()),
    };
    let begins_again = known.is_none() && role == Some(Role::Begin);
    // The logs of a restored directory do not have a membership of this cluster.
    if was_alone || (known.is_none() && !matches!(role, Some(Role::Join { .. }))) {
        judged.reject_emptied(node.disk())?;
    }
    let others = node.cluster().others_with(known.unwrap_or_default().0);
    let members = if was_alone || begins_again { &[] } else { others.as_slice() };
    check_losses(node, members, &mut judged).await?;

    let reserve = Arc::clone(directory);
    let settled = files::on_site(node, directory, move |site| {
        files::remove_leftovers(site.disk.as_ref(), site.path);
        if let Err(error) = reserve.make_room(site.disk.as_ref()) {
            warn!(%error, "cannot release the disk reserve");
        }
        judged.settle(site)
    });
    let mut replicas = settled.await?;
    if let Some(metadata) = replicas.sound().first().filter(|found| found.dir.shard() == 0) {
        security::check_key(node, &metadata.log.shard.catalog())?;
    }
    time_jump::confirm(node, replicas.sound(), &others).await;
    expect_catalogued(node, directory, &mut replicas).await?;
    let is_member =
        |found: &Found<Open>| found.filling.is_some() || found.log.shard.applied().1.is_some();
    if replicas.sound().first().is_some_and(|found| found.dir.shard() == 0 && !is_member(found)) {
        met(node, &mut role).await?;
    }
    let is_old_copy = retire_old_copies(node, &others, &mut replicas).await?;
    // The copy may be from the time when the node was alone.
    check_losses(node, if is_old_copy { &others } else { members }, &mut replicas).await?;
    let opened = files::on_site(node, directory, |site| replicas.begin_repairs(site)).await?;
    Ok((opened, role == Some(Role::Begin)))
}

/// Returns the role of the node, and asks its peers if it is not known yet.
async fn met<'a>(node: &Node, role: &'a mut Option<Role>) -> Result<&'a Role, NodeError> {
    Ok(match role {
        Some(role) => role,
        None => role.insert(cluster::meet(node).await?),
    })
}

/// Ends the start with the error of a lost shard, unless the other nodes can rebuild it.
async fn check_losses<L>(
    node: &Node,
    others: &[String],
    replicas: &mut Replicas<L>,
) -> Result<(), NodeError> {
    let Some((first, finding)) = replicas.first_loss() else { return Ok(()) };
    // Only the catalogue or another node knows how many shards there are.
    let lost_catalog = (first == 0).then_some(finding.detail.as_str());
    match node.cluster().shards_for_repair(others, lost_catalog).await {
        Some(shards) => replicas.expect(&node.config().data_dir, shards),
        None => replicas.take_error().map_or(Ok(()), Err)?,
    }
    Ok(())
}

/// Makes sure that each shard which the catalogue names is there or counts as lost.
async fn expect_catalogued(
    node: &Arc<Node>,
    directory: &Arc<DataDir>,
    replicas: &mut Replicas<Open>,
) -> Result<(), NodeError> {
    let metadata = replicas.sound().first().filter(|found| found.dir.shard() == 0);
    let Some(metadata) = metadata else { return Ok(()) };
    let catalog = metadata.log.shard.catalog();
    if ReplicaDir::are_placed(node.disk(), directory.path())? {
        return Ok(());
    }
    if replicas.shards() == 1 && catalog.collections.is_empty() && metadata.dir.id().is_none() {
        // A first start of an earlier release that ended here.
        files::create_shards(node.disk(), directory.path(), node.config().shards)?;
        for shard in 1..=node.config().shards {
            let dir = ReplicaDir::first(directory.path(), shard);
            replicas.push(files::on_site(node, directory, |site| site.open(dir, None)).await?);
        }
    }
    let places = catalog.collections.values().flat_map(|row| &row.partitions);
    replicas.expect(directory.path(), places.map(|place| place.shard + 1).max().unwrap_or(0));
    Ok(())
}

/// Keeps replicas from voting that lack entries which they have acknowledged, as far as the other nodes know. Returns
/// whether there are any.
async fn retire_old_copies(
    node: &Node,
    others: &[String],
    replicas: &mut Replicas<Open>,
) -> Result<bool, NodeError> {
    let mut short = cluster::check_directory(node, others, replicas.sound()).await?;
    let truncated = truncated::shards(node, replicas.sound())?;
    if truncated::overrules_standbys(node, replicas.sound()) {
        short.retain(|short| !node.is_copy() && !truncated.contains(&short.shard));
    }
    let of = |found: &Found<Open>| {
        short.iter().find(|short| (short.shard, short.replica) == (found.dir.shard(), found.id))
    };
    // A tail that was cut explains one short log. Anything else has set the whole directory back, and the other shards
    // may lack entries that only a leader that is down knows of.
    let mut uncut = replicas
        .sound()
        .iter()
        .filter(|found| !found.log.was_cut && !truncated.contains(&found.dir.shard()));
    let of_all = uncut.find_map(of);
    replicas.retire(|found| {
        let short = of(found).or(of_all)?;
        let finding = Finding::new(Cause::OldCopy, &short.failure.message);
        Some(Loss { finding, error: of_all.unwrap_or(short).error() })
    });
    Ok(!short.is_empty())
}
