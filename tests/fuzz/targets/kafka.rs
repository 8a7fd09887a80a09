//! A request of a Kafka client, without its length.

use prkdb::kafka::fuzz::read_request;

/// The bytes of a request.
pub fn run(data: &[u8]) {
    if read_request(data) {
        assert!(read_request(&[data, b"\xff"].concat()), "bytes after the end are ignored");
    }
}

/// Requests in old and flexible versions, in which every number and length is 0, 1 or 2.
pub fn seeds() -> Vec<Vec<u8>> {
    let keys = [
        (0, 3),
        (0, 13),
        (1, 4),
        (1, 16),
        (3, 12),
        (29, 3),
        (30, 1),
        (43, 2),
        (49, 1),
        (51, 0),
        (55, 2),
        (68, 1),
        (8, 9),
        (9, 9),
        (11, 9),
        (18, 4),
        (19, 7),
        (44, 1),
    ];
    let request = |(key, version), fill| {
        [&[0, key, 0, version, 0, 0, 0, 1, 0, 0, 0][..], &[fill; 200]].concat()
    };
    keys.into_iter().flat_map(|key| [request(key, u8::from(key.1 > 4)), request(key, 2)]).collect()
}
