//! Sink and outbox.

mod embedded_history;
mod history;
mod kills;
mod node;
mod outbox;
mod outbox_outage;
mod refusals;
mod repairs;
mod reshaped;
mod shared_tables;
mod sink;
mod sink_goes_on;
mod updates;
