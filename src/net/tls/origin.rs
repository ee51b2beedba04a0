//! Checks that a certificate matches the remote address, which makes a stolen one harder to use.
//!
//! As in etcd (client/pkg/transport/listener_tls.go, `checkCertSAN`), one of these must hold:
//! - The certificate has no alternative names.
//! - It lists the remote address.
//! - It lists a reverse DNS name of the remote address. A wildcard matches any number of labels.
//! - One of its host names resolves to the remote address.
//!
//! Look-ups (`/etc/hosts`, DNS) run at the same time. If they are slow, the peer gives up on this
//! connection, and its next one is checked with their answers.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use axum::BoxError;
use futures_util::FutureExt as _;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;

use super::TlsError;
use super::names::MAX_SHOWN_NAMES;
use super::rejection::{self, Rejection};
use super::terms::Terms;
use crate::net::dns::Resolver;
use crate::net::lookup::{ADDRESSES, LookupError, Lookups};

/// How long an answer can admit a peer while the name servers are slow. It is longer than a slow
/// lookup, but short, because an address can get another owner.
const MAX_ANSWER_AGE: Duration = Duration::from_secs(60);

/// The name of an address, from the system's resolver.
static FIRST_NAME: Lookups<IpAddr, String> = Lookups::new(|address| {
    let name = dns_lookup::lookup_addr(&address);
    name.map_err(|error| LookupError::Unknown(format!("lookup {address}: {error}")))
});

/// All names of an address. The system's resolver returns only one, but a pod behind two Kubernetes
/// Services has two.
static ALL_NAMES: Lookups<IpAddr, Vec<String>> = Lookups::new(|address| {
    all_names(address).map_err(|error| LookupError::Unknown(error.to_string()))
});

pub(super) async fn check(der: &[u8], remote: IpAddr) -> Result<(), TlsError> {
    let terms = Terms::read(der).map_err(TlsError::Refused)?;
    let addresses = terms.names.addresses;
    let hosts = terms.names.hosts;
    let remote = remote.to_canonical();
    if addresses.contains(&remote) || (addresses.is_empty() && hosts.is_empty()) {
        return Ok(());
    }
    // Both messages are the ones that etcd logs.
    let message = if hosts.is_empty() {
        let names = addresses
            .iter()
            .take(MAX_SHOWN_NAMES)
            .map(ToString::to_string);
        let names = Vec::from_iter(names).join(", ");
        format!("x509: certificate is valid for {names}, not {remote}")
    } else if let Err(failure) = is_one_of(remote, &hosts).await {
        let quoted = |name: &String| format!("{:?}", rejection::cut(name));
        let names = Vec::from_iter(hosts.iter().take(MAX_SHOWN_NAMES).map(quoted)).join(" ");
        let failure = failure.map(|text| format!(" ({text})")).unwrap_or_default();
        format!("tls: \"{remote}\" does not match any of DNSNames [{names}]{failure}")
    } else {
        return Ok(());
    };
    Err(TlsError::Refused(Rejection(message)))
}

/// Succeeds if `remote` belongs to one of `hosts`. The error holds the last look-up failure.
async fn is_one_of(remote: IpAddr, hosts: &[String]) -> Result<(), Option<String>> {
    let mut checks = FuturesUnordered::new();
    checks.push(has_name_in(remote, hosts).boxed());
    for host in hosts.iter().filter(|host| !host.starts_with("*.")) {
        checks.push(resolves_to(host, remote).boxed());
    }
    let mut failure = None;
    while let Some(checked) = checks.next().await {
        match checked {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(text) => failure = Some(text),
        }
    }
    Err(failure)
}

async fn resolves_to(host: &str, remote: IpAddr) -> Result<bool, String> {
    let matches = |found: &[SocketAddr]| found.iter().any(|it| it.ip().to_canonical() == remote);
    let asking = ADDRESSES.get(host.to_owned(), |last, age| {
        age < MAX_ANSWER_AGE && matches(last)
    });
    let failed = |error| format!("lookup {}: {error}", rejection::cut(host));
    Ok(matches(&asking.await.map_err(failed)?))
}

async fn has_name_in(remote: IpAddr, hosts: &[String]) -> Result<bool, String> {
    let is_listed = |name: &String| hosts.iter().any(|host| is_name(host, name));
    let first = FIRST_NAME.get(remote, |_, age| age < MAX_ANSWER_AGE).await;
    if is_listed(&first.map_err(|error| error.to_string())?) {
        return Ok(true);
    }
    let asking = ALL_NAMES.get(remote, |last, age| {
        age < MAX_ANSWER_AGE && last.iter().any(is_listed)
    });
    let names = asking.await.map_err(|error| error.to_string())?;
    Ok(names.iter().any(is_listed))
}

fn all_names(address: IpAddr) -> Result<Vec<String>, BoxError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    Ok(runtime.block_on(Resolver::of_system()?.names(address))?)
}

/// Whether `name`, the result of a reverse look-up, matches `host`, which may be a wildcard.
fn is_name(host: &str, name: &str) -> bool {
    let name = name.strip_suffix('.').unwrap_or(name);
    match host.strip_prefix('*') {
        Some(suffix) if suffix.starts_with('.') => name.ends_with(suffix),
        _ => name == host,
    }
}

#[cfg(test)]
mod tests {
    use rcgen::KeyPair;

    use super::*;

    #[test]
    fn a_wildcard_matches_any_number_of_labels() {
        assert!(is_name("a.example", "a.example."));
        assert!(is_name("*.example", "a.example"));
        assert!(is_name("*.example", "b.a.example."));
        assert!(!is_name("*.example", "example"));
        assert!(!is_name("*.example", "a.example.org"));
        assert!(!is_name("a.example", "b.a.example"));
    }

    async fn refusal(names: &[&str], remote: &str) -> Option<String> {
        let params = crate::net::tls::tests::params("member", names);
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let checked = check(certificate.der(), remote.parse().unwrap()).await;
        checked.err().map(|error| error.to_string())
    }

    #[tokio::test]
    async fn addresses_are_compared() {
        assert_eq!(refusal(&[], "192.0.2.1").await, None, "no names");
        assert_eq!(refusal(&["192.0.2.1"], "192.0.2.1").await, None);
        assert_eq!(refusal(&["192.0.2.1"], "::ffff:192.0.2.1").await, None);
        assert_eq!(refusal(&["2001:db8::1"], "2001:db8::1").await, None);
        let other = refusal(&["192.0.2.1", "192.0.2.2"], "192.0.2.3").await;
        let text = "x509: certificate is valid for 192.0.2.1, 192.0.2.2, not 192.0.2.3";
        assert_eq!(other.unwrap(), text);
    }

    #[tokio::test]
    async fn names_are_looked_up_both_ways() {
        assert_eq!(refusal(&["localhost"], "127.0.0.1").await, None);
        let both = ["192.0.2.1", "localhost"];
        assert_eq!(refusal(&both, "127.0.0.1").await, None);
        let other = refusal(&["localhost"], "192.0.2.1").await.unwrap();
        let start = r#"tls: "192.0.2.1" does not match any of DNSNames ["localhost"]"#;
        assert!(other.starts_with(start), "{other}");
        assert!(refusal(&["*.invalid"], "127.0.0.1").await.is_some());
    }
}
