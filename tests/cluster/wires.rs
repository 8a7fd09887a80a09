//! The network between the nodes: each connection goes through here, and stops where it is cut.

use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::watch,
    task::JoinSet,
};

/// Which nodes hear nothing from which: pairs of sender and receiver.
type Cuts = Vec<(usize, usize)>;

/// A proxy for each pair of nodes. What is sent over a cut wire arrives when it is whole again, as over a network that
/// loses packets.
pub(crate) struct Wires {
    /// Where a node finds another one, by both.
    addresses: Vec<Vec<SocketAddr>>,
    cuts: Arc<watch::Sender<Cuts>>,
    /// Counts how often connections were forgotten.
    epoch: Arc<watch::Sender<u32>>,
    _forwarding: JoinSet<()>,
}

impl Wires {
    /// Puts wires between nodes.
    pub(crate) async fn between(nodes: &[SocketAddr]) -> Self {
        let cuts = Arc::new(watch::Sender::new(Cuts::new()));
        let epoch = Arc::new(watch::Sender::new(0));
        let mut forwarding = JoinSet::new();
        let mut addresses = Vec::new();
        for from in 0..nodes.len() {
            let mut row = Vec::new();
            for (to, node) in nodes.iter().enumerate() {
                let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
                row.push(listener.local_addr().unwrap());
                let changes = (Arc::clone(&cuts), Arc::clone(&epoch));
                forwarding.spawn(accept(listener, *node, (from, to), changes));
            }
            addresses.push(row);
        }
        Self { addresses, cuts, epoch, _forwarding: forwarding }
    }

    /// Returns where a node finds another one.
    pub(crate) fn address(&self, from: usize, to: usize) -> SocketAddr {
        *self.addresses.get(from).and_then(|row| row.get(to)).unwrap()
    }

    /// Forgets all connections, as a firewall does that starts anew: new ones come through.
    pub(crate) fn forget(&self) {
        self.epoch.send_modify(|epoch| *epoch += 1);
    }

    /// Lets nothing through from the first node of each pair to the second; what is not named is whole.
    pub(crate) fn cut(&self, pairs: impl IntoIterator<Item = (usize, usize)>) {
        self.cuts.send_replace(pairs.into_iter().collect());
    }
}

/// Carries nothing from when connections are forgotten, and tells neither side.
async fn until_forgotten(carrying: impl Future<Output = ()>, mut epoch: watch::Receiver<u32>) {
    // Kept until the end: dropped, it would close the connections.
    tokio::pin!(carrying);
    tokio::select! {
        () = &mut carrying => {}
        _ = epoch.changed() => std::future::pending().await,
    }
}

async fn accept(
    listener: TcpListener,
    node: SocketAddr,
    (from, to): (usize, usize),
    (cuts, epoch): (Arc<watch::Sender<Cuts>>, Arc<watch::Sender<u32>>),
) {
    let mut connections = JoinSet::new();
    loop {
        let (near, _) = listener.accept().await.unwrap();
        // A node that is down: the connection ends at once.
        let Ok(far) = TcpStream::connect(node).await else { continue };
        near.set_nodelay(true).unwrap();
        far.set_nodelay(true).unwrap();
        let ((near_reads, near_writes), (far_reads, far_writes)) =
            (near.into_split(), far.into_split());
        let (there, back) = (cuts.subscribe(), cuts.subscribe());
        let carrying = async move {
            tokio::select! {
                () = carry(near_reads, far_writes, (from, to), there) => {}
                () = carry(far_reads, near_writes, (to, from), back) => {}
            }
        };
        connections.spawn(until_forgotten(carrying, epoch.subscribe()));
    }
}

async fn carry(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    way: (usize, usize),
    mut cuts: watch::Receiver<Cuts>,
) {
    let mut bytes = vec![0; 64 << 10];
    while let Ok(read @ 1..) = from.read(&mut bytes).await {
        if cuts.wait_for(|cuts| !cuts.contains(&way)).await.is_err() {
            return;
        }
        if to.write_all(bytes.get(..read).unwrap()).await.is_err() {
            return;
        }
    }
}
