//! Finds the account that owns the client's end of a TCP connection within this machine.
//!
//! The kernel reports user 0 for a socket that its process has closed, so only a socket with an inode has an owner.

use std::{
    fs,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    sync::LazyLock,
};

use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send, socket_with,
};

/// The numbers of `sock_diag(7)`.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const IPPROTO_TCP: u8 = 6;
const REQUEST_BYTES: u32 = 72;
/// Positions in a reply: a netlink header, followed by `inet_diag_msg`.
const KIND_AT: usize = 4;
const PORTS_AT: usize = 20;
const UID_AT: usize = 80;
const INODE_AT: usize = 84;

/// The ID that the kernel reports for every account that the node's user namespace does not map, if there are any.
static UNMAPPED: LazyLock<Option<u32>> = LazyLock::new(|| {
    let map = fs::read_to_string("/proc/self/uid_map").ok()?;
    let stored = fs::read_to_string("/proc/sys/kernel/overflowuid").unwrap_or_default();
    let maps_all = map.split_whitespace().eq(["0", "0", "4294967295"]);
    (!maps_all).then(|| stored.trim().parse().unwrap_or(65534))
});

fn identified(uid: u32) -> Option<u32> {
    (Some(uid) != *UNMAPPED).then_some(uid)
}

/// The two ends of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ends {
    client: SocketAddr,
    server: SocketAddr,
}

impl Ends {
    pub(super) fn new(client: SocketAddr, server: SocketAddr) -> Self {
        let canonical = |it: SocketAddr| SocketAddr::new(it.ip().to_canonical(), it.port());
        Self { client: canonical(client), server: canonical(server) }
    }

    /// Requests the owner with `sock_diag`, which does not block. A systemd unit may forbid it.
    pub(super) fn owner_by_netlink(self) -> Option<u32> {
        let (family, kind) = (AddressFamily::NETLINK, SocketType::DGRAM);
        let socket =
            socket_with(family, kind, SocketFlags::CLOEXEC, Some(netlink::SOCK_DIAG)).ok()?;
        send(&socket, &self.request(), SendFlags::empty()).ok()?;
        let mut reply = [0; 512];
        recv(&socket, &mut reply, RecvFlags::DONTWAIT).ok()?;
        let word = |at: usize| reply.get(at..)?.first_chunk::<4>().copied();
        let is_socket = word(KIND_AT)?.starts_with(&SOCK_DIAG_BY_FAMILY.to_ne_bytes());
        // Without this connection, the kernel reports a socket that listens on the client's port.
        let is_ours = is_socket && word(PORTS_AT)? == self.ports();
        (is_ours && word(INODE_AT)? != [0; 4])
            .then_some(identified(u32::from_ne_bytes(word(UID_AT)?))?)
    }

    fn ports(self) -> [u8; 4] {
        (u32::from(self.client.port()) << 16 | u32::from(self.server.port())).to_be_bytes()
    }

    fn request(self) -> Vec<u8> {
        let family = if self.client.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        let octets = |address: SocketAddr| match address.ip() {
            IpAddr::V4(ip) => (u128::from(ip.to_bits()) << 96).to_be_bytes(),
            IpAddr::V6(ip) => ip.octets(),
        };
        let (sequence_and_port, any_state, any_interface, no_cookie) =
            ([0; 8], [0xff; 4], [0; 4], [0xff; 8]);
        [
            &REQUEST_BYTES.to_ne_bytes()[..],
            &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
            &NLM_F_REQUEST.to_ne_bytes(),
            &sequence_and_port,
            &[u8::try_from(family.as_raw()).unwrap_or(0), IPPROTO_TCP, 0, 0],
            &any_state,
            &self.ports(),
            &octets(self.client),
            &octets(self.server),
            &any_interface,
            &no_cookie,
        ]
        .concat()
    }

    /// Searches the tables of all sockets, which can take milliseconds. An IPv6 socket can have an IPv4 connection.
    pub(super) fn owner_by_proc(self) -> Option<u32> {
        ["/proc/self/net/tcp", "/proc/self/net/tcp6"].into_iter().find_map(|path| {
            fs::read_to_string(path).ok()?.lines().find_map(|it| self.owner_in(it))
        })
    }

    fn owner_in(self, line: &str) -> Option<u32> {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, local, remote, _, _, _, _, uid, _, inode, ..] = *fields else { return None };
        let is_ours = Self::new(parse_address(local)?, parse_address(remote)?) == self;
        identified(uid.parse().ok().filter(|_| is_ours && inode != "0")?)
    }
}

/// Parses an address of `proc_net(5)`: hexadecimal words in the machine's byte order, and a port.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let word =
        |at: usize| u32::from_str_radix(words.get(at..at + 8)?, 16).ok().map(u32::to_ne_bytes);
    let octets = (0..words.len()).step_by(8).map(word).collect::<Option<Vec<_>>>()?;
    let ip = match *octets {
        [single] => IpAddr::from(single),
        _ => Ipv6Addr::from_octets(octets.as_flattened().try_into().ok()?).into(),
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn both_methods_find_the_owner_until_the_client_closes() {
        let own = Some(rustix::process::geteuid().as_raw());
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let client = TcpStream::connect(server).unwrap();
        let (_accepted, address) = listener.accept().unwrap();
        let ends = Ends::new(address, server);
        assert_eq!([ends.owner_by_netlink(), ends.owner_by_proc()], [own; 2]);
        // The listener has the port of this supposed client.
        let unknown = Ends::new(server, "127.0.0.1:1".parse().unwrap());
        assert_eq!([unknown.owner_by_netlink(), unknown.owner_by_proc()], [None; 2]);
        drop(client);
        // A child that another test is starting can have the socket for a moment.
        while ends.owner_by_netlink().or_else(|| ends.owner_by_proc()).is_some() {
            std::thread::yield_now();
        }
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn table_of_ipv6_has_the_ipv4_connections_of_java_clients() {
        let mapped = "0000000000000000FFFF00000100007F";
        let line = |inode| format!("0: {mapped}:C350 {mapped}:2384 01 0:0 00:0 0 1000 0 {inode} 1");
        let ends = |port| Ends::new(([127, 0, 0, 1], port).into(), ([127, 0, 0, 1], 9092).into());
        assert_eq!(ends(50_000).owner_in(&line(7)), Some(1000));
        assert_eq!(ends(50_000).owner_in(&line(0)), None);
        assert_eq!(ends(50_001).owner_in(&line(7)), None);
    }
}
