//! One chain of certificates, and the conditions under which a member judges it.

use std::sync::{Arc, OnceLock};

use rustls::SupportedProtocolVersion;
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::der::{Der, UTF8};
use super::draft::{COMMON_NAME, Draft, HOST, attribute, ca, subject};
use super::keys::Key;

#[derive(Clone)]
pub struct Case {
    pub name: String,
    /// The certificates that are presented, leaf first.
    pub chain: Vec<Der>,
    pub key: Key,
    pub root: Der,
    pub store: Store,
    pub policy: Policy,
    /// The host that a member dials to reach a server with this chain.
    pub host: &'static str,
    pub version: &'static SupportedProtocolVersion,
}

/// Where the root of a chain is installed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Store {
    CaFile,
    System,
    Nowhere,
}

/// The TLS options of the member that judges.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Policy {
    CaFile,
    NoCaFile,
    /// A CA file and `--peer-cert-allowed-cn`.
    AllowedNames(&'static [&'static str]),
    /// A CA file and both `--*-cert-allowed-hostname` flags.
    AllowedHosts(&'static [&'static str]),
}

impl Case {
    /// A leaf below an ordinary root. The root is shared, which keeps the CA file short.
    pub fn of_leaf(name: &str, leaf: Draft) -> Case {
        Case::below_shared_root(name, vec![leaf])
    }

    pub fn below_shared_root(name: &str, mut drafts: Vec<Draft>) -> Case {
        static ROOT: OnceLock<Der> = OnceLock::new();
        let subject = subject(&[attribute(COMMON_NAME, UTF8, "shared root")]);
        drafts.push(Draft { subject, ..ca() });
        let case = Case::of_chain(name, drafts);
        let root = ROOT.get_or_init(|| case.root.clone()).clone();
        Case { root, ..case }
    }

    /// Signs each draft with the next. The last is the root, and signs itself.
    pub fn of_chain(name: &str, mut drafts: Vec<Draft>) -> Case {
        for (depth, draft) in drafts.iter_mut().enumerate() {
            if draft.subject.is_empty() {
                let text = format!("{name} {depth}");
                draft.subject = subject(&[attribute(COMMON_NAME, UTF8, text)]);
            }
        }
        let root = drafts.last().map(|root| root.signed_by(root)).unwrap();
        let mut chain = Vec::from_iter(drafts.windows(2).map(|pair| pair[0].signed_by(&pair[1])));
        if chain.is_empty() {
            chain.push(root.clone());
        }
        Case {
            name: name.to_owned(),
            chain,
            key: drafts[0].key,
            root,
            store: Store::CaFile,
            policy: Policy::CaFile,
            host: HOST,
            version: &rustls::version::TLS13,
        }
    }

    /// Lets rustls present the chain without parsing it.
    pub fn resolver(&self) -> Arc<SingleCertAndKey> {
        let chain = self.chain.iter().cloned().map(Into::into).collect();
        Arc::new(CertifiedKey::new(chain, Arc::new(self.key)).into())
    }
}
