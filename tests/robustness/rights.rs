//! Grants and revokes permissions while members fail.
//!
//! Each user has a role and gets a new key in each round. The permission for that key is granted,
//! revoked and granted again, through random members. An acknowledged change must apply to every
//! later request on every member. A refused write must not appear in any member's history.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};
use stele::proto::client::authpb::{Permission, permission};
use stele::proto::client::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest, AuthUserAddRequest, AuthUserGrantRoleRequest,
};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::{Code, Status};

use crate::plan::{Plan, first_seed};
use crate::support::client::{Client, PASSWORD, ROOT, Rpc, login_request};
use crate::support::cluster::Cluster;
use crate::support::process::Server;
use crate::support::proxy::Mode;
use crate::support::read_back;
use crate::support::requests::put_request;
use crate::support::settings::random;
use crate::support::wait::PAUSE;

const USERS: [&str; 3] = ["ann", "ben", "cid"];

/// The number of injected faults.
const FAULTS: usize = 8;

/// How long a client waits for an answer.
const TIMEOUT: Duration = Duration::from_millis(1500);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; `make robustness` runs it"]
async fn an_acknowledged_permission_change_applies_everywhere() {
    let mut plan = Plan::new(first_seed());
    let mut random = random(plan.seed);
    plan.arguments.push("--bcrypt-cost=4");
    let mut cluster = plan.start_cluster().await;
    let clients: Arc<[Client]> = cluster.servers.iter().map(Server::client).collect();
    set_up(&clients[0]).await.expect("the cluster is healthy");
    let is_over = Arc::new(AtomicBool::new(false));
    let mut tasks = JoinSet::new();
    for name in USERS {
        let mut session = |name| Session::new(name, &clients, random.random());
        let user = User {
            root: session(ROOT),
            session: session(name),
            is_doubtful: false,
            seen: Seen::default(),
        };
        tasks.spawn(user.run(is_over.clone()));
    }
    for _ in 0..FAULTS {
        disturb(&mut cluster, &mut random).await;
    }
    is_over.store(true, Ordering::Relaxed);
    let mut seen = Seen::default();
    for one in tasks.join_all().await {
        let one = one.unwrap_or_else(|reason| panic!("{reason}"));
        seen.written.extend(one.written);
        seen.refused.extend(one.refused);
    }
    Session::new(ROOT, &clients, 0).disable().await;
    for number in cluster.voters() {
        cluster.wait_until_ready(number).await;
        let values = history(&cluster, number).await;
        let (lost, leaked) = (&seen.written - &values, &seen.refused & &values);
        assert!(lost.is_empty(), "member {number} has lost {lost:?}");
        assert!(leaked.is_empty(), "member {number} has applied {leaked:?}");
    }
    let (written, refused) = (seen.written.len(), seen.refused.len());
    println!("  {written} writes done, {refused} refused");
    assert!(written > 0 && refused > 0, "nothing was tried");
}

/// Kills or partitions a random member for a while. It does not single out the leader, because
/// finding the leader needs a Status call, which requires a login.
async fn disturb(cluster: &mut Cluster, random: &mut StdRng) {
    let present = cluster.voters();
    let member = *present.choose(random).expect("not empty");
    let length = Duration::from_millis(random.random_range(100..2_500));
    if random.random() {
        println!("  member {member} is killed");
        cluster.servers[member].kill();
        sleep(length).await;
        cluster.servers[member].spawn();
    } else {
        println!("  member {member} is cut off");
        cluster.set_links(member, Mode::Hold, Mode::Hold);
        sleep(length).await;
        cluster.network.heal();
    }
    sleep(Duration::from_millis(random.random_range(500..2_000))).await;
}

/// Creates each user with a role of the same name, and enables auth.
async fn set_up(client: &Client) -> Result<(), Status> {
    for name in USERS.into_iter().chain([ROOT]) {
        let (name, password) = (name.to_owned(), PASSWORD.to_owned());
        client
            .call(AuthUserAddRequest {
                name: name.clone(),
                password,
                ..AuthUserAddRequest::default()
            })
            .await?;
        let role = name.clone();
        client
            .call(AuthRoleAddRequest { name: role.clone() })
            .await?;
        client
            .call(AuthUserGrantRoleRequest { user: name, role })
            .await?;
    }
    client.call(AuthEnableRequest {}).await?;
    Ok(())
}

/// Returns every value in a member's history.
async fn history(cluster: &Cluster, number: usize) -> BTreeSet<Bytes> {
    let client = cluster.servers[number].client();
    let read = async {
        let (revision, _) = read_back::everything(&client, 0).await?;
        read_back::events(&client, 1, revision).await
    };
    let events = read.await;
    let events = events.unwrap_or_else(|reason| panic!("{reason}"));
    let values = events.into_iter().filter_map(|event| Some(event.kv?.value));
    values.collect()
}

/// A client that uses random members and logs in when necessary.
struct Session {
    name: &'static str,
    members: Arc<[Client]>,
    random: StdRng,
    token: Option<String>,
}

impl Session {
    fn new(name: &'static str, members: &Arc<[Client]>, seed: u64) -> Session {
        Session {
            name,
            members: members.clone(),
            random: StdRng::seed_from_u64(seed),
            token: None,
        }
    }

    fn member(&mut self) -> Client {
        let member = self.members.choose(&mut self.random);
        member.expect("not empty").clone().timeout(TIMEOUT)
    }

    /// Sends a request once, after a login if the session has no token. Returns `None` if the
    /// outcome is unknown.
    async fn call(&mut self, request: impl Rpc) -> Option<Result<(), Code>> {
        while self.token.is_none() {
            match self.member().call(login_request(self.name)).await {
                Ok(reply) => self.token = Some(reply.token),
                Err(_) => sleep(PAUSE).await,
            }
        }
        let mut client = self.member();
        client.token.clone_from(&self.token);
        let Err(status) = client.call(request).await else {
            return Some(Ok(()));
        };
        match status.code() {
            // A restarted member has forgotten all tokens.
            Code::Unauthenticated => self.token = None,
            Code::PermissionDenied | Code::InvalidArgument | Code::FailedPrecondition => {}
            _ => return None,
        }
        Some(Err(status.code()))
    }

    async fn put(&mut self, key: &str, value: &str) -> Option<Result<(), Code>> {
        let request = put_request(&key.to_owned().into(), &value.to_owned().into(), 0);
        self.call(request).await
    }

    async fn grant(&mut self, role: &str, key: &str) -> Option<Result<(), Code>> {
        let request = AuthRoleGrantPermissionRequest {
            name: role.to_owned(),
            perm: Some(Permission {
                perm_type: permission::Type::Readwrite.into(),
                key: key.to_owned().into(),
                range_end: Bytes::new(),
            }),
        };
        self.call(request).await
    }

    async fn revoke(&mut self, role: &str, key: &str) -> Option<Result<(), Code>> {
        let request = AuthRoleRevokePermissionRequest {
            role: role.to_owned(),
            key: key.to_owned().into(),
            range_end: Bytes::new(),
        };
        self.call(request).await
    }

    async fn disable(&mut self) {
        while self.call(AuthDisableRequest {}).await != Some(Ok(())) {
            sleep(PAUSE).await;
        }
    }
}

/// The values of successful and refused writes. Each value is unique.
#[derive(Default)]
struct Seen {
    written: BTreeSet<Bytes>,
    refused: BTreeSet<Bytes>,
}

struct User {
    root: Session,
    session: Session,
    /// A permission change for the current key got no response. It may still be applied, even after
    /// later changes, so the key's expected permission is unknown.
    is_doubtful: bool,
    seen: Seen,
}

impl User {
    async fn run(mut self, is_over: Arc<AtomicBool>) -> Result<Seen, String> {
        let mut round = 0;
        while !is_over.load(Ordering::Relaxed) {
            round += 1;
            let key = format!("{}/{round}", self.session.name);
            self.is_doubtful = false;
            self.change(&key, true).await;
            self.write_permitted(&key, "granted").await?;
            self.change(&key, false).await;
            self.write_forbidden(&key).await?;
            self.change(&key, true).await;
            self.write_permitted(&key, "granted again").await?;
        }
        Ok(self.seen)
    }

    /// Retries until the change is acknowledged, or turns out to be applied already.
    async fn change(&mut self, key: &str, is_granted: bool) {
        let role = self.session.name;
        loop {
            let known = match is_granted {
                true => self.root.grant(role, key).await,
                false => self.root.revoke(role, key).await,
            };
            match known {
                Some(Ok(()) | Err(Code::FailedPrecondition)) => return,
                Some(Err(_)) => {}
                None => self.is_doubtful = true,
            }
            sleep(PAUSE).await;
        }
    }

    async fn put(&mut self, key: &str, number: usize, when: &str) -> Option<Result<(), Code>> {
        let value = format!("{key} {when} {number}");
        let known = self.session.put(key, &value).await;
        match known {
            Some(Ok(())) => self.seen.written.insert(value.into()),
            Some(Err(_)) => self.seen.refused.insert(value.into()),
            None => false,
        };
        known
    }

    /// Retries a write until it succeeds. `PermissionDenied` fails the test unless `is_doubtful` is
    /// set.
    async fn write_permitted(&mut self, key: &str, when: &str) -> Result<(), String> {
        for number in 0.. {
            match self.put(key, number, when).await {
                Some(Ok(())) => break,
                Some(Err(Code::PermissionDenied)) if self.is_doubtful => {
                    self.change(key, true).await;
                }
                Some(Err(Code::PermissionDenied)) => {
                    return Err(format!("{key} was {when}, and attempt {number} denied"));
                }
                _ => sleep(PAUSE).await,
            }
        }
        Ok(())
    }

    async fn write_forbidden(&mut self, key: &str) -> Result<(), String> {
        const ATTEMPTS: usize = 3;
        for number in 0..ATTEMPTS {
            let known = self.put(key, number, "revoked").await;
            if known == Some(Ok(())) && !self.is_doubtful {
                return Err(format!(
                    "{key} was revoked, and written by attempt {number}"
                ));
            }
        }
        Ok(())
    }
}
