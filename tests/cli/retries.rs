//! Writes whose response is lost, and producers that the node has forgotten.

use std::{
    io::{Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    thread,
};

use crate::serve::Node;

/// Relays one connection. Returns instead of relaying a response for which `is_lost` returns true.
fn relay(listener: &TcpListener, server: &str, mut is_lost: impl FnMut() -> bool) {
    let (mut client, _) = listener.accept().unwrap();
    let mut server = TcpStream::connect(server).unwrap();
    let (mut from, mut to) = (client.try_clone().unwrap(), server.try_clone().unwrap());
    thread::spawn(move || {
        let _closed = std::io::copy(&mut from, &mut to);
        let _closed = to.shutdown(Shutdown::Both);
    });
    let mut bytes = vec![0; 1 << 16];
    while let Ok(len @ 1..) = server.read(&mut bytes) {
        if is_lost() || client.write_all(&bytes[..len]).is_err() {
            break;
        }
    }
    let _closed = client.shutdown(Shutdown::Both);
}

/// The retry took the version of its own first attempt's successor, and deleted the lock of the next owner.
#[test]
fn expire_does_not_touch_a_newer_value_after_a_lost_response() {
    let node = Node::start();
    node.done("put lock first");
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let line = format!("expire lock -s {} --timeout 60s", listener.local_addr().unwrap());
    let (home, address) = (&node.home, node.address.as_str());
    let said = thread::scope(|scope| {
        let expire = scope.spawn(|| home.run(&line));
        let take_lock = format!("put lock second --if-absent -s {address}");
        relay(&listener, address, || home.run(&take_lock).code == 0);
        let address = address.to_owned();
        thread::spawn(move || {
            loop {
                relay(&listener, &address, || false);
            }
        });
        expire.join().unwrap()
    });
    assert_eq!(node.done("get lock"), "second\n");
    assert!(said.code != 0 && said.stderr.contains("response was lost"), "{}", said.stderr);
}
