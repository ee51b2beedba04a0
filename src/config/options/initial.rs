//! The options for a member's first start, in which it founds a cluster or joins one.
//!
//! They matter only while the data directory is empty (CLU-14), so [`Initial::start`] validates
//! them only then. The `node` module asks the peers for their member lists, and this file checks
//! the responses. The error texts are etcd's (`config/config.go`, `membership/cluster.go`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::discovery;
use super::listening::advertised;
use crate::config::features::{Feature, FeatureGate};
use crate::config::sources::precedence::FlagValues;
use crate::config::value::split_list;
use crate::config::{ConfigError, Discovery, flags, ids, invalid};
use crate::net::Url;
use crate::proto::etcdserverpb::Member;
use crate::state::machine::members::Identity;

/// The options for entering a cluster, most of which are named `initial-*`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Initial {
    /// The members as `name=url,...`. `None` means this member alone.
    cluster: Option<String>,
    /// If set, `node` discovers the members and calls [`Initial::set_discovered`].
    pub discovery: Option<Discovery>,
    /// The URLs that this member advertises to its peers, sorted.
    pub peer_urls: Vec<Url>,
    pub(crate) cluster_token: String,
    pub(crate) joins_existing: bool,
    /// `--initial-cluster-state auto`. Unlike the other fields, it also matters after the first start.
    pub(crate) is_auto: bool,
}

/// Whether a member without data founds a new cluster or joins an existing one.
#[derive(Debug)]
pub enum FirstStart {
    New(Bootstrap),
    Existing(Joining),
}

/// The ids and members of a new cluster. Each founder computes them from its own options.
#[derive(Debug)]
pub struct Bootstrap {
    pub identity: Identity,
    /// All members, including this one, sorted by name.
    pub members: Vec<Member>,
}

/// A member that has been added to a cluster and starts for the first time.
#[derive(Debug)]
pub struct Joining {
    name: String,
    /// The URLs of all members, including this one, by name.
    members: BTreeMap<String, Vec<Url>>,
}

impl Initial {
    pub(in crate::config) fn from_values(values: &FlagValues) -> Result<Initial, ConfigError> {
        Ok(Initial {
            cluster: Some(values.get(flags::INITIAL_CLUSTER)).filter(|text| !text.is_empty()),
            cluster_token: values.get(flags::INITIAL_CLUSTER_TOKEN),
            joins_existing: values.get(flags::INITIAL_CLUSTER_STATE) == "existing",
            is_auto: values.get(flags::INITIAL_CLUSTER_STATE) == "auto",
            peer_urls: advertised(values, flags::INITIAL_ADVERTISE_PEER_URLS)?,
            discovery: discovery::discovery(values)?,
        })
    }

    /// This member's id in a cluster with this token.
    pub fn member_id(&self, cluster_token: &str) -> u64 {
        ids::member_id(&self.peer_urls, cluster_token)
    }

    /// Sets the discovered members, given as `name=url,...`. If they came from a discovery service,
    /// the discovery token becomes the cluster token.
    pub fn set_discovered(&mut self, cluster: String) {
        self.cluster = Some(cluster);
        if let Some(Discovery::Service(service)) = &self.discovery {
            self.cluster_token = service.token.clone();
        }
    }

    /// Validates the options for a first start. `name` is this member's name. May block on DNS, to
    /// find out whether two URLs have the same address.
    pub fn start(&self, name: &str) -> Result<FirstStart, ConfigError> {
        let members = self.members(name)?;
        let Some(own_urls) = members.get(name) else {
            return invalid(format!(
                "couldn't find local name {name:?} in the initial cluster configuration"
            ));
        };
        let mut seen = BTreeSet::new();
        if !members.values().flatten().all(|url| seen.insert(url)) {
            let cluster = self.cluster.as_deref().unwrap_or_default();
            return invalid(format!("initial cluster {cluster} has duplicate url"));
        }
        if self.joins_existing {
            let name = name.to_owned();
            return Ok(FirstStart::Existing(Joining { name, members }));
        }
        // The peers will dial our URLs from `--initial-cluster`, so these must match the URLs that
        // we advertise.
        if !have_same_addresses(own_urls, &self.peer_urls) {
            let pairs = own_urls.iter().map(|url| format!("{name}={url}"));
            return invalid(format!(
                "--initial-cluster has {} but missing from --initial-advertise-peer-urls={}",
                pairs.collect::<Vec<_>>().join(","),
                texts(&self.peer_urls).join(",")
            ));
        }
        let member = |(name, urls): (&String, &Vec<Url>)| Member {
            id: ids::member_id(urls, &self.cluster_token),
            name: name.clone(),
            peer_ur_ls: texts(urls),
            ..Member::default()
        };
        let members: Vec<Member> = members.iter().map(member).collect();
        let identity = Identity {
            cluster_id: ids::cluster_id(members.iter().map(|member| member.id)),
            // Compute the id from the URLs in `--initial-cluster`, as the peers do.
            member_id: ids::member_id(own_urls, &self.cluster_token),
        };
        Ok(FirstStart::New(Bootstrap { identity, members }))
    }

    /// The sorted URLs of each member, by name.
    pub(crate) fn members(&self, name: &str) -> Result<BTreeMap<String, Vec<Url>>, ConfigError> {
        let Some(cluster) = &self.cluster else {
            return Ok(BTreeMap::from([(name.to_owned(), self.peer_urls.clone())]));
        };
        let mut members: BTreeMap<String, Vec<Url>> = BTreeMap::new();
        for item in split_list(cluster) {
            let Some((member, url)) = item.split_once('=') else {
                return invalid(format!("--initial-cluster: {item:?} is not name=url"));
            };
            match url.parse::<Url>() {
                Ok(url) => members.entry(member.to_owned()).or_default().push(url),
                Err(error) => return invalid(format!("error setting up initial cluster: {error}")),
            }
        }
        for urls in members.values_mut() {
            urls.sort();
        }
        Ok(members)
    }
}

impl Bootstrap {
    /// URLs of the other members.
    pub fn other_urls(&self) -> Vec<String> {
        let others = self.members.iter();
        let others = others.filter(|member| member.id != self.identity.member_id);
        others.flat_map(|other| other.peer_ur_ls.clone()).collect()
    }

    /// Fails if the running cluster's `members` show that this member has started before.
    pub fn check_not_started(&self, members: &[Member]) -> Result<(), ConfigError> {
        let id = self.identity.member_id;
        let own = members.iter().find(|member| member.id == id);
        own.map_or(Ok(()), check_not_started)
    }
}

impl Joining {
    /// URLs of the other members.
    pub fn other_urls(&self) -> Vec<String> {
        let others = self.members.iter().filter(|(name, _)| **name != self.name);
        others.flat_map(|(_, urls)| texts(urls)).collect()
    }

    /// Finds this member's id in the running cluster's member list, which must have the same URLs
    /// as `--initial-cluster`. Fails if this member has started before. etcd detects that case
    /// later, when the leader's first message arrives.
    pub fn find_id(&self, existing: &[Member]) -> Result<u64, ConfigError> {
        let refuse = |reason: String| {
            let urls = existing.iter().map(|member| member.peer_ur_ls.join(","));
            let urls = Vec::from_iter(urls).join(" ");
            invalid(format!("error validating peerURLs [{urls}]: {reason}"))
        };
        if existing.len() != self.members.len() {
            return refuse("member count is unequal".to_owned());
        }
        let mut own_id = None;
        for member in existing {
            let urls = member.peer_ur_ls.iter().map(|url| url.parse());
            let urls = urls.collect::<Result<Vec<Url>, _>>().unwrap_or_default();
            let mut members = self.members.iter();
            let Some((name, _)) = members.find(|(_, own)| have_same_addresses(own, &urls)) else {
                return refuse(format!(
                    "PeerURLs: no match found for existing member ({:x}, {:?})",
                    member.id, member.peer_ur_ls
                ));
            };
            if *name == self.name {
                check_not_started(member)?;
                own_id = Some(member.id);
            }
        }
        match own_id {
            Some(id) => Ok(id),
            None => refuse(format!("none of the members is {:?}", self.name)),
        }
    }
}

/// Fails if the member has client URLs, which shows that it has started before. Its data directory
/// is empty, so it has lost its votes and the entries that it acknowledged. Such a member must be
/// removed and added again.
fn check_not_started(member: &Member) -> Result<(), ConfigError> {
    let id = member.id;
    match member.client_ur_ls.is_empty() {
        true => Ok(()),
        false => invalid(format!(
            "member {id:x} has already been bootstrapped, but its data is not here; run \
             `etcdctl member remove {id:x}`, empty the data directory and any --wal-dir, and add \
             the member again; or start it with --initial-cluster-state auto, which does that itself"
        )),
    }
}

/// Whether two lists of URLs resolve to the same addresses, in any order.
fn have_same_addresses(one: &[Url], other: &[Url]) -> bool {
    let has_twin = |url: &Url| other.iter().any(|other| url.is_same_place(other));
    one.len() == other.len() && one.iter().all(has_twin)
}

fn texts(urls: &[Url]) -> Vec<String> {
    urls.iter().map(ToString::to_string).collect()
}

/// The source address for connections to peers. With the feature gate `SetMemberLocalAddr`, it is
/// the first advertised IP that is not loopback or unspecified (server/embed/config.go,
/// `InferLocalAddr`).
pub(crate) fn local_address(
    features: &[Feature],
    initial: &Initial,
    notices: &mut Vec<String>,
) -> Option<IpAddr> {
    const GATE: FeatureGate = FeatureGate::SetMemberLocalAddr;
    if !GATE.is_on(features) {
        return None;
    }
    let urls = initial.peer_urls.iter();
    let mut addresses = urls.filter_map(|url| url.host_and_port()?.0.parse::<IpAddr>().ok());
    let address = addresses.find(|address| !address.is_loopback() && !address.is_unspecified());
    if address.is_none() {
        notices.push(format!(
            "feature gate {GATE} has no effect: --initial-advertise-peer-urls has no IP \
             address other than loopback or unspecified ones"
        ));
    }
    address
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

    const THREE: &str = "--initial-cluster \
        n1=http://127.0.0.1:21180,n2=http://127.0.0.1:21280,n3=http://127.0.0.1:21380";

    fn start(name: &str, address: &str, args: &str) -> Result<FirstStart, ConfigError> {
        let line = format!("--initial-advertise-peer-urls http://{address} {args}");
        config(&line).initial.start(name)
    }

    fn bootstrap(name: &str, address: &str, args: &str) -> Bootstrap {
        match start(name, address, args) {
            Ok(FirstStart::New(bootstrap)) => bootstrap,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_single_member_has_the_ids_of_etcd() {
        // CLU-5
        let default = bootstrap("default", "localhost:2380", "");
        assert_eq!(default.identity.member_id, 0x8e9e_05c5_2164_694d);
        assert_eq!(default.identity.cluster_id, 0xcdf8_1819_4e3a_8c32);
        assert_eq!(default.members[0].peer_ur_ls, ["http://localhost:2380"]);
        // VEC-12
        let list = "--initial-cluster m=http://127.0.0.1:23800";
        let listed = bootstrap("m", "127.0.0.1:23800", list).identity;
        assert_eq!(listed.member_id, 3_319_814_642_761_637_952);
        assert_eq!(listed.cluster_id, 324_952_591_200_643_719);
        let other = bootstrap("default", "localhost:2380", "--initial-cluster-token t").identity;
        assert_ne!(other.member_id, default.identity.member_id);
        assert_ne!(other.cluster_id, default.identity.cluster_id);
        let list = "--initial-cluster m=http://[::1]:2,m=http://[::1]:1";
        let two_urls = bootstrap("m", "[::1]:1,http://[::1]:2", list);
        assert_eq!(two_urls.members.len(), 1);
    }

    /// The ids were recorded from etcd 3.7.1. Compose files often mix names and addresses.
    #[test]
    fn each_founder_computes_the_same_cluster() {
        let first = bootstrap("n1", "127.0.0.1:21180", THREE);
        for (name, address, id) in [
            ("n1", "localhost:21180", 0xd59c_5266_14b4_a24c),
            ("n2", "127.0.0.1:21280", 0x2b6f_cb77_33b2_03e1),
            ("n3", "127.0.0.1:21380", 0x69b3_8ac7_138d_e88d),
        ] {
            let Bootstrap { identity, members } = bootstrap(name, address, THREE);
            assert_eq!(members, first.members);
            assert!(members.iter().any(|own| own.name == name && own.id == id));
            assert_eq!(identity.member_id, id);
            assert_eq!(identity.cluster_id, 18_265_337_375_712_758_114);
        }
        let others = ["http://127.0.0.1:21280", "http://127.0.0.1:21380"];
        assert_eq!(first.other_urls(), others);
    }

    #[test]
    fn an_invalid_member_list_is_refused() {
        let error = |args| start("n1", "127.0.0.1:9", args).unwrap_err().to_string();
        assert_eq!(
            error("--initial-cluster n2=http://a:1"),
            "couldn't find local name \"n1\" in the initial cluster configuration"
        );
        assert_eq!(
            error(THREE),
            "--initial-cluster has n1=http://127.0.0.1:21180 but missing from \
             --initial-advertise-peer-urls=http://127.0.0.1:9"
        );
        assert_eq!(
            error("--initial-cluster n1=http://a:1,n2=http://a:1"),
            "initial cluster n1=http://a:1,n2=http://a:1 has duplicate url"
        );
        assert_eq!(
            error("--initial-cluster n1=127.0.0.1"),
            "error setting up initial cluster: URL scheme must be http, https, unix, or unixs: \
             127.0.0.1"
        );
        assert_eq!(
            error("--initial-cluster n1"),
            "--initial-cluster: \"n1\" is not name=url"
        );
    }

    #[test]
    fn a_joining_member_finds_its_id_by_its_urls() {
        let args = format!("--initial-cluster-state existing {THREE}");
        let Ok(FirstStart::Existing(joining)) = start("n3", "127.0.0.1:21380", &args) else {
            panic!("the member should join");
        };
        assert_eq!(joining.other_urls().len(), 2);
        // Each member's id is its port.
        let find = |host: &str, ports: &[u64]| {
            let members = ports.iter().map(|&id| Member {
                id,
                peer_ur_ls: vec![format!("http://{host}:{id}")],
                ..Member::default()
            });
            joining.find_id(&Vec::from_iter(members))
        };
        assert_eq!(find("127.0.0.1", &[21280, 21380, 21180]), Ok(21380));
        assert_eq!(find("localhost", &[21280, 21380, 21180]), Ok(21380));
        let too_few = "error validating peerURLs [http://a:1 http://a:2]: member count is unequal";
        assert_eq!(find("a", &[1, 2]), invalid(too_few));
        let error = find("127.0.0.1", &[21280, 21380, 9]).unwrap_err();
        let unknown = "PeerURLs: no match found for existing member (9, [\"http://127.0.0.1:9\"])";
        assert!(error.to_string().ends_with(unknown), "{error}");
    }

    #[test]
    fn a_member_that_has_lost_its_data_cannot_bootstrap_again() {
        let bootstrap = bootstrap("n1", "127.0.0.1:21180", THREE);
        let mut members = bootstrap.members.clone();
        assert_eq!(bootstrap.check_not_started(&members), Ok(()));
        members[0].client_ur_ls = vec!["http://127.0.0.1:2379".to_owned()];
        let error = bootstrap
            .check_not_started(&members)
            .unwrap_err()
            .to_string();
        assert!(error.starts_with("member d59c526614b4a24c has already been bootstrapped"));
        assert!(error.contains("etcdctl member remove d59c526614b4a24c"));
    }
}
