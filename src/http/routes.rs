//! The table of paths, methods and parameters. `openapi.json` describes the same, and a test compares the two.

use std::pin::Pin;

use hyper::Method;

use super::{
    Call, Result, append, cluster, collections, connected, files, groups, history, keys, records,
};

pub(super) struct Route {
    pub(super) method: &'static str,
    pub(super) path: &'static str,
    /// Names in the query, besides `ints`, separated by spaces.
    pub(super) parameters: &'static str,
    pub(super) handler: fn(Call) -> Pin<Box<dyn Future<Output = Result> + Send>>,
}

macro_rules! routes {
    ($($method:ident $path:literal $parameters:literal $handler:path;)+) => {
        &[$(Route {
            method: stringify!($method),
            path: $path,
            parameters: $parameters,
            handler: |call| Box::pin($handler(call)),
        },)+]
    };
}

const ROUTES: &[Route] = routes! {
    GET "/v1/status" "" cluster::status;
    GET "/v1/shards" "" cluster::list_shards;
    GET "/v1/transactions" "" cluster::list_transactions;
    GET "/v1/history" "since cluster" history::get;
    GET "/v1/session" "" cluster::who_am_i;
    POST "/v1/session" "" cluster::sign_in;
    DELETE "/v1/session" "" cluster::sign_out;
    GET "/v1/mirrors" "" collections::list_mirrors;
    GET "/v1/clients" "" connected::list;
    GET "/v1/collections" "search limit after" collections::list;
    GET "/v1/collections/{collection}" "" collections::describe;
    PUT "/v1/collections/{collection}" "" collections::create;
    DELETE "/v1/collections/{collection}" "confirm" collections::remove;
    GET "/v1/collections/{collection}/keys" "key_b64 prefix from to limit after reverse keys_only count preview" keys::list;
    PUT "/v1/collections/{collection}/keys" "key_b64 ttl" keys::put;
    DELETE "/v1/collections/{collection}/keys" "key_b64" keys::delete;
    GET "/v1/collections/{collection}/keys/{key}" "" keys::get;
    PUT "/v1/collections/{collection}/keys/{key}" "ttl" keys::put;
    DELETE "/v1/collections/{collection}/keys/{key}" "" keys::delete;
    GET "/v1/collections/{collection}/records" "from after until key contains group partition limit wait preview" records::read;
    POST "/v1/collections/{collection}/records" "key partition create key_field timestamp_field" append::append;
    GET "/v1/groups" "search limit after collection" groups::list;
    GET "/v1/groups/{group}" "name" groups::describe;
    POST "/v1/groups/{group}/offsets" "name" groups::commit;
    POST "/v1/groups/{group}/reset" "name" groups::reset;
};

pub(super) enum Found {
    /// With the parts of the path that fill its placeholders, still percent-encoded.
    Route(&'static Route, Vec<String>),
    File(&'static files::File),
    /// The path exists for these methods.
    OtherMethods(String),
    Nothing,
}

pub(super) fn find(method: &Method, path: &str) -> Found {
    let method = if method == Method::HEAD { "GET" } else { method.as_str() };
    let mut others = Vec::new();
    match files::find(path) {
        Some(file) if method == "GET" => return Found::File(file),
        Some(_) => others.push("GET"),
        None => {}
    }
    for route in ROUTES {
        match placeholders(route.path, path) {
            Some(parts) if route.method == method => return Found::Route(route, parts),
            Some(_) => others.push(route.method),
            None => {}
        }
    }
    if others.is_empty() {
        Found::Nothing
    } else {
        Found::OtherMethods(others.join(", ").replace("GET", "GET, HEAD"))
    }
}

/// Matches a path against a pattern. A key is the rest of the path, with its slashes.
fn placeholders(pattern: &str, path: &str) -> Option<Vec<String>> {
    let mut given = path.splitn(pattern.split('/').count(), '/');
    let mut parts = Vec::new();
    for wanted in pattern.split('/') {
        let part = given.next().filter(|part| wanted == "{key}" || !part.contains('/'))?;
        if wanted.starts_with('{') {
            parts.push(part.to_owned());
        } else if wanted != part {
            return None;
        }
    }
    Some(parts)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::Value;

    use super::*;

    #[test]
    fn the_description_has_the_paths_methods_and_parameters_of_the_table() {
        let document: Value = serde_json::from_str(include_str!("openapi.json")).unwrap();
        let mut described = BTreeSet::new();
        for (path, methods) in document["paths"].as_object().unwrap() {
            for (method, operation) in methods.as_object().unwrap() {
                let parameters = operation["parameters"].as_array().unwrap().iter();
                let names = parameters
                    .map(|parameter| {
                        document.pointer(&parameter["$ref"].as_str().unwrap()[1..]).unwrap()
                    })
                    .filter(|parameter| parameter["in"] == "query" && parameter["name"] != "ints")
                    .map(|parameter| parameter["name"].as_str().unwrap());
                described.insert(format!(
                    "{} {path} {}",
                    method.to_uppercase(),
                    names.collect::<Vec<_>>().join(" ")
                ));
            }
        }
        let served = ROUTES
            .iter()
            .map(|route| format!("{} {} {}", route.method, route.path, route.parameters));
        assert_eq!(described, served.collect());
    }
}
