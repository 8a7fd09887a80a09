//! Commands for security: `auth`, `user`, `token`, `quota`, `client` and `profile`, and the credentials of all other commands.

pub mod auth;
pub mod client;
pub mod credentials;
pub(crate) mod files;
pub mod profile;
pub mod quota;
pub mod token;
pub mod user;
