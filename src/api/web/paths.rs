//! Normalises paths like Go's `ServeMux`, which is etcd's router. A path with empty, `.` or `..`
//! segments is redirected to its clean form, so a probe of `//health` works. Percent-encoded
//! letters are decoded before routing.

use axum::Router;
use axum::extract::Request;
use axum::middleware::{self, Next};
use axum::response::{Html, IntoResponse as _, Response};
use http::{HeaderValue, Method, StatusCode, Uri, header};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// What Go encodes in a path. As in Go, a path that is already encoded is encoded a second time.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~')
    .remove(b'$')
    .remove(b'&')
    .remove(b'+')
    .remove(b',')
    .remove(b'/')
    .remove(b':')
    .remove(b';')
    .remove(b'=')
    .remove(b'@');

pub(super) fn normalize(router: Router) -> Router {
    let routed = Router::new().fallback_service(router);
    routed.layer(middleware::from_fn(redirect_or_decode))
}

async fn redirect_or_decode(mut request: Request, next: Next) -> Response {
    let clean = clean(request.uri().path());
    if clean != request.uri().path() && request.method() != Method::CONNECT {
        return redirection(request.method(), &clean, request.uri().query());
    }
    if let Some(uri) = unescape(request.uri()) {
        *request.uri_mut() = uri;
    }
    next.run(request).await
}

pub(super) fn redirection(method: &Method, path: &str, query: Option<&str>) -> Response {
    let location = with_query(utf8_percent_encode(path, ESCAPED).to_string(), query);
    let Ok(value) = HeaderValue::try_from(&location) else {
        return StatusCode::BAD_REQUEST.into_response();
    };
    let (status, headers) = (StatusCode::TEMPORARY_REDIRECT, [(header::LOCATION, value)]);
    let link = html_escape(&location);
    let text = match *method {
        Method::GET => format!("<a href=\"{link}\">Temporary Redirect</a>.\n\n"),
        Method::HEAD => String::new(),
        _ => return (status, headers).into_response(),
    };
    (status, headers, Html(text)).into_response()
}

/// Resolves `.` and `..` and removes empty segments. A trailing slash is kept.
fn clean(path: &str) -> String {
    let mut segments: Vec<&str> = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            _ => segments.push(segment),
        }
    }
    let mut clean = format!("/{}", segments.join("/"));
    if path.ends_with('/') && clean != "/" {
        clean.push('/');
    }
    clean
}

fn with_query(path: String, query: Option<&str>) -> String {
    query.map(|query| format!("{path}?{query}")).unwrap_or(path)
}

fn html_escape(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&#34;")
        .replace('\'', "&#39;")
}

/// Decodes percent-encoded unreserved characters in the path, or returns `None` if there are none.
/// An encoded slash stays encoded, since it does not separate segments.
fn unescape(uri: &Uri) -> Option<Uri> {
    let path = uri.path();
    let mut rest = path.split('%');
    let mut plain = rest.next()?.to_owned();
    for part in rest {
        let code = part.get(..2)?;
        let byte = u8::from_str_radix(code, 16).ok()?;
        if byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte) {
            plain.push(byte.into());
        } else {
            plain.push('%');
            plain.push_str(code);
        }
        plain.push_str(&part[2..]);
    }
    if plain == path {
        return None;
    }
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(with_query(plain, uri.query()).parse().ok()?);
    Uri::from_parts(parts).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unreserved_characters_are_decoded() {
        let of = |uri: &'static str| unescape(&Uri::from_static(uri)).map(|uri| uri.to_string());
        assert_eq!(of("/%68ealth?a=%68").as_deref(), Some("/health?a=%68"));
        for uri in ["/health", "/%2Fhealth", "/a%zz", "/a%2", "/a?%68"] {
            assert_eq!(of(uri), None, "{uri}");
        }
    }
}
