//! The files of the page, embedded in the binary.

use axum::response::{IntoResponse as _, Response};
use http::header;

use crate::http::response::not_found;

macro_rules! files {
    ($($content_type:literal: $($name:literal)*;)*) => {
        const FILES: &[(&str, &str, &str)] =
            &[$($(($name, $content_type, include_str!(concat!("page/", $name))),)*)*];
    };
}

files! {
    "text/html; charset=utf-8": "index.html";
    "text/css; charset=utf-8": "style.css";
    "image/svg+xml": "icon.svg";
    "text/javascript; charset=utf-8":
        "api.js" "bytes.js" "cluster.js" "diff.js" "dom.js" "editor.js" "format.js" "history.js"
        "key.js" "keys.js" "kubernetes.js" "leases.js" "live.js" "login.js" "main.js" "route.js"
        "search.js" "tree.js" "users.js" "value.js";
}

pub(super) fn respond(name: &str) -> Response {
    match FILES.iter().find(|(known, ..)| *known == name) {
        Some(&(_, kind, text)) => ([(header::CONTENT_TYPE, kind)], text).into_response(),
        None => not_found(),
    }
}
