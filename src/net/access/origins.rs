//! Decides which web pages may call a member (`--cors`).
//!
//! A browser names the calling page in the header `Origin`. It sends that header with every POST
//! and WebSocket, also to the page's own origin, and a script can neither change nor remove it.
//!
//! etcd only withholds the CORS headers from other pages. That hides the response, but the write
//! has happened by then. It also hides nothing from a page whose name now resolves to the member
//! (DNS rebinding), because the browser takes the member for that page's own server.

use std::net::IpAddr;

use http::Uri;

/// The value of `--cors`. Without any entry, the pages on loopback are allowed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Origins {
    /// Origins as browsers send them, such as `https://example.com`.
    named: Vec<String>,
    /// The entry `*`.
    has_all: bool,
    /// The entry `loopback`.
    has_loopback: bool,
}

/// A request that has the header `Origin`.
pub(super) struct PageRequest<'a> {
    pub(super) origin: &'a str,
    /// The host and port that the browser has dialled.
    pub(super) authority: &'a str,
    pub(super) has_certificate: bool,
    /// Whether it is for the console, whose paths refuse other origins by themselves.
    pub(super) is_for_console: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum PageAccess {
    /// The page is served, and CORS headers let it read the response.
    Allowed,
    /// The page is served without CORS headers, so it must be the member's own to read anything.
    OwnPage,
    /// The page is the console under a host name, or a page that has rebound its name. The two look
    /// alike, but only the console's user can log in.
    NeedsLogin,
    Refused(&'static str),
}

const NOT_ALLOWED: &str = "This web page may not call the server. To allow its origin, add it to \
                           --cors. With --cors='*', every page may call.";

const NOT_NAMED: &str = "This web page may not use the browser's client certificate. To allow its \
                         origin, name it in --cors.";

impl Origins {
    /// # Errors
    /// Fails with the reason if an entry is not `*`, `loopback` or an origin.
    pub fn parse(entries: &[String]) -> Result<Origins, String> {
        let mut origins = Origins::default();
        for entry in entries {
            match entry.trim() {
                "*" => origins.has_all = true,
                "loopback" => origins.has_loopback = true,
                text => origins.named.push(normalize(text).ok_or_else(|| {
                    format!(
                        "{text:?} is not an origin; give a scheme and a whole host name without a \
                         path, such as https://app.example.com, or loopback, or *"
                    )
                })?),
            }
        }
        Ok(origins)
    }

    pub(super) fn has_all(&self) -> bool {
        self.has_all
    }

    pub(super) fn has_named(&self) -> bool {
        !self.named.is_empty()
    }

    pub(super) fn judge(&self, request: &PageRequest<'_>) -> PageAccess {
        let origin = normalize(request.origin);
        if origin.is_some_and(|origin| self.named.contains(&origin)) {
            return PageAccess::Allowed;
        }

        // A browser presents its certificate on behalf of any page, even one on loopback.
        let uri = request.origin.parse::<Uri>().unwrap_or_default();
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let allows_loopback = self.has_loopback || !self.has_named();
        let is_listed = self.has_all || (allows_loopback && is_loopback(host));
        if is_listed && !request.has_certificate {
            return PageAccess::Allowed;
        }

        // With HTTPS, the browser would refuse the certificate under a rebound name.
        let is_host_name = host.parse::<IpAddr>().is_err() && !is_loopback(host);
        let is_https = uri.scheme_str() == Some("https");
        if request.is_for_console && (is_https || !is_host_name) {
            return PageAccess::OwnPage;
        }
        if request.has_certificate {
            return PageAccess::Refused(NOT_NAMED);
        }
        if request.is_for_console {
            return PageAccess::NeedsLogin;
        }

        // Some WebSocket libraries send the server's URL as their origin.
        let is_same_origin = uri.authority().is_some_and(|it| it == request.authority);
        if is_same_origin && !is_host_name {
            return PageAccess::OwnPage;
        }
        PageAccess::Refused(NOT_ALLOWED)
    }
}

/// Writes an origin as browsers do: in lower case, and without the default port or a final slash.
fn normalize(text: &str) -> Option<String> {
    let uri: Uri = text.to_ascii_lowercase().parse().ok()?;
    let (scheme, authority) = (uri.scheme_str()?, uri.authority()?);
    let host = authority.host();
    if uri.path_and_query()? != "/" || host.is_empty() || authority.as_str().contains(['*', '@']) {
        return None;
    }

    let default_port = if scheme == "https" { 443 } else { 80 };
    if authority == host || authority.port_u16()? == default_port {
        return Some(format!("{scheme}://{host}"));
    }
    Some(format!("{scheme}://{authority}"))
}

/// Browsers resolve `localhost` and the names below it themselves, so those cannot be rebound.
fn is_loopback(host: &str) -> bool {
    host.rsplit('.').next() == Some("localhost")
        || host.parse().is_ok_and(|it: IpAddr| it.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(list: &str) -> Result<Origins, String> {
        let entries: Vec<String> = list.split_terminator(',').map(String::from).collect();
        Origins::parse(&entries)
    }

    /// `request` has the origin, the dialled authority, and any of `certificate` and `console`.
    fn judge(list: &str, request: &str) -> PageAccess {
        let words: Vec<&str> = request.split(' ').collect();
        parse(list).unwrap().judge(&PageRequest {
            origin: words[0],
            authority: words[1],
            has_certificate: words.contains(&"certificate"),
            is_for_console: words.contains(&"console"),
        })
    }

    #[test]
    fn by_default_only_pages_on_loopback_may_call() {
        for origin in [
            "http://localhost:3000",
            "https://app.localhost",
            "http://127.0.0.2:80",
            "http://[::1]",
        ] {
            assert_eq!(judge("", &format!("{origin} db:2379")), PageAccess::Allowed);
        }
        for origin in [
            "https://a.example",
            "http://localhost.example",
            "http://notlocalhost",
            "http://127.0.0.1.example",
            "http://10.0.0.1:8080",
            "http://db:2379",
            "null",
            "",
        ] {
            let access = judge("", &format!("{origin} db:2379"));
            assert_eq!(access, PageAccess::Refused(NOT_ALLOWED), "{origin}");
        }
    }

    #[test]
    fn a_list_replaces_the_default() {
        let local = "http://localhost:3000 localhost:2379";
        let refused = PageAccess::Refused(NOT_ALLOWED);
        assert_eq!(judge("http://a.example", local), refused);
        assert_eq!(
            judge("http://a.example,loopback", local),
            PageAccess::Allowed
        );
        assert_eq!(judge("*", "null db:2379"), PageAccess::Allowed);
    }

    #[test]
    fn the_servers_own_url_is_accepted_unless_its_name_can_be_rebound() {
        for host in ["localhost:1", "[::1]:1", "10.0.0.1:1"] {
            let access = judge("http://a.example", &format!("http://{host} {host}"));
            assert_eq!(access, PageAccess::OwnPage, "{host}");
        }
    }

    #[test]
    fn only_a_named_origin_may_use_a_client_certificate() {
        let refused = PageAccess::Refused(NOT_NAMED);
        for list in ["", "*", "loopback", "*,https://b.example"] {
            for origin in ["https://a.example", "http://localhost", "https://[::1]:1"] {
                let request = format!("{origin} [::1]:1 certificate");
                assert_eq!(judge(list, &request), refused, "{list} {origin}");
            }
        }
        let request = "https://b.example db:1 certificate";
        assert_eq!(judge("*,https://b.example", request), PageAccess::Allowed);
    }

    #[test]
    fn the_console_needs_a_login_only_under_a_name_that_can_be_rebound() {
        let plain = "http://db:2379 db:2379 console";
        assert_eq!(judge("", plain), PageAccess::NeedsLogin);
        assert_eq!(judge("https://a.example", plain), PageAccess::NeedsLogin);
        assert_eq!(judge("http://db:2379", plain), PageAccess::Allowed);
        for request in [
            "https://db:2379 db:2379 console certificate",
            "https://proxy db:2379 console",
            "http://10.0.0.1:2379 10.0.0.1:2379 console",
        ] {
            assert_eq!(judge("", request), PageAccess::OwnPage, "{request}");
        }
    }

    /// The proxy's certificate would act as the login of a rebound page.
    #[test]
    fn a_plain_proxy_with_a_certificate_must_be_named() {
        let request = "http://proxy db:2379 console certificate";
        assert_eq!(judge("", request), PageAccess::Refused(NOT_NAMED));
    }

    #[test]
    fn an_origin_matches_as_people_type_it() {
        for list in [
            "https://a.example",
            "https://a.example:443",
            "https://a.example/",
            "http://b.example, HTTPS://A.Example",
        ] {
            let access = judge(list, "https://a.example db:2379");
            assert_eq!(access, PageAccess::Allowed, "{list}");
            for other in ["http://a.example", "https://a.example:4443"] {
                let access = judge(list, &format!("{other} db:2379"));
                assert_eq!(access, PageAccess::Refused(NOT_ALLOWED), "{list} {other}");
            }
        }
        for list in [
            "a.example",
            "a.example:80",
            "null",
            "https://*.example",
            "https://a.example/app",
            "https://a.example?x",
            "https://a.example:99999",
        ] {
            assert!(parse(list).unwrap_err().contains("is not an origin"));
        }
    }
}
