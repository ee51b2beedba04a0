//! Identifies the cluster that writes a run, by options that a member without data has too.
//!
//! The cluster id is of no use, because it is lost with the data. **A cluster is known by its
//! `--initial-cluster-token`, and with a default token also by one of its peer URLs.** So a cluster
//! with its own token can be restored at new addresses. This guards against mistakes, not attacks.

use aws_lc_rs::digest::{self, SHA256};
use prost::Message;

/// The tokens of the server, the Helm chart and the Compose file, which many clusters share.
const DEFAULT_TOKENS: [&str; 4] = ["", "etcd-cluster", "etcd-cluster-k8s", "stele-cluster"];

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ArchiveOwner {
    #[prost(bytes = "vec", tag = "1")]
    token_digest: Vec<u8>,
    #[prost(string, repeated, tag = "2")]
    peer_urls: Vec<String>,
}

impl ArchiveOwner {
    pub(crate) fn new(token: &str) -> ArchiveOwner {
        ArchiveOwner {
            token_digest: digest(token),
            peer_urls: Vec::new(),
        }
    }

    pub(crate) fn with_urls(mut self, urls: impl IntoIterator<Item = String>) -> ArchiveOwner {
        self.peer_urls.extend(urls);
        self.peer_urls.sort();
        self.peer_urls.dedup();
        self
    }

    pub(crate) fn has_default_token(&self) -> bool {
        DEFAULT_TOKENS.map(digest).contains(&self.token_digest)
    }

    pub(in crate::archive) fn has_token_of(&self, other: &ArchiveOwner) -> bool {
        self.token_digest == other.token_digest
    }

    /// Why this is not the founder's cluster. `None` if it is.
    pub(in crate::archive) fn difference(&self, founder: &ArchiveOwner) -> Option<String> {
        let urls = self.peer_urls.join(",");
        if !self.has_token_of(founder) {
            return Some(format!(
                "its members at {urls} have another --initial-cluster-token"
            ));
        }
        let shares_url = self
            .peer_urls
            .iter()
            .any(|url| founder.peer_urls.contains(url));
        if self.has_default_token() && !shares_url {
            return Some(format!(
                "both have a default --initial-cluster-token, but its members are at {urls}"
            ));
        }
        None
    }
}

fn digest(token: &str) -> Vec<u8> {
    digest::digest(&SHA256, token.as_bytes()).as_ref().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_default_token_needs_a_shared_url() {
        let owner = |text: &str| {
            let (token, urls) = text.split_once(' ').unwrap();
            ArchiveOwner::new(token).with_urls(urls.split(',').map(str::to_owned))
        };
        for (writer, founder, is_same) in [
            ("production a,b", "production c", true),
            ("production a,b", "staging a,b", false),
            ("production a,b", "etcd-cluster a,b", false),
            ("etcd-cluster a,b", "etcd-cluster b,c", true),
            ("etcd-cluster a,b", "etcd-cluster c", false),
            ("etcd-cluster-k8s a,b", "etcd-cluster-k8s c", false),
        ] {
            let difference = owner(writer).difference(&owner(founder));
            assert_eq!(difference.is_none(), is_same, "{writer}; {founder}");
        }
    }
}
