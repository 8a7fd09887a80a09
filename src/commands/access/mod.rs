//! Commands for security: `auth`, `user`, `token` and `profile`, and the credentials of all other commands.

pub mod auth;
pub mod credentials;
mod files;
pub mod profile;
pub mod token;
pub mod user;
