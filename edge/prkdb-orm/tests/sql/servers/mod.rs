//! Servers as they are run in production: with poolers, standbys and certificates, and with limits of their own.

mod failover;
mod limits;
mod pooler;
mod read_only;
mod tls;
