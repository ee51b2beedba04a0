//! Looks up the DNS records that the system's resolver does not return: the hosts of a service
//! (SRV) and all names of an address (PTR).
//!
//! Queries follow `/etc/resolv.conf`: each name server is tried in turn, for the configured
//! number of attempts. A truncated response is fetched again over TCP. `simple-dns` encodes the
//! packets.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use axum::BoxError;
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE, header_buffer};
use thiserror::Error;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

const RESOLVER_FILE: &str = "/etc/resolv.conf";
const HOSTS_FILE: &str = "/etc/hosts";
const DNS_PORT: u16 = 53;
/// The receive buffer for UDP. Without DNS extensions (EDNS), a response has at most 512 bytes.
const DATAGRAM_BYTES: usize = 4096;

type DnsRecord = RData<'static>;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SrvRecord {
    /// Hosts with a lower value are preferred.
    pub priority: u16,
    /// The host name, without a trailing dot.
    pub host: String,
    pub port: u16,
}

#[derive(Debug, Error)]
pub(crate) enum DnsError {
    #[error("cannot read {0}: {1}")]
    File(&'static str, #[source] io::Error),
    #[error("lookup {0}: no such host")]
    NotFound(String),
    #[error("lookup {0}: not a domain name")]
    BadName(String),
    #[error("lookup {0} on {1}: {2}")]
    Failed(String, SocketAddr, String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Resolver {
    /// The text of the hosts file.
    hosts: String,
    servers: Vec<SocketAddr>,
    /// Suffixes to try when a name is not found.
    search: Vec<String>,
    timeout: Duration,
    attempts: u32,
}

impl Resolver {
    /// Reads `/etc/resolv.conf`. If it names no server, queries go to localhost.
    pub(crate) fn of_system() -> Result<Resolver, DnsError> {
        let text = read_file(RESOLVER_FILE)?;
        // Like the system's resolver, this skips invalid lines.
        let (config, _) = resolv_conf::Config::parse_with_errors(&text);
        let servers = config.nameservers.iter().map(IpAddr::from);
        let mut servers: Vec<SocketAddr> =
            servers.map(|ip| SocketAddr::new(ip, DNS_PORT)).collect();
        if servers.is_empty() {
            servers.push((Ipv4Addr::LOCALHOST, DNS_PORT).into());
        }
        Ok(Resolver {
            hosts: String::from_utf8_lossy(&read_file(HOSTS_FILE)?).into_owned(),
            servers,
            search: config.get_last_search_or_domain().cloned().collect(),
            timeout: Duration::from_secs(config.timeout.max(1).into()),
            attempts: config.attempts.max(1),
        })
    }

    /// Returns the hosts of a TCP `service` (such as `etcd-server`) in `domain`, sorted by
    /// priority and name.
    pub(crate) async fn offers(
        &self,
        service: &str,
        domain: &str,
    ) -> Result<Vec<SrvRecord>, DnsError> {
        let name = format!("_{service}._tcp.{}", domain.trim_end_matches('.'));
        let mut names = vec![name.clone()];
        if !domain.ends_with('.') {
            names.extend(self.search.iter().map(|suffix| format!("{name}.{suffix}")));
        }
        for name in &names {
            let records = self.ask(name, TYPE::SRV).await?;
            let mut offers: Vec<SrvRecord> = records.iter().filter_map(offer).collect();
            offers.sort();
            if !offers.is_empty() {
                return Ok(offers);
            }
        }
        Err(DnsError::NotFound(name))
    }

    /// Looks up all names of an address in the hosts file, and falls back to DNS if it finds none.
    pub(crate) async fn names(&self, address: IpAddr) -> Result<Vec<String>, DnsError> {
        let local = names_in_hosts(&self.hosts, address);
        if !local.is_empty() {
            return Ok(local);
        }
        let records = self.ask(&reverse_name(address), TYPE::PTR).await?;
        let names = records.iter().filter_map(|record| match record {
            RData::PTR(name) => Some(name.0.to_string()),
            _ => None,
        });
        Ok(names.collect())
    }

    /// Returns the records from the first server that responds. An unknown name has no records.
    async fn ask(&self, name: &str, kind: TYPE) -> Result<Vec<DnsRecord>, DnsError> {
        let id = rand::random();
        let bad_name = |_| DnsError::BadName(name.to_owned());
        let mut packet = Packet::new_query(id);
        packet.set_flags(PacketFlag::RECURSION_DESIRED);
        let qname = Name::new(name).map_err(bad_name)?;
        packet.questions = vec![Question::new(qname, kind.into(), CLASS::IN.into(), false)];
        let query = packet.build_bytes_vec().map_err(bad_name)?;
        let mut failure = DnsError::NotFound(name.to_owned());
        for server in self.servers.repeat(self.attempts as usize) {
            let problem = match timeout(self.timeout, ask_server(server, id, &query)).await {
                Ok(Ok(records)) => return Ok(records),
                Ok(Err(problem)) => problem.to_string(),
                Err(_) => "i/o timeout".to_owned(),
            };
            failure = DnsError::Failed(name.to_owned(), server, problem);
        }
        Err(failure)
    }
}

/// A missing file counts as empty.
fn read_file(path: &'static str) -> Result<Vec<u8>, DnsError> {
    match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        read => read.map_err(|source| DnsError::File(path, source)),
    }
}

async fn ask_server(server: SocketAddr, id: u16, query: &[u8]) -> Result<Vec<DnsRecord>, BoxError> {
    if let Some(records) = read(&by_datagram(server, id, query).await?, id)? {
        return Ok(records);
    }
    Ok(read(&by_stream(server, query).await?, id)?.ok_or("the DNS response is truncated")?)
}

async fn by_datagram(server: SocketAddr, id: u16, query: &[u8]) -> io::Result<Vec<u8>> {
    let any: SocketAddr = match server {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (std::net::Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(server).await?;
    socket.send(query).await?;
    let mut answer = vec![0; DATAGRAM_BYTES];
    loop {
        let len = socket.recv(&mut answer).await?;
        // Ignore responses to other queries.
        if answer[..len].starts_with(&id.to_be_bytes()) {
            answer.truncate(len);
            return Ok(answer);
        }
    }
}

/// Over TCP, each message has a length prefix.
async fn by_stream(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let len = u16::try_from(query.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    let mut stream = TcpStream::connect(server).await?;
    let message = [&len.to_be_bytes(), query].concat();
    stream.write_all(&message).await?;
    let mut answer = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut answer).await?;
    Ok(answer)
}

/// Returns the records of a response, or `None` if it is truncated.
fn read(answer: &[u8], id: u16) -> Result<Option<Vec<DnsRecord>>, BoxError> {
    // Check this flag first, because a truncated response may end inside a record.
    if header_buffer::has_flags(answer, PacketFlag::TRUNCATION)? {
        return Ok(None);
    }
    let packet = Packet::parse(answer)?;
    if packet.id() != id || !packet.has_flags(PacketFlag::RESPONSE) {
        return Err("the DNS response does not match the query".into());
    }
    let records = packet.answers.iter().map(|record| record.rdata.clone());
    match packet.rcode() {
        RCODE::NoError => Ok(Some(records.map(RData::into_owned).collect())),
        RCODE::NameError => Ok(Some(Vec::new())),
        code => Err(format!("the DNS server returned {code:?}").into()),
    }
}

fn offer(record: &DnsRecord) -> Option<SrvRecord> {
    match record {
        RData::SRV(record) => Some(SrvRecord {
            priority: record.priority,
            host: record.target.to_string(),
            port: record.port,
        }),
        _ => None,
    }
}

/// The name of an address's PTR records (RFC 1035, section 3.5; RFC 3596, section 2.5).
fn reverse_name(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => {
            let [a, b, c, d] = address.octets();
            format!("{d}.{c}.{b}.{a}.in-addr.arpa")
        }
        IpAddr::V6(address) => {
            let digits = format!("{:032x}", address.to_bits());
            String::from_iter(digits.chars().rev().flat_map(|digit| [digit, '.'])) + "ip6.arpa"
        }
    }
}

fn names_in_hosts(hosts: &str, address: IpAddr) -> Vec<String> {
    let lines = hosts.lines().filter_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        (words.next()?.parse() == Ok(address)).then_some(words)
    });
    lines.flatten().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use simple_dns::ResourceRecord;
    use simple_dns::rdata::{PTR, SRV};
    use tokio::net::TcpListener;

    use super::*;

    const NAME: &str = "_etcd-server._tcp.example.com";

    fn client_of(server: SocketAddr, timeout: Duration) -> Resolver {
        Resolver {
            hosts: String::new(),
            servers: vec![server],
            search: Vec::new(),
            timeout,
            attempts: 1,
        }
    }

    /// Answers a DNS query from a fake zone that lists two members.
    fn answer(query: &[u8], is_cut: bool) -> Vec<u8> {
        let query = Packet::parse(query).unwrap();
        let qname = &query.questions[0].qname;
        let name = qname.to_string();
        let record = |data| ResourceRecord::new(qname.clone(), CLASS::IN, 60, data);
        let mut answer = Packet::new_reply(query.id());
        if name == "1.2.0.192.in-addr.arpa" {
            for host in ["m1.clients", "m1.peers"] {
                let data = RData::PTR(PTR(Name::new(host).unwrap()));
                answer.answers.push(record(data));
            }
        } else if name != NAME {
            *answer.rcode_mut() = RCODE::NameError;
        } else {
            for (priority, target) in [(1, "m2.example.com"), (0, "m1.example.com")] {
                let data = RData::SRV(SRV {
                    priority,
                    weight: 0,
                    port: 2380,
                    target: Name::new(target).unwrap(),
                });
                answer.answers.push(record(data));
            }
        }
        let is_cut = is_cut && !answer.answers.is_empty();
        if is_cut {
            answer.set_flags(PacketFlag::TRUNCATION);
        }
        let bytes = answer.build_bytes_vec().unwrap();
        bytes[..bytes.len() - usize::from(is_cut)].to_vec()
    }

    /// Starts a fake name server, which truncates its UDP responses if `is_cut` is true.
    async fn resolver(is_cut: bool) -> Resolver {
        // Find a port that is free for both TCP and UDP.
        let (streams, datagrams) = loop {
            let streams = TcpListener::bind("127.0.0.1:0").await.unwrap();
            if let Ok(datagrams) = UdpSocket::bind(streams.local_addr().unwrap()).await {
                break (streams, datagrams);
            }
        };
        let address = streams.local_addr().unwrap();
        tokio::spawn(async move {
            let mut query = vec![0; 512];
            while let Ok((len, from)) = datagrams.recv_from(&mut query).await {
                let answer = answer(&query[..len], is_cut);
                datagrams.send_to(b"\0\0nonsense", from).await.unwrap();
                datagrams.send_to(&answer, from).await.unwrap();
            }
        });
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = streams.accept().await {
                let mut query = vec![0; stream.read_u16().await.unwrap().into()];
                stream.read_exact(&mut query).await.unwrap();
                let answer = answer(&query, false);
                stream.write_u16(answer.len() as u16).await.unwrap();
                stream.write_all(&answer).await.unwrap();
            }
        });
        client_of(address, Duration::from_secs(60))
    }

    #[tokio::test]
    async fn records_are_sorted_and_fetched_over_tcp_if_truncated() {
        for is_cut in [false, true] {
            let mut resolver = resolver(is_cut).await;
            let missing = resolver.offers("etcd-server", "example").await.unwrap_err();
            let text = "lookup _etcd-server._tcp.example: no such host";
            assert_eq!(missing.to_string(), text);
            resolver.search = vec!["org".to_owned(), "com".to_owned()];
            for domain in ["example.com", "example"] {
                let offers = resolver.offers("etcd-server", domain).await.unwrap();
                let found = offers
                    .iter()
                    .map(|srv| (srv.priority, &*srv.host, srv.port));
                assert!(found.eq([(0, "m1.example.com", 2380), (1, "m2.example.com", 2380)]));
            }
        }
    }

    #[tokio::test]
    async fn an_address_may_have_several_names() {
        let mut resolver = resolver(false).await;
        resolver.hosts = "192.0.2.2 a b # c\n# 192.0.2.1 d\n\n192.0.2.2\te".to_owned();
        let names = async |address: &str| resolver.names(address.parse().unwrap()).await.unwrap();
        assert_eq!(names("192.0.2.1").await, ["m1.clients", "m1.peers"]);
        assert_eq!(names("192.0.2.2").await, ["a", "b", "e"]);
        assert!(names("2001:db8::1").await.is_empty());
        assert_eq!(
            reverse_name("2001:db8::1f".parse().unwrap()),
            format!("f.1.{}8.b.d.0.1.0.0.2.ip6.arpa", "0.".repeat(22))
        );
    }

    #[tokio::test]
    async fn a_timeout_names_the_server() {
        let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = silent.local_addr().unwrap();
        let resolver = client_of(address, Duration::from_millis(1));
        let failure = resolver.offers("etcd-server", "example.com").await;
        let failure = failure.unwrap_err().to_string();
        assert!(failure.contains(&format!("on {address}: ")), "{failure}");
    }
}
