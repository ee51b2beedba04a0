//! Computes member and cluster ids at bootstrap. They depend only on the options, so members that
//! start independently agree on them. They match etcd's exactly, because clients and dashboards
//! recognise a default server by its id (CLU-4, CLU-5; etcd's `membership/member.go` and
//! `membership/cluster.go`).

use sha1::{Digest, Sha1};

use crate::net::Url;

pub(super) fn member_id(peer_urls: &[Url], cluster_token: &str) -> u64 {
    let mut urls: Vec<&str> = peer_urls.iter().map(Url::as_str).collect();
    urls.sort_unstable();
    first_bytes(&(urls.concat() + cluster_token).into_bytes())
}

pub(super) fn cluster_id(member_ids: impl IntoIterator<Item = u64>) -> u64 {
    let mut ids = Vec::from_iter(member_ids.into_iter().map(u64::to_be_bytes));
    ids.sort_unstable();
    first_bytes(ids.as_flattened())
}

/// The first eight bytes of the SHA-1 digest, as a big-endian number.
fn first_bytes(input: &[u8]) -> u64 {
    let digest = Sha1::digest(input);
    u64::from_be_bytes(std::array::from_fn(|position| digest[position]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_order_of_urls_and_members_does_not_matter() {
        let id = |urls: [&str; 2]| member_id(&urls.map(|url| url.parse().unwrap()), "t");
        let (a, b) = ("http://a:1", "http://b:1");
        assert_eq!(id([a, b]), id([b, a]));
        assert_eq!(cluster_id([1, 2]), cluster_id([2, 1]));
    }
}
