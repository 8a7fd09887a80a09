//! The call for the partitions of one collection, which can also serve as the greeting of a connection.
//!
//! Its response has everything that the response to a greeting has. The two calls are not simply sent together, because a node
//! waits for the latest permissions only in the first call of a connection, and may start concurrent calls in any order.

use std::{
    fmt,
    future::ready,
    pin::{Pin, pin},
    time::Duration,
};

use prkdb_proto::v1::{MetadataReply, MetadataRequest, admin_client::AdminClient};
use tokio::time::sleep;
use tonic::{Request, Status};

use crate::{attempts::Effect, channel::Channel, detail};

type Response = Result<MetadataReply, Status>;

/// A lookup that begins a connection, because the first operation writes to this collection.
#[derive(Clone, Debug)]
pub(crate) struct FirstLookup {
    pub(crate) collection: String,
    /// If the lookup has no response after this time, the usual greeting is sent too. A node without a leader delays lookups,
    /// and must not count as unreachable for that.
    pub(crate) greeting_delay: Duration,
}

/// One call, which is sent when it is first polled.
pub(crate) struct Lookup {
    collection: String,
    effect: Effect,
    response: Pin<Box<dyn Future<Output = Response> + Send>>,
}

impl fmt::Debug for Lookup {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Lookup")
            .field("collection", &self.collection)
            .finish_non_exhaustive()
    }
}

impl Lookup {
    /// If the caller has no permission for the collection, the refusal reports the permission for `effect`.
    pub(crate) fn new(mut admin: AdminClient<Channel>, collection: &str, effect: Effect) -> Self {
        let mut request =
            Request::new(MetadataRequest { collections: vec![collection.to_owned()] });
        if effect != Effect::None {
            request.metadata_mut().insert(prkdb_proto::FOR_WRITE_HEADER, 1.into());
        }
        let response = Box::pin(async move { Ok(admin.metadata(request).await?.into_inner()) });
        Self { collection: collection.to_owned(), effect, response }
    }

    pub(crate) fn is_for(&self, collection: &str, effect: Effect) -> bool {
        (self.collection.as_str(), self.effect) == (collection, effect)
    }

    pub(crate) async fn response(self) -> Response {
        self.response.await
    }

    /// Returns the response to the lookup as that to the greeting, and keeps it for [`Lookup::response`]. The call `greeting` is
    /// sent only if the lookup is refused, or has no response after `delay`.
    pub(crate) async fn or_greeting(
        &mut self,
        delay: Duration,
        greeting: impl Future<Output = Response>,
    ) -> Response {
        let mut greeting = pin!(greeting);
        let delayed_greeting = async {
            sleep(delay).await;
            greeting.as_mut().await
        };
        let response = tokio::select! {
            biased;
            response = &mut self.response => response,
            response = delayed_greeting => return response,
        };
        self.response = Box::pin(ready(response.clone()));
        match response {
            Err(status) if !detail::is_transport(&status) => greeting.await,
            response => response,
        }
    }
}
