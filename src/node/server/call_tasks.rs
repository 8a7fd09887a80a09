//! The tasks that answer gRPC calls.

use std::{net::IpAddr, sync::Arc};

use futures_util::{FutureExt as _, future::abortable};

use crate::{
    read_memory::Transport,
    service::{CALL, CallControl},
    threads::repoll::polled_again,
};

/// Starts the tasks of a connection's calls.
#[derive(Clone, Debug)]
pub(super) struct CallTasks {
    pub(super) client: IpAddr,
    pub(super) connection: Arc<Transport>,
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for CallTasks {
    fn execute(&self, call: F) {
        // Boxed, or the task would have room for it twice.
        let (call, abort) = abortable(Box::pin(call));
        let wakes = Arc::default();
        let control = CallControl {
            client: self.client,
            call: abort,
            wakes: Arc::clone(&wakes),
            connection: Arc::clone(&self.connection),
        };
        tokio::spawn(CALL.scope(control, polled_again(wakes, call.map(drop))));
    }
}
