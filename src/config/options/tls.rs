//! Converts the TLS options into settings for listeners and peer connections.
//!
//! With `--auto-tls` or `--peer-auto-tls`, the settings point to certificate files that `node` will
//! generate. As in etcd, a port with a generated certificate does not require client certificates
//! (server/embed/config.go, `ClientSelfCert`).

use std::path::Path;

use indexmap::IndexSet;

use crate::config::flags::{Flag, Key};
use crate::config::sources::precedence::FlagValues;
use crate::config::{ConfigError, Listen, flags, invalid, path};
use crate::net::Url;
use crate::net::tls::{
    ClientAuth, ClientTls, KeyPair, SelfMade, ServerTls, Trust, Version, is_cipher_suite,
};

/// Generated certificates go into this subdirectory of the data directory, as in etcd.
const SELF_MADE_DIRECTORY: &str = "fixtures";

/// TLS settings for the client and metrics listeners. Warns if TLS options are set but no listener
/// uses TLS, because the operator may believe that the port is protected.
pub(crate) fn settings(
    values: &FlagValues,
    listen: &Listen,
    self_made: &AutoTls,
    notices: &mut Vec<String>,
) -> Result<Option<ServerTls>, ConfigError> {
    let (min_version, max_version) = versions(values)?;
    let cipher_suites = values.get(flags::CIPHER_SUITES);
    if let Some(name) = cipher_suites.iter().find(|name| !is_cipher_suite(name)) {
        return invalid(format!("--cipher-suites: unknown cipher suite {name:?}"));
    }
    if !cipher_suites.is_empty() && min_version == Version::Tls13 {
        return invalid(
            "--cipher-suites applies only to TLS 1.2; remove it, or lower --tls-min-version",
        );
    }

    const TLS_FLAGS: [&Flag; 8] = [
        flags::CERT_FILE.flag,
        flags::KEY_FILE.flag,
        flags::AUTO_TLS.flag,
        flags::CLIENT_CERT_AUTH.flag,
        flags::TRUSTED_CA_FILE.flag,
        flags::CLIENT_CRL_FILE.flag,
        flags::CLIENT_CERT_ALLOWED_HOSTNAME.flag,
        flags::STELE_CLIENT_CERT_ALLOWED_CN.flag,
    ];
    let client_urls = listen.client.iter().chain(&listen.client_http);
    let mut urls = client_urls.chain(&listen.metrics);
    let Some(url) = urls.find(|url| url.scheme().is_tls()) else {
        if let Some(unused) = non_default(values, &TLS_FLAGS) {
            notices.push(format!(
                "TLS is off for clients, because no client or metrics listen URL is \
                 https or unixs; ignored: {unused}"
            ));
        }
        return Ok(None);
    };
    let cert_and_key = path(values, flags::CERT_FILE).zip(path(values, flags::KEY_FILE));
    let (cert_file, key_file, client_auth) = if let Some(made) = &self_made.client {
        note_unverified(values, "auto-tls", &TLS_FLAGS[3..], notices);
        (made.cert_file(), made.key_file(), None)
    } else if let Some((cert_file, key_file)) = cert_and_key {
        (cert_file, key_file, client_auth(values, notices)?)
    } else if listen.metrics.contains(url) {
        return invalid(
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url",
        );
    } else {
        return invalid(format!(
            "TLS key/cert (--cert-file, --key-file) must be provided for client url {url} \
             with HTTPS scheme"
        ));
    };
    Ok(Some(ServerTls {
        cert_file,
        key_file,
        client_auth,
        checks_origin: false,
        min_version,
        max_version,
        cipher_suites,
    }))
}

/// Lists the given flags whose values differ from their defaults.
fn non_default(values: &FlagValues, flags: &[&Flag]) -> Option<String> {
    let non_default = flags
        .iter()
        .filter(|flag| values.differs_from_default(flag));
    let non_default: Vec<&str> = non_default.map(|flag| flag.name).collect();
    (!non_default.is_empty()).then(|| format!("--{}", non_default.join(", --")))
}

/// Warns about the verification options that are ignored with a generated certificate.
fn note_unverified(values: &FlagValues, flag: &str, demands: &[&Flag], notices: &mut Vec<String>) {
    if let Some(unused) = non_default(values, demands) {
        notices.push(format!(
            "--{flag} neither requires nor verifies certificates; ignored: {unused}"
        ));
    }
}

/// The self-signed certificates to generate.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AutoTls {
    /// For the client port.
    pub client: Option<SelfMade>,
    /// For the peer port and for dialing peers.
    pub peer: Option<SelfMade>,
}

/// Decides which certificates to generate. Explicit certificate files take precedence.
pub(crate) fn self_made(
    values: &FlagValues,
    listen: &Listen,
    data_dir: &Path,
    notices: &mut Vec<String>,
) -> Result<AutoTls, ConfigError> {
    let mut plan = |key: Key<bool>, given: [&Flag; 2], name: &str, urls: &[Url]| {
        if !values.get(key) {
            return Ok(None);
        }
        if let Some(given) = non_default(values, &given) {
            let flag = key.flag.name;
            notices.push(format!("--{flag} is ignored, since {given} is given"));
            return Ok(None);
        }
        Ok(Some(SelfMade {
            directory: data_dir.join(SELF_MADE_DIRECTORY).join(name),
            hosts: hosts(urls),
            validity_years: validity_years(values)?,
        }))
    };
    let client_urls = [&listen.client[..], &listen.client_http].concat();
    let client_files = [flags::CERT_FILE.flag, flags::KEY_FILE.flag];
    let peer_files = [flags::PEER_CERT_FILE.flag, flags::PEER_KEY_FILE.flag];
    Ok(AutoTls {
        client: plan(flags::AUTO_TLS, client_files, "client", &client_urls)?,
        peer: plan(flags::PEER_AUTO_TLS, peer_files, "peer", &listen.peer)?,
    })
}

/// The distinct hosts of `urls`. A Unix socket counts as localhost.
fn hosts(urls: &[Url]) -> Vec<String> {
    let host = |url| Url::host_and_port(url).map_or("localhost", |(host, _)| host);
    let hosts: IndexSet<&str> = urls.iter().map(host).collect();
    hosts.into_iter().map(str::to_owned).collect()
}

fn validity_years(values: &FlagValues) -> Result<u32, ConfigError> {
    let years = match values.get(flags::SELF_SIGNED_CERT_VALIDITY) {
        // As in etcd, 0 in a configuration file means the default.
        0 if values.is_from_file => 1,
        years => years,
    };
    match u32::try_from(years) {
        Ok(years) if (1..=SelfMade::MAX_VALIDITY_YEARS).contains(&years) => Ok(years),
        _ => invalid(format!(
            "--self-signed-cert-validity is {years}, must be from 1 to {} years",
            SelfMade::MAX_VALIDITY_YEARS
        )),
    }
}

/// TLS between members.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerTls {
    /// For the peer port, if any of its URLs uses TLS.
    pub listen: Option<ServerTls>,
    /// For dialing peers, if any TLS option applies to that.
    pub dial: Option<ClientTls>,
}

impl PeerTls {
    /// A member with a plain peer port and no CA file may name a certificate that it never needs.
    pub(crate) fn dial_in_use(&self) -> Option<&ClientTls> {
        let dial = self.dial.as_ref();
        dial.filter(|dial| self.listen.is_some() || !dial.trust.is_system())
    }
}

/// TLS settings for the peer port and for dialing peers. Both use the same certificate unless
/// `--peer-client-cert-file` is set.
pub(crate) fn peer_settings(
    values: &FlagValues,
    listen: &Listen,
    self_made: &AutoTls,
    notices: &mut Vec<String>,
) -> Result<PeerTls, ConfigError> {
    let (min_version, max_version) = versions(values)?;
    let cipher_suites = values.get(flags::CIPHER_SUITES);
    let url = listen.peer.iter().find(|url| url.scheme().is_tls());
    let port = |pair: &KeyPair, client_auth| ServerTls {
        cert_file: pair.cert_file.clone(),
        key_file: pair.key_file.clone(),
        client_auth,
        checks_origin: !values.get(flags::PEER_SKIP_CLIENT_SAN_VERIFICATION),
        min_version,
        max_version,
        cipher_suites: cipher_suites.clone(),
    };
    let dial = |key_pair, trust| ClientTls {
        key_pair,
        trust,
        allowed_hostnames: values.get(flags::PEER_CERT_ALLOWED_HOSTNAME),
        allowed_common_names: values.get(flags::PEER_CERT_ALLOWED_CN),
        min_version,
        max_version,
        cipher_suites: cipher_suites.clone(),
    };
    if let Some(made) = &self_made.peer {
        const DEMANDS: [&Flag; 7] = [
            flags::PEER_CLIENT_CERT_FILE.flag,
            flags::PEER_CLIENT_KEY_FILE.flag,
            flags::PEER_CLIENT_CERT_AUTH.flag,
            flags::PEER_TRUSTED_CA_FILE.flag,
            flags::PEER_CRL_FILE.flag,
            flags::PEER_CERT_ALLOWED_CN.flag,
            flags::PEER_CERT_ALLOWED_HOSTNAME.flag,
        ];
        note_unverified(values, "peer-auto-tls", &DEMANDS, notices);
        let pair = KeyPair {
            cert_file: made.cert_file(),
            key_file: made.key_file(),
        };
        return Ok(PeerTls {
            listen: url.map(|_| port(&pair, None)),
            dial: Some(dial(Some(pair), Trust::Anybody)),
        });
    }
    let ca_file = path(values, flags::PEER_TRUSTED_CA_FILE);
    let own = key_pair(values, flags::PEER_CERT_FILE, flags::PEER_KEY_FILE)?;
    let for_dialing = key_pair(
        values,
        flags::PEER_CLIENT_CERT_FILE,
        flags::PEER_CLIENT_KEY_FILE,
    )?;
    if values.get(flags::PEER_CLIENT_CERT_AUTH) && ca_file.is_none() {
        if url.is_some() {
            return invalid("--peer-client-cert-auth needs --peer-trusted-ca-file");
        }
        let notice =
            "--peer-client-cert-auth is ignored, since no URL in --listen-peer-urls uses TLS";
        notices.push(notice.to_owned());
    }
    if path(values, flags::PEER_CRL_FILE).is_some() && ca_file.is_none() {
        return invalid("--peer-crl-file needs --peer-trusted-ca-file");
    }
    if let (Some(url), None) = (url, &own) {
        return invalid(format!(
            "{url} needs --peer-cert-file and --peer-key-file, or --peer-auto-tls"
        ));
    }
    let client_auth = ca_file.clone().map(|ca_file| ClientAuth {
        ca_file,
        crl_file: path(values, flags::PEER_CRL_FILE),
        allowed_hostnames: values.get(flags::PEER_CERT_ALLOWED_HOSTNAME),
        allowed_common_names: values.get(flags::PEER_CERT_ALLOWED_CN),
        names_users: false,
    });
    let names = [
        flags::PEER_CERT_ALLOWED_CN.flag,
        flags::PEER_CERT_ALLOWED_HOSTNAME.flag,
    ];
    if url.is_some()
        && ca_file.is_none()
        && let Some(given) = non_default(values, &names)
    {
        notices.push(format!(
            "without --peer-trusted-ca-file, anyone may call the peer port; {given} limits \
             only whom this member dials"
        ));
    }

    let dial = dial(for_dialing.or(own.clone()), Trust::of(ca_file));
    Ok(PeerTls {
        listen: url.and(own.as_ref()).map(|pair| port(pair, client_auth)),
        dial: (dial != ClientTls::without_options()).then_some(dial),
    })
}

/// Requires the certificate and its key to be given together.
pub(crate) fn key_pair(
    values: &FlagValues,
    cert: Key<String>,
    key: Key<String>,
) -> Result<Option<KeyPair>, ConfigError> {
    match (path(values, cert), path(values, key)) {
        (Some(cert_file), Some(key_file)) => Ok(Some(KeyPair {
            cert_file,
            key_file,
        })),
        (None, None) => Ok(None),
        _ => invalid(format!(
            "--{} and --{} must be given together",
            cert.flag.name, key.flag.name
        )),
    }
}

fn versions(values: &FlagValues) -> Result<(Version, Version), ConfigError> {
    let version = |key: Key<String>, if_empty: Version| match values.get(key).as_str() {
        "TLS1.2" => Ok(Version::Tls12),
        "TLS1.3" => Ok(Version::Tls13),
        "" => Ok(if_empty),
        other => invalid(format!(
            "--{} is {other:?}, must be TLS1.2 or TLS1.3",
            key.flag.name
        )),
    };
    let min = version(flags::TLS_MIN_VERSION, Version::Tls12)?;
    let max = version(flags::TLS_MAX_VERSION, Version::Tls13)?;
    if min > max {
        return invalid("--tls-min-version is above --tls-max-version");
    }
    Ok((min, max))
}

/// Client certificates are required if a trusted CA is set, even without `--client-cert-auth`.
fn client_auth(
    values: &FlagValues,
    notices: &mut Vec<String>,
) -> Result<Option<ClientAuth>, ConfigError> {
    let crl_file = path(values, flags::CLIENT_CRL_FILE);
    let allowed_hostnames = values.get(flags::CLIENT_CERT_ALLOWED_HOSTNAME);
    let allowed_common_names = values.get(flags::STELE_CLIENT_CERT_ALLOWED_CN);
    match path(values, flags::TRUSTED_CA_FILE) {
        Some(ca_file) => Ok(Some(ClientAuth {
            ca_file,
            crl_file,
            allowed_hostnames,
            allowed_common_names,
            names_users: values.get(flags::CLIENT_CERT_AUTH),
        })),
        // etcd would trust all of the system's CAs here, which is unsafe for a database.
        None if values.get(flags::CLIENT_CERT_AUTH) => {
            invalid("--client-cert-auth needs --trusted-ca-file")
        }
        None if crl_file.is_some() || !allowed_hostnames.is_empty() => {
            invalid("--client-crl-file and --client-cert-allowed-hostname need --trusted-ca-file")
        }
        None => {
            if !allowed_common_names.is_empty() {
                let notice = "--stele-client-cert-allowed-cn (allowed-cn in a file) is ignored \
                              without --trusted-ca-file";
                notices.push(notice.to_owned());
            }
            Ok(None)
        }
    }
}
