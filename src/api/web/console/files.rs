//! The files of the web console's page, embedded in the binary.

use std::collections::HashMap;
use std::sync::LazyLock;

use axum::response::{IntoResponse as _, Response};
use http::header;

use crate::net::response::not_found;

macro_rules! files {
    ($($content_type:literal in $folder:literal: $($name:literal)*;)*) => {
        const FILES: &[(&str, &str, &str)] =
            &[$($(($name, $content_type, include_str!(concat!($folder, $name))),)*)*];
    };
}

// A file's URL does not include its folder.
files! {
    "text/html; charset=utf-8" in "page/": "index.html";
    "text/css; charset=utf-8" in "page/": "style.css";
    "image/svg+xml" in "page/": "icon.svg";
    "text/javascript; charset=utf-8" in "page/scripts/":
        "api.js" "bytes.js" "changes.js" "charts.js" "cluster.js" "conflicts.js" "dialog.js" "diff.js"
        "dom.js" "editor.js" "faults.js" "format.js" "frame.js" "history.js" "key.js" "keys.js"
        "leases.js" "live.js" "loading.js" "login.js" "main.js" "member.js" "permissions.js"
        "previews.js" "route.js" "search.js" "tree.js" "undo.js" "users.js" "value.js" "writer.js";
}

/// The JavaScript modules that the page needs for its first view, with dependencies listed first.
/// They are served as one file, `main.js`, because a request costs the browser more time than
/// running a module does.
///
/// They share one scope, so their top-level names must differ. Each of their imports must be on one
/// line and must not rename anything.
const FIRST_VIEW: [&str; 15] = [
    "api.js",
    "bytes.js",
    "dom.js",
    "dialog.js",
    "format.js",
    "loading.js",
    "login.js",
    "member.js",
    "previews.js",
    "route.js",
    "permissions.js",
    "tree.js",
    "keys.js",
    "frame.js",
    "main.js",
];

/// The content type and text of each file that is served.
static SERVED: LazyLock<HashMap<&str, (&str, String)>> = LazyLock::new(|| {
    let file = |&(name, kind, text)| (name, (kind, redirect_imports(text)));
    let mut files: HashMap<_, _> = FILES.iter().map(file).collect();
    let kind = files["main.js"].0;
    let mut joined = String::new();
    for name in FIRST_VIEW {
        let (_, text) = files.remove(name).expect("the module is embedded");
        let lines = text.split_inclusive('\n');
        joined.extend(lines.filter(|line| !line.starts_with("import ")));
    }
    files.insert("main.js", (kind, joined));
    files
});

/// Rewrites each import of a `FIRST_VIEW` module to an import of `main.js`, which bundles them.
fn redirect_imports(text: &str) -> String {
    FIRST_VIEW.iter().fold(text.to_owned(), |text, name| {
        text.replace(&format!(r#"from "./{name}""#), r#"from "./main.js""#)
    })
}

pub(super) fn respond(name: &str) -> Response {
    match SERVED.get(name) {
        Some((kind, text)) => ([(header::CONTENT_TYPE, *kind)], text.as_str()).into_response(),
        None => not_found(),
    }
}
