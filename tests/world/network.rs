//! TCP between the hosts. Each socket is one end of a Unix socket pair, and a thread carries the bytes between the other
//! ends: late, in order, and not while the link is cut. Nothing reaches the machine's network.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    hash::{DefaultHasher, Hash as _, Hasher as _},
    io::{self, Read as _, Write as _},
    net::{Ipv4Addr, SocketAddrV4},
    ops::Range,
    os::{
        fd::{IntoRawFd as _, RawFd},
        unix::net::UnixStream,
    },
    sync::{LazyLock, Mutex, MutexGuard, OnceLock},
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::unix::{ReadHalf, WriteHalf},
    runtime::{Builder, Handle},
    sync::watch,
    time::{Instant, sleep_until},
};

use crate::{
    chance, deadlines, log,
    scheduler::{self, Process},
};

/// One in so many pieces of bytes makes its connection lag.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LagOdds {
    pub(crate) of_clients: u64,
    pub(crate) of_nodes: u64,
}

/// One direction of the connections of clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Requests,
    Responses,
}

/// The node's end of a connection that its client has lost, with the requests that were held back.
pub(crate) struct LateRequests {
    socket: UnixStream,
    bytes: Vec<u8>,
}

impl LateRequests {
    /// Delivers the requests, and returns whether the node has responded to them.
    pub(crate) async fn deliver(mut self) -> bool {
        /// HTTP/2 frames such as pings are shorter.
        const RESPONSE_BYTES_MIN: usize = 40;
        let _would_block = self.socket.read_to_end(&mut Vec::new());
        let is_sent = self.socket.write_all(&self.bytes).is_ok();
        tokio::time::sleep(Duration::from_millis(600)).await;
        is_sent && self.socket.read_exact(&mut [0; RESPONSE_BYTES_MIN]).is_ok()
    }
}

/// A fault that leaves a part of a host's traffic with the other nodes working.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Partial {
    /// Nothing passes on the connections that other nodes have opened to the host.
    Port,
    /// No new connection is opened, in either direction.
    NewConnections,
    /// A connection stalls at its first piece that is larger than a packet.
    LargePackets,
    /// As `LargePackets`, but also on the connections of clients.
    Interface,
    /// As `Interface`, but only for what the host receives.
    Inbound,
    /// Each connection carries only [`SLOW_BYTES_PER_MS`].
    Bandwidth,
}

/// The link of a host to the other nodes, which all its connections share.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Uplink {
    /// Added in each direction, so the round trip between two hosts is twice the sum of their delays.
    pub(crate) delay: Duration,
    pub(crate) limit: Option<RateLimit>,
}

/// Limits what a host sends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RateLimit {
    pub(crate) bytes_per_ms: u64,
    /// The longest wait in the link's queue. Connections with more to send keep the queue full, as TCP does.
    pub(crate) queue: Duration,
}

const PACKET_BYTES: usize = 1400;
const SLOW_BYTES_PER_MS: u64 = 120;

/// What is wrong with the network.
#[derive(Default)]
struct Faults {
    /// Pairs of hosts, of which the second hears nothing from the first.
    cut: BTreeSet<(u8, u8)>,
    /// What the first host of a pair sends to the second takes this much longer.
    slow: BTreeMap<(u8, u8), Duration>,
    uplinks: BTreeMap<u8, Uplink>,
    lag_odds: Option<LagOdds>,
    /// The connections of a host to nodes lag by so much, if it sends on them during this time.
    aimed: BTreeMap<u8, (Range<Instant>, Duration)>,
    /// No node can connect to this host, as if its name still had an old address.
    hidden: Option<u8>,
    partial: Option<(u8, Partial)>,
    /// The only hosts whose links have that fault.
    partial_to: Option<&'static [u8]>,
    /// The clients' connections up to this port hold back the bytes of one direction.
    held: Option<(u16, Direction)>,
    /// Hosts without power.
    off: BTreeSet<u8>,
    dead: BTreeSet<Process>,
    /// How often the connections of each host were reset.
    resets: BTreeMap<u8, u32>,
}

impl Faults {
    fn holds(&self, port: u16, link: (u8, u8)) -> bool {
        match (self.held, link) {
            (Some((last, Direction::Requests)), (0, _))
            | (Some((last, Direction::Responses)), (_, 0)) => port <= last,
            _ => false,
        }
    }

    /// Returns whether a link between two nodes has a partial fault.
    fn has(&self, fault: Partial, (from, to): (u8, u8)) -> bool {
        let is_meant = self.partial_to.is_none_or(|all| all.contains(&from) || all.contains(&to));
        is_meant
            && from != 0
            && to != 0
            && [from, to].iter().any(|it| self.partial == Some((*it, fault)))
    }

    /// Returns whether some bytes arrive on a connection that was opened to `callee`.
    fn delivers(&self, link: (u8, u8), callee: u8, bytes: usize) -> bool {
        let is_blocked = self.has(Partial::Port, link) && self.partial.unzip().0 == Some(callee);
        let has_bad_interface = |host| self.partial == Some((host, Partial::Interface));
        let is_too_large = bytes > PACKET_BYTES
            && (self.has(Partial::LargePackets, link)
                || has_bad_interface(link.0)
                || has_bad_interface(link.1)
                || self.partial == Some((link.1, Partial::Inbound)));
        self.passes(link.0, link.1) && !is_blocked && !is_too_large
    }

    /// Returns the time that the distance between two nodes adds to each direction.
    fn distance(&self, (from, to): (u8, u8)) -> Duration {
        let delay = |host| self.uplinks.get(&host).map_or(Duration::ZERO, |it| it.delay);
        if from == 0 || to == 0 { Duration::ZERO } else { delay(from) + delay(to) }
    }

    /// Queues some bytes at the uplink of their sender. Returns when they leave it, and when their connection may send more.
    fn enqueue(&self, (from, to): (u8, u8), bytes: usize) -> (Instant, Instant) {
        let now = Instant::now();
        let limit = self.uplinks.get(&from).filter(|_| to != 0).and_then(|it| it.limit);
        let Some(RateLimit { bytes_per_ms, queue }) = limit else { return (now, now) };
        let mut sockets = sockets();
        let end = sockets.busy_until.entry(from).or_insert(now);
        *end = now.max(*end) + Duration::from_micros(bytes as u64 * 1000 / bytes_per_ms);
        // The large pieces that do not fit into the queue are still with their senders, so a single packet passes them.
        let leaves = if bytes > PACKET_BYTES { *end } else { (now + queue).min(*end) };
        sockets.longest_wait = sockets.longest_wait.max((leaves - now).min(queue));
        (leaves, now + (leaves - now).saturating_sub(queue))
    }

    fn passes(&self, from: u8, to: u8) -> bool {
        !self.cut.contains(&(from, to)) && !self.off.contains(&from) && !self.off.contains(&to)
    }
}

struct Listener {
    process: Process,
    /// A byte here makes the listening socket readable.
    bell: UnixStream,
    /// That socket, to take the byte out.
    socket: UnixStream,
    waiting: VecDeque<(UnixStream, SocketAddrV4)>,
}

#[derive(Default)]
struct Sockets {
    /// Both ends of the sockets that neither listen nor are connected yet.
    new: BTreeMap<RawFd, (UnixStream, UnixStream)>,
    /// The address of each socket, and that of its peer.
    ends: BTreeMap<RawFd, (SocketAddrV4, SocketAddrV4)>,
    listeners: BTreeMap<SocketAddrV4, Listener>,
    last_port: u16,
    late: Vec<LateRequests>,
    /// When the last bytes arrive that have lagged between two nodes.
    lag_end: Duration,
    /// When each limited uplink has sent what it has been given.
    busy_until: BTreeMap<u8, Instant>,
    longest_wait: Duration,
    /// Has all bytes that were sent, with their times.
    trace: DefaultHasher,
}

static FAULTS: LazyLock<watch::Sender<Faults>> = LazyLock::new(watch::Sender::default);
static CARRIER: OnceLock<Handle> = OnceLock::new();

fn sockets() -> MutexGuard<'static, Sockets> {
    static SOCKETS: LazyLock<Mutex<Sockets>> = LazyLock::new(Mutex::default);
    SOCKETS.lock().unwrap()
}

pub(crate) fn address(host: u8, port: u16) -> SocketAddrV4 {
    SocketAddrV4::new(Ipv4Addr::new(127, 0, 1, host), port)
}

/// Starts the thread that carries bytes.
pub(crate) fn begin() {
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    CARRIER.set(runtime.handle().clone()).unwrap();
    std::thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
}

/// Returns a hash of all bytes that were sent, and of when.
pub(crate) fn trace() -> u64 {
    sockets().trace.finish()
}

/// Returns until when a lag between nodes may have held up a commit.
pub(crate) fn lag_end() -> Duration {
    sockets().lag_end
}

/// Returns whether every link works, and every host has power.
pub(crate) fn is_healthy() -> bool {
    let faults = FAULTS.borrow();
    faults.cut.is_empty()
        && faults.slow.is_empty()
        && faults.uplinks.is_empty()
        && faults.hidden.is_none()
        && faults.partial.is_none()
        && faults.held.is_none()
        && faults.off.is_empty()
}

/// Lets nothing through from the first host of each pair to the second. All other links are whole.
pub(crate) fn cut(links: impl IntoIterator<Item = (u8, u8)>) {
    deadlines::note_fault();
    FAULTS.send_modify(|faults| faults.cut = links.into_iter().collect());
}

/// Delays what the first host of each pair sends to the second. All other links are quick.
pub(crate) fn slow_down(links: impl IntoIterator<Item = ((u8, u8), Duration)>) {
    deadlines::note_fault();
    FAULTS.send_modify(|faults| faults.slow = links.into_iter().collect());
}

/// Makes the links of some hosts distant or limited. All other links are near and fast.
pub(crate) fn set_uplinks(uplinks: impl IntoIterator<Item = (u8, Uplink)>) {
    deadlines::note_fault();
    FAULTS.send_modify(|faults| faults.uplinks = uplinks.into_iter().collect());
}

/// Returns the longest time that bytes have waited in the queue of an uplink.
pub(crate) fn longest_wait() -> Duration {
    sockets().longest_wait
}

/// Lets single connections lag, by chance. `None` ends that.
pub(crate) fn set_lag_odds(odds: Option<LagOdds>) {
    FAULTS.send_modify(|faults| faults.lag_odds = odds);
}

/// While connections may lag, at times lets a client's next change arrive after its repeat. What the client asks
/// before it is not delayed.
pub(crate) fn aim_at_request() {
    if chance::one_in(2) {
        aim(0, Duration::from_micros(500)..Duration::from_millis(20), chance::millis(6000..9000));
    }
}

/// While connections may lag, at times lets a node store its next decision, and delays what it sends then. That arrives
/// when the decision has been carried out in another way.
pub(crate) fn aim_at_commit(host: u8) {
    if chance::one_in(6) {
        aim(host, chance::millis(3..6)..Duration::from_millis(30), chance::millis(7000..11_000));
    }
}

fn aim(host: u8, from_now: Range<Duration>, lag: Duration) {
    let now = Instant::now();
    FAULTS.send_modify(|faults| {
        let is_over = |(during, lag): &(Range<Instant>, Duration)| during.end + *lag <= now;
        if faults.lag_odds.is_some() && faults.aimed.values().all(is_over) {
            log::note(&format!("what host {host} sends in {from_now:?} lags by {lag:?}"));
            faults.aimed.insert(host, (now + from_now.start..now + from_now.end, lag));
        }
    });
}

/// Lets no node connect to a host, which can still connect to them. `None` ends that.
pub(crate) fn hide(host: Option<u8>) {
    deadlines::note_fault();
    FAULTS.send_modify(|faults| faults.hidden = host);
    host.into_iter().for_each(reset);
}

/// Gives the links between a host and the other nodes a partial fault. `None` ends that.
pub(crate) fn impair(fault: Option<(u8, Partial)>) {
    deadlines::note_fault();
    FAULTS.send_modify(|faults| (faults.partial, faults.partial_to) = (fault, None));
}

/// Makes only the links between one host and some others lose large packets.
pub(crate) fn impair_links(one: u8, others: &'static [u8]) {
    impair(Some((one, Partial::LargePackets)));
    FAULTS.send_modify(|faults| faults.partial_to = Some(others));
}

/// Breaks the connections that a host has now.
pub(crate) fn reset(host: u8) {
    // A client notices a reset at once, and must still keep its deadlines.
    if host != 0 {
        deadlines::note_fault();
    }
    FAULTS.send_modify(|faults| *faults.resets.entry(host).or_default() += 1);
}

/// Holds back one direction of the connections that clients have now, until [`disconnect_clients`]. New connections work.
pub(crate) fn hold(direction: Direction) {
    deadlines::note_fault();
    let last_port = sockets().last_port;
    FAULTS.send_modify(|faults| faults.held = Some((last_port, direction)));
}

/// Breaks the connections of all clients. Held responses are lost. A connection with held requests stays open for the node, as it
/// would behind a proxy, and is returned.
pub(crate) async fn disconnect_clients() -> Vec<LateRequests> {
    reset(0);
    FAULTS.send_modify(|faults| faults.held = None);
    tokio::time::sleep(Duration::from_millis(10)).await;
    std::mem::take(&mut sockets().late)
}

/// A host without power neither answers nor refuses.
pub(crate) fn set_power(host: u8, is_on: bool) {
    deadlines::note_fault();
    FAULTS.send_modify(|faults| {
        faults.off.retain(|off| *off != host);
        faults.off.extend((!is_on).then_some(host));
    });
}

/// Closes the sockets of a process.
pub(crate) fn close_all(process: Process) {
    sockets().listeners.retain(|_, listener| listener.process != process);
    FAULTS.send_modify(|faults| faults.dead.extend([process]));
}

fn pair() -> (UnixStream, UnixStream) {
    let (one, other) = UnixStream::pair().unwrap();
    [&one, &other].into_iter().for_each(|end| end.set_nonblocking(true).unwrap());
    (one, other)
}

pub(crate) fn socket() -> RawFd {
    let (near, far) = pair();
    let fd = near.try_clone().unwrap().into_raw_fd();
    sockets().new.insert(fd, (near, far));
    fd
}

pub(crate) fn ends(fd: RawFd) -> (SocketAddrV4, SocketAddrV4) {
    sockets().ends[&fd]
}

pub(crate) fn listen(fd: RawFd, at: SocketAddrV4) {
    let (mut sockets, process) = (sockets(), scheduler::process());
    let (socket, bell) = sockets.new.remove(&fd).unwrap();
    sockets.ends.insert(fd, (at, at));
    sockets.listeners.insert(at, Listener { process, bell, socket, waiting: VecDeque::new() });
}

pub(crate) fn accept(fd: RawFd) -> Option<RawFd> {
    let mut sockets = sockets();
    let at = sockets.ends[&fd].0;
    let listener = sockets.listeners.get_mut(&at)?;
    let (accepted, from) = listener.waiting.pop_front()?;
    listener.socket.read_exact(&mut [0]).unwrap();
    let accepted = accepted.into_raw_fd();
    sockets.ends.insert(accepted, (at, from));
    Some(accepted)
}

/// Returns false if the connection is refused.
pub(crate) fn connect(fd: RawFd, to: SocketAddrV4) -> bool {
    let (mut sockets, caller, host) = (sockets(), scheduler::process(), to.ip().octets()[3]);
    let (_, near) = sockets.new.remove(&fd).unwrap();
    sockets.last_port = sockets.last_port.wrapping_add(1);
    let from = address(caller.host, sockets.last_port);
    sockets.ends.insert(fd, (from, to));
    let passes = move |faults: &Faults| {
        let is_found = caller.host == 0 || faults.hidden != Some(host);
        let link = (caller.host, host);
        is_found
            && !faults.has(Partial::NewConnections, link)
            && faults.delivers(link, host, 0)
            && faults.passes(host, caller.host)
    };
    let is_whole = passes(&FAULTS.borrow());
    if is_whole && !sockets.listeners.contains_key(&to) {
        return false;
    }
    drop(sockets);
    CARRIER.get().unwrap().spawn(async move {
        drop(FAULTS.subscribe().wait_for(passes).await);
        let handshake = 2 * FAULTS.borrow().distance((caller.host, host));
        if !handshake.is_zero() {
            tokio::time::sleep(handshake).await;
        }
        if let Some((far, callee)) = knock(from, to) {
            join([(near, caller), (far, callee)], from.port()).await;
        }
    });
    true
}

/// Offers a new connection to a listener; returns the network's end of it.
fn knock(from: SocketAddrV4, to: SocketAddrV4) -> Option<(UnixStream, Process)> {
    let (mut sockets, (accepted, far)) = (sockets(), pair());
    let listener = sockets.listeners.get_mut(&to)?;
    // A frozen node lets its backlog fill up.
    listener.bell.write_all(&[0]).ok()?;
    listener.waiting.push_back((accepted, from));
    Some((far, listener.process))
}

/// Carries a connection until it ends or breaks.
async fn join(ends: [(UnixStream, Process); 2], port: u16) {
    let [(mut near, one), (mut far, other)] =
        ends.map(|(end, process)| (tokio::net::UnixStream::from_std(end).unwrap(), process));
    let resets = |faults: &Faults| [one, other].map(|end| faults.resets.get(&end.host).copied());
    let (before, mut faults) = (resets(&FAULTS.borrow()), FAULTS.subscribe());
    let breaks = faults.wait_for(|faults| {
        let tells = |dead: Process, to: Process| {
            faults.dead.contains(&dead) && faults.passes(dead.host, to.host)
        };
        tells(one, other) || tells(other, one) || resets(faults) != before
    });
    let (caller, callee) = (near.split(), far.split());
    let mut held_requests = Vec::new();
    let mut held_responses = Vec::new();
    let there =
        carry(caller.0, callee.1, (one.host, other.host), (port, other.host), &mut held_requests);
    let back =
        carry(callee.0, caller.1, (other.host, one.host), (port, other.host), &mut held_responses);
    tokio::select! {
        biased;
        _ = breaks => {}
        _ = async { tokio::join!(there, back) } => {}
    }
    if !held_requests.is_empty() {
        let socket = far.into_std().unwrap();
        sockets().late.push(LateRequests { socket, bytes: held_requests });
    }
}

/// Returns by how much a connection begins to lag, if it does.
///
/// A client's lags for so long that the client repeats its request on another one. A node's mostly lags a little, so
/// that the node learns some changes later than others.
fn draw_lag(faults: &Faults, (from, to): (u8, u8)) -> Option<Duration> {
    let aimed = faults.aimed.get(&from).filter(|(during, _)| during.contains(&Instant::now()));
    if let Some((_, lag)) = aimed.filter(|_| to != 0) {
        return Some(*lag);
    }
    let odds = faults.lag_odds?;
    let millis = match (from, to) {
        (0, _) if chance::one_in(odds.of_clients) => 6000..9000,
        (1.., 1..) if chance::one_in(odds.of_nodes * 10) => 400..3000,
        (1.., 1..) if chance::one_in(odds.of_nodes) => 20..400,
        _ => return None,
    };
    Some(chance::millis(millis))
}

/// Carries one direction of a connection until it is closed. What was sent before still arrives.
async fn carry(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    link: (u8, u8),
    (port, callee): (u16, u8),
    held: &mut Vec<u8>,
) -> io::Result<()> {
    let (mut bytes, mut faults) = (vec![0; 32 << 10], FAULTS.subscribe());
    // Pieces with the times at which they arrive. An empty one is the end.
    let mut underway = VecDeque::<(Instant, Vec<u8>)>::new();
    let (mut lag, mut lags_until) = (Duration::ZERO, Instant::now());
    let mut queue_has_room_at = Instant::now();
    loop {
        // A connection that lags goes on taking bytes, so that they arrive at the intervals at which they were sent. So does one
        // between uplinks, as long as the queue has room.
        let has_uplink = link.0 != 0 && link.1 != 0 && !faults.borrow().uplinks.is_empty();
        let is_held_back = Instant::now() < queue_has_room_at;
        let takes = !is_held_back
            && underway.back().is_none_or(|(_, last)| {
                !last.is_empty() && (has_uplink || Instant::now() < lags_until)
            });
        let due = underway.front().map(|(due, _)| *due);
        tokio::select! {
            biased;
            () = sleep_until(due.unwrap_or(lags_until)), if due.is_some() => {
                let (_, piece) = underway.pop_front().unwrap();
                drop(faults.wait_for(|faults| faults.delivers(link, callee, piece.len())).await);
                if piece.is_empty() {
                    return to.shutdown().await;
                }
                to.write_all(&piece).await?;
            }
            () = sleep_until(queue_has_room_at), if is_held_back => {}
            read = from.read(&mut bytes), if takes => {
                let (piece, now) = (bytes[..read.unwrap_or(0)].to_vec(), Instant::now());
                (scheduler::now(), link, &piece).hash(&mut sockets().trace);
                let faults = faults.borrow();
                if !piece.is_empty() && faults.holds(port, link) {
                    held.extend(piece);
                    continue;
                }
                if now >= lags_until {
                    lag = draw_lag(&faults, link).unwrap_or_default();
                    lags_until = now + lag * 2;
                }
                if !lag.is_zero() && link.0 != 0 {
                    let end = &mut sockets().lag_end;
                    *end = (scheduler::now() + lag).max(*end);
                }
                let mut slow = faults.slow.get(&link).copied().unwrap_or_default();
                if faults.has(Partial::Bandwidth, link) {
                    slow += Duration::from_millis(piece.len() as u64 / SLOW_BYTES_PER_MS);
                }
                if !(lag + slow).is_zero() {
                    deadlines::note_delay(lag + slow);
                }
                let jitter = chance::millis(if chance::one_in(200) { 0..60 } else { 0..2 });
                let leaves;
                (leaves, queue_has_room_at) = faults.enqueue(link, piece.len());
                underway.push_back((leaves + faults.distance(link) + lag + slow + jitter, piece));
            }
        }
    }
}
