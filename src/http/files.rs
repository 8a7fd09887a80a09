//! The files in the binary: the console, and the description of the API. They have no data, so anybody may read them.

use hyper::header::CONTENT_SECURITY_POLICY;
use prkdb_node::HttpResponse;

use super::reply;

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

pub(super) struct File {
    path: &'static str,
    text: &'static str,
}

macro_rules! files {
    ($($name:literal)+) => {
        &[
            File { path: "/", text: include_str!("console/index.html") },
            File { path: "/v1/openapi.json", text: include_str!("openapi.json") },
            $(File { path: concat!("/console/", $name), text: include_str!(concat!("console/", $name)) },)+
        ]
    };
}

const FILES: &[File] = files! {
    "api.js" "chart.js" "cluster.js" "collections.js" "dom.js" "find.js" "format.js" "groups.js" "icon.svg" "keys.js"
    "main.js" "mirrors.js" "overview.js" "records.js" "search.js" "session.js" "status.js" "style.css" "tabs.js"
    "tail.js" "value.js" "view.js"
};

pub(super) fn find(path: &str) -> Option<&'static File> {
    FILES.iter().find(|file| file.path == path)
}

impl File {
    pub(super) fn response(&self) -> HttpResponse {
        let kind = match self.path.rsplit('.').next() {
            Some("js") => "text/javascript; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("svg") => "image/svg+xml",
            Some("json") => reply::JSON,
            _ => "text/html; charset=utf-8",
        };
        reply::with_header(reply::bytes(kind, self.text.into()), CONTENT_SECURITY_POLICY, POLICY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_console_is_small_and_never_turns_text_into_markup() {
        let console = FILES.iter().filter(|file| !file.path.starts_with("/v1"));
        let text: String = console.map(|file| file.text).collect();
        assert!(text.len() <= 120_000 && text.lines().count() <= 2500);
        for word in ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval"] {
            assert!(!text.contains(word), "{word}");
        }
    }
}
