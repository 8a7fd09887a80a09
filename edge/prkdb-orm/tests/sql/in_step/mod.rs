//! Sink and outbox.

mod kills;
mod node;
mod outbox;
mod repairs;
mod sink;
mod sink_goes_on;
