//! The listen and advertise URLs of the options.
//!
//! A URL here is a scheme followed by a host and port, or by the path of a socket file. Only
//! the scheme is normalised, because member ids are computed from the text and clients see it.
//! A user name or a query is kept but has no effect.

use std::fmt;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::path::PathBuf;
use std::str::FromStr;

use thiserror::Error;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scheme {
    Http,
    Https,
    Unix,
    Unixs,
}

impl Scheme {
    fn name(self) -> &'static str {
        match self {
            Scheme::Http => "http",
            Scheme::Https => "https",
            Scheme::Unix => "unix",
            Scheme::Unixs => "unixs",
        }
    }

    pub fn is_tls(self) -> bool {
        matches!(self, Scheme::Https | Scheme::Unixs)
    }

    pub fn is_unix(self) -> bool {
        matches!(self, Scheme::Unix | Scheme::Unixs)
    }
}

/// A checked URL. For `http` and `https` there is always a port, and no path.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Url {
    text: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum UrlError {
    #[error("URL scheme must be http, https, unix, or unixs: {0}")]
    Scheme(String),
    #[error("URL address does not have the form \"host:port\": {0}")]
    NoPort(String),
    #[error("URL must not contain a path: {0}")]
    Path(String),
    #[error("URL names no socket file: {0}")]
    NoFile(String),
    #[error("URL to listen on must have an IP address or localhost as its host: {0}")]
    NotBindable(String),
    #[error("URL to advertise has no host: {0}")]
    NoHost(String),
}

impl FromStr for Url {
    type Err = UrlError;

    fn from_str(text: &str) -> Result<Url, UrlError> {
        let text = text.trim();
        let (scheme, rest) = split_scheme(text).ok_or_else(|| UrlError::Scheme(text.to_owned()))?;
        let text = format!("{}://{rest}", scheme.name());
        if scheme.is_unix() {
            return match rest {
                "" => Err(UrlError::NoFile(text)),
                _ => Ok(Url { text }),
            };
        }
        let url = Url { text };
        let (_, rest) = url.parts();
        if rest
            .split(['?', '#'])
            .next()
            .is_some_and(|text| text.contains('/'))
        {
            return Err(UrlError::Path(url.text));
        }
        match split_port(host_part(rest)) {
            // An IPv6 address must be in brackets.
            Some((host, _)) if !host.contains(':') || bracketed(host).is_some() => Ok(url),
            _ => Err(UrlError::NoPort(url.text)),
        }
    }
}

impl Url {
    /// Parses a client's endpoint, whose scheme is optional.
    pub fn of_endpoint(endpoint: &str, has_tls: bool) -> Result<Url, UrlError> {
        match (endpoint.contains("://"), has_tls) {
            (true, _) => endpoint.parse(),
            (false, true) => format!("https://{endpoint}").parse(),
            (false, false) => format!("http://{endpoint}").parse(),
        }
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    pub fn scheme(&self) -> Scheme {
        self.parts().0
    }

    /// The host without brackets, and the port. None for a socket file.
    pub fn host_and_port(&self) -> Option<(&str, u16)> {
        let (scheme, rest) = self.parts();
        if scheme.is_unix() {
            return None;
        }
        let (host, port) = split_port(host_part(rest)).expect("a checked URL has a port");
        Some((bracketed(host).unwrap_or(host), port))
    }

    /// Host and port as written in the URL. `None` for a socket file.
    pub fn authority(&self) -> Option<&str> {
        let (scheme, rest) = self.parts();
        (!scheme.is_unix()).then(|| host_part(rest))
    }

    /// The socket file: everything after `://`. etcd's tests write `unix://localhost:name`.
    pub fn socket_file(&self) -> Option<PathBuf> {
        let (scheme, rest) = self.parts();
        scheme.is_unix().then(|| PathBuf::from(rest))
    }

    /// Requires an IP address or `localhost`. The address of any other name could change.
    pub fn check_bindable(&self) -> Result<(), UrlError> {
        match self.host_and_port() {
            Some((host, _)) if host != "localhost" && host.parse::<IpAddr>().is_err() => {
                Err(UrlError::NotBindable(self.text.clone()))
            }
            _ => Ok(()),
        }
    }

    /// Requires a host, so that others can dial the URL.
    pub fn check_advertisable(&self) -> Result<(), UrlError> {
        match self.host_and_port() {
            Some(("", _)) => Err(UrlError::NoHost(self.text.clone())),
            _ => Ok(()),
        }
    }

    /// Whether both URLs name the same endpoint. Blocks on the system's resolver if the hosts
    /// differ.
    pub fn is_same_place(&self, other: &Url) -> bool {
        let (Some((own_host, own_port)), Some((host, port))) =
            (self.host_and_port(), other.host_and_port())
        else {
            return self == other;
        };
        if (self.scheme(), own_port) != (other.scheme(), port) {
            return false;
        }
        own_host == host || {
            let own = addresses(own_host, port);
            let others = addresses(host, port);
            own.iter().any(|address| others.contains(address))
        }
    }

    fn parts(&self) -> (Scheme, &str) {
        split_scheme(&self.text).expect("a checked URL has a scheme")
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Empty if the name does not resolve.
fn addresses(host: &str, port: u16) -> Vec<SocketAddr> {
    let addresses = (host, port).to_socket_addrs();
    addresses.map_or_else(|_| Vec::new(), Iterator::collect)
}

fn split_scheme(text: &str) -> Option<(Scheme, &str)> {
    let (name, rest) = text.split_once("://")?;
    let schemes = [Scheme::Http, Scheme::Https, Scheme::Unix, Scheme::Unixs];
    let mut schemes = schemes.into_iter();
    let scheme = schemes.find(|scheme| scheme.name().eq_ignore_ascii_case(name))?;
    Some((scheme, rest))
}

/// The part between the user name and the query.
fn host_part(rest: &str) -> &str {
    let end = rest.find(['?', '#']).unwrap_or(rest.len());
    rest[..end].rsplit('@').next().unwrap_or_default()
}

fn split_port(text: &str) -> Option<(&str, u16)> {
    let (host, port) = text.rsplit_once(':')?;
    Some((host, port.parse().ok()?))
}

fn bracketed(host: &str) -> Option<&str> {
    host.strip_prefix('[')?.strip_suffix(']')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_become_urls_or_say_why_not() {
        let check = |text: &str, error: fn(String) -> UrlError| {
            assert_eq!(text.parse::<Url>(), Err(error(text.into())));
        };
        check("localhost:2379", UrlError::Scheme);
        check("tcp://a:1", UrlError::Scheme);
        check("http://a", UrlError::NoPort);
        check("http://a:x", UrlError::NoPort);
        check("http://::1:80", UrlError::NoPort);
        check("http://a:1/b", UrlError::Path);
        check("unix://", UrlError::NoFile);

        let url: Url = " https://[::1]:2379".parse().unwrap();
        assert_eq!(url.as_str(), "https://[::1]:2379");
        assert_eq!(url.scheme(), Scheme::Https);
        assert_eq!(url.host_and_port(), Some(("::1", 2379)));
        assert_eq!(url.socket_file(), None);

        let url: Url = "unix:///run/stele.sock".parse().unwrap();
        assert_eq!(url.socket_file(), Some(PathBuf::from("/run/stele.sock")));
        assert_eq!(url.host_and_port(), None);
    }

    /// The texts match the output of Go's `url.Parse`.
    #[test]
    fn user_and_query_stay_in_the_text() {
        for (text, kept) in [
            ("HTTP://10.0.0.1:2379", "http://10.0.0.1:2379"),
            ("http://user:pass@10.0.0.1:2379", ""),
            ("http://10.0.0.1:2379?colour=a/b", ""),
            ("http://u@10.0.0.1:2379?a=b@c#d", ""),
        ] {
            let url: Url = text.parse().unwrap();
            assert_eq!(url.as_str(), if kept.is_empty() { text } else { kept });
            assert_eq!(url.host_and_port(), Some(("10.0.0.1", 2379)), "{text}");
            assert_eq!(url.authority(), Some("10.0.0.1:2379"), "{text}");
        }
    }

    #[test]
    fn a_name_matches_its_address() {
        let url = |text: &str| text.parse::<Url>().unwrap();
        let by_name = url("http://localhost:2380");
        assert!(by_name.is_same_place(&url("http://127.0.0.1:2380")));
        assert!(!by_name.is_same_place(&url("https://127.0.0.1:2380")));
        assert!(!by_name.is_same_place(&url("http://127.0.0.1:2381")));
        assert!(!by_name.is_same_place(&url("http://192.0.2.1:2380")));
        assert!(!url("unix://a").is_same_place(&url("unix://b")));
        assert!(url("unix://a").is_same_place(&url("unix://a")));
    }

    #[test]
    fn only_addresses_and_localhost_are_listened_on() {
        let is_bindable = |text: &str| text.parse::<Url>().unwrap().check_bindable().is_ok();
        assert!(is_bindable("http://localhost:1"));
        assert!(is_bindable("http://0.0.0.0:1"));
        assert!(is_bindable("http://[::]:1"));
        assert!(is_bindable("unix://localhost:m1"));
        assert!(!is_bindable("http://example.com:1"));
        assert!(!is_bindable("http://:1"));
        let no_host: Url = "http://:1".parse().unwrap();
        assert!(no_host.check_advertisable().is_err());
    }
}
