//! A node that runs out of files.

use bytes::Bytes;
use prkdb_client::{ClientError, ErrorCode, Get, Put, Transport};
use prkdb_testkit::wait_until_async;

use crate::{
    clients::{client, client_with},
    ledger::COLLECTION,
    server::Server,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_may_open_no_more_files_refuses_writes_and_reads_on() {
    // By default the node would close segments long before.
    let mut server =
        Server::start_with(256, &["--segment-bytes", "1MiB", "--open-segments", "1000"]);
    let hasty = client_with(server.address, Transport::Stream, 0).await;
    hasty.put(Put::new(COLLECTION, "first", "1")).await.unwrap();
    let value = Bytes::from(vec![b'v'; 1_000_000]);
    let mut written = 0;
    let refused = loop {
        let put = Put::new(COLLECTION, format!("k{written}"), value.clone());
        match hasty.put(put).await {
            Ok(_) => written += 1,
            Err(error) => break error,
        }
        assert!(written < 256, "every segment is a file");
    };
    let ClientError::Refused(refusal) = &refused else { panic!("{refused:?}") };
    assert_eq!(refusal.code, ErrorCode::DiskFull);
    assert!(refusal.hint.contains("LimitNOFILE"), "{refusal:?}");
    assert!(refusal.message.contains("(open-files)"), "{refusal:?}");
    let read = hasty.get(Get::new(COLLECTION, "first")).await.unwrap();
    assert_eq!(read.value.unwrap().value, "1");
    wait_until_async("the log names the open files", async || {
        // A file may have been closed since: then there is room for one more segment.
        let _refused = Box::pin(hasty.put(Put::new(COLLECTION, "more", value.clone()))).await;
        server.has_logged("too many open files: shard 1 refuses writes")
    })
    .await;

    server.kill();
    server.set_options(&["--segment-bytes", "1MiB"]);
    server.start_again();
    let patient = client(server.address, Transport::Stream).await;
    // Under the same limit, it now has more segments than it may open files.
    for number in written..270 {
        patient.put(Put::new(COLLECTION, format!("k{number}"), value.clone())).await.unwrap();
    }
    for number in 0..270 {
        let found = patient.get(Get::new(COLLECTION, format!("k{number}"))).await.unwrap();
        assert!(found.value.unwrap().value == value, "k{number}");
    }
}
