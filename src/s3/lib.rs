//! The store of an archive in an S3 bucket. `object_store` signs the requests, repeats them, and finds credentials.
//!
//! Does not know: the node, what an object means.

mod bucket;
mod errors;
mod http;
mod settings;
#[cfg(test)]
mod tests;

use prkdb_archive::{Archive, Location};

/// Returns the archive at a location, without a request. A bucket is reached as the `AWS_*` variables say. If they are
/// wrong, each request fails with the reason, so that they cannot keep a node from starting.
pub fn open(location: &Location) -> Archive {
    match location {
        Location::Directory(path) => Archive::in_directory(path),
        Location::Bucket { name, prefix } => {
            let bucket = bucket::Bucket::new(name, prefix, &|name| std::env::var_os(name));
            Archive::of_store(location.to_string(), Box::new(bucket))
        }
    }
}
