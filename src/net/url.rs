//! Parses the listen and advertise URLs in the configuration.
//!
//! A URL here is a scheme followed by a host and port, or by the path of a socket file. The scheme
//! is normalised. The rest is kept as written, because clients see it and member ids depend on it.
//! A user name or a query is kept but has no effect.

use std::collections::HashSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::path::PathBuf;
use std::str::FromStr;

use thiserror::Error;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Scheme {
    Http,
    Https,
    Unix,
    Unixs,
}

impl Scheme {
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
    scheme: Scheme,
}

#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum UrlError {
    #[error("URL scheme must be http, https, unix, or unixs: {0}")]
    Scheme(String),
    #[error("URL address does not have the form \"host:port\": {0}")]
    NoPort(String),
    #[error("URL must not contain a path: {0}")]
    Path(String),
    #[error("URL has no socket path: {0}")]
    NoFile(String),
    #[error("URL to listen on must have an IP address or localhost as its host: {0}")]
    NotBindable(String),
    #[error("URL to advertise has no host: {0}")]
    NoHost(String),
}

impl FromStr for Url {
    type Err = UrlError;

    fn from_str(text: &str) -> Result<Url, UrlError> {
        let (name, rest) = text.trim().split_once("://").unwrap_or_default();
        let name = name.to_ascii_lowercase();
        let scheme = match &*name {
            "http" => Scheme::Http,
            "https" => Scheme::Https,
            "unix" => Scheme::Unix,
            "unixs" => Scheme::Unixs,
            _ => return Err(UrlError::Scheme(text.trim().to_owned())),
        };
        let text = format!("{name}://{rest}");
        let url = Url { text, scheme };
        match scheme.is_unix() {
            true if rest.is_empty() => Err(UrlError::NoFile(url.text)),
            false if without_query(rest).contains('/') => Err(UrlError::Path(url.text)),
            false if url.host_and_port().is_none() => Err(UrlError::NoPort(url.text)),
            _ => Ok(url),
        }
    }
}

impl Url {
    /// Parses a client's endpoint as etcdctl does. Its scheme and its host are optional, and it may
    /// end with a slash.
    pub fn of_endpoint(endpoint: &str, has_tls: bool) -> Result<Url, UrlError> {
        let endpoint = endpoint.trim();
        let (scheme, rest) = match (endpoint.split_once("://"), endpoint.split_once(':')) {
            (Some(parts), _) => parts,
            (_, Some(parts @ ("unix" | "unixs", path))) if path.parse::<u16>().is_err() => parts,
            _ => (if has_tls { "https" } else { "http" }, endpoint),
        };
        let has_no_host = rest.starts_with(':') && !scheme.starts_with("unix");
        let host = if has_no_host { "localhost" } else { "" };
        format!("{scheme}://{host}{}", rest.trim_end_matches('/')).parse()
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    pub fn scheme(&self) -> Scheme {
        self.scheme
    }

    /// The host without brackets, and the port. None for a socket file.
    pub fn host_and_port(&self) -> Option<(&str, u16)> {
        let (host, port) = self.authority()?.rsplit_once(':')?;
        // An IPv6 address must be in brackets.
        let bracketed = host.strip_prefix('[').and_then(|ip| ip.strip_suffix(']'));
        let host = bracketed.or((!host.contains(':')).then_some(host))?;
        Some((host, port.parse().ok()?))
    }

    /// Host and port as written in the URL. `None` for a socket file.
    pub fn authority(&self) -> Option<&str> {
        let (_, rest) = self.text.split_once("://")?;
        let after_user = without_query(rest).rsplit('@').next();
        after_user.filter(|_| !self.scheme.is_unix())
    }

    /// The socket file: everything after `://`. etcd's tests write `unix://localhost:name`.
    pub fn socket_file(&self) -> Option<PathBuf> {
        let (_, rest) = self.text.split_once("://")?;
        self.scheme.is_unix().then(|| rest.into())
    }

    /// Requires an IP address or `localhost`, because other host names can change their address.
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

    /// Whether both URLs point to the same endpoint. Blocks on DNS if the host names differ.
    pub fn is_same_place(&self, other: &Url) -> bool {
        let (Some(ours), Some(theirs)) = (self.host_and_port(), other.host_and_port()) else {
            return self == other;
        };
        (self.scheme, ours.1) == (other.scheme, theirs.1)
            && (ours == theirs || !addresses(ours).is_disjoint(&addresses(theirs)))
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Empty if the name does not resolve.
fn addresses(endpoint: (&str, u16)) -> HashSet<SocketAddr> {
    endpoint.to_socket_addrs().into_iter().flatten().collect()
}

fn without_query(text: &str) -> &str {
    text.split(['?', '#']).next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_parsed_or_refused_with_a_reason() {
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

    #[test]
    fn endpoints_are_read_as_etcdctl_reads_them() {
        for (text, expected) in [
            (" a:1 ", "http://a:1"),
            (":2379", "http://localhost:2379"),
            ("https://a:1/", "https://a:1"),
            ("unix:etcd.sock", "unix://etcd.sock"),
            ("unix:///run/etcd.sock", "unix:///run/etcd.sock"),
            ("unix:2379", "http://unix:2379"),
        ] {
            assert_eq!(Url::of_endpoint(text, false).unwrap().as_str(), expected);
        }
    }

    /// Each parsed URL must print as it does after Go's `url.Parse`.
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
