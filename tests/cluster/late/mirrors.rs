//! The calls of a mirror's process for the mirror `copy`.

use std::net::SocketAddr;

use prkdb_client::Client;
use prkdb_proto::v1::{self, define_mirror_request};

/// Sends a call, whose name begins the step. A number in the step is an offset.
pub(super) async fn call(client: &Client, at: SocketAddr, step: &str) {
    let collection = "copy".to_owned();
    let listed = client.list_mirrors(v1::ListMirrorsRequest {}).await.unwrap().mirrors;
    let collection_id = listed.first().map_or(0, |mirror| mirror.collection_id);
    let (name, offset) =
        step.split_once(' ').map_or((step, 0), |(name, it)| (name, it.parse::<u64>().unwrap()));
    match name {
        "define" => {
            let topic = define_mirror_request::Topic { partitions: 1, ..Default::default() };
            let request = v1::DefineMirrorRequest {
                name: collection,
                source: Some(v1::MirrorSource { cluster_id: "c".into(), topic_id: "t".into() }),
                original: Some(define_mirror_request::Original::Topic(topic)),
                dry_run: false,
            };
            client.define_mirror(request).await.unwrap();
        }
        "append" => {
            let append = v1::MirrorAppend { from: offset, end: offset + 1, ..Default::default() };
            let request =
                v1::AppendMirrorRequest { collection, collection_id, partitions: vec![append] };
            client.append_mirror(at.to_string(), request).await.unwrap();
        }
        "commit" => {
            let continues = offset.checked_sub(1);
            let offsets = vec![v1::MirrorOffset {
                collection,
                collection_id,
                offset,
                continues,
                ..Default::default()
            }];
            let request = v1::CommitMirrorGroupRequest { group: "copied".into(), offsets };
            client.commit_mirror_group(request).await.unwrap();
        }
        "report" => {
            let lag = Some(offset);
            let reports =
                vec![v1::MirrorReport { collection, collection_id, lag, ..Default::default() }];
            client.report_mirrors(v1::ReportMirrorsRequest { reports }).await.unwrap();
        }
        _ => panic!("there is no step @mirror {step}"),
    }
}
