//! Checks that the members of a cluster have the same replicated state.
//!
//! There are two checks. One asks each voter through the client API, and shares no code with stele.
//! The other is `stele check cluster`, which compares the members' snapshots. Clients must not
//! write meanwhile. Leases may still expire and members may compact, so a difference counts only
//! if the state did not change during the comparison.

use std::process::Output;

use anyhow::{Context as _, Error, Result, ensure};
use prost::Message;
use stele::proto::client::authpb::Permission;
use stele::proto::client::etcdserverpb::{
    AlarmRequest, AuthRoleGetRequest, AuthRoleListRequest, AuthStatusRequest, AuthUserGetRequest,
    AuthUserListRequest, HashKvRequest, LeaseLeasesRequest, Member, MemberListRequest,
};

use crate::support::child::Command;
use crate::support::client::certified;
use crate::support::client::{Client, PASSWORD, ROOT, Rpc};
use crate::support::process::Program;
use crate::support::wait::Wait;

/// One member's state, as clients see it.
#[derive(Debug, PartialEq)]
struct View {
    revision: i64,
    compact_revision: i64,
    hash: u32,
    leases: Vec<i64>,
    /// Pairs of member id and alarm type.
    alarms: Vec<(u64, i32)>,
    members: Vec<Member>,
    is_auth_enabled: bool,
    auth_revision: u64,
    users: Vec<(String, Vec<String>)>,
    roles: Vec<(String, Vec<Permission>)>,
}

/// Compares the voters at `urls` through the client API, then the snapshots of all members. If auth
/// is on, root's password must be [`PASSWORD`].
pub async fn compare(urls: &[String]) -> Result<()> {
    let mut clients = Vec::new();
    for url in urls {
        let client = Client::new(url).log_in(ROOT).await;
        clients.push(client.with_context(|| format!("login at {url}"))?);
    }
    let has_auth = clients[0].token.is_some();
    let wait = Wait::until("the state stops changing");
    let mut before = views(&clients).await?;
    loop {
        let verdict = match before.iter().all(|view| *view == before[0]) {
            true => check_snapshots(urls, has_auth).await,
            false => Err(anyhow::anyhow!("{urls:?} differ:\n{}", lines(&before))),
        };
        let Err(difference) = verdict else {
            return Ok(());
        };
        let after = views(&clients).await?;
        if after == before {
            return Err(difference);
        }
        wait.try_again(difference).await.map_err(Error::msg)?;
        before = after;
    }
}

/// Runs a command of stele, such as `check cluster`, against the members with these client URLs.
pub async fn run_stele(words: &str, urls: &[String], has_auth: bool) -> Output {
    let mut command = Command::new(Program::Stele.path());
    command.args(words.split(' '));
    command.arg(format!("--endpoints={}", urls.join(",")));
    if urls.iter().any(|url| url.starts_with("https:")) {
        command.args(["--cacert", &certified::file("users-ca")]);
    }
    if has_auth {
        command.args(["--user", &format!("{ROOT}:{PASSWORD}")]);
    }
    let output = tokio::task::spawn_blocking(move || command.output()).await;
    output.unwrap().expect("stele can be run")
}

/// A command's stdout, followed by its stderr.
pub fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

async fn check_snapshots(urls: &[String], has_auth: bool) -> Result<()> {
    let output = run_stele("check cluster", urls, has_auth).await;
    let (status, text) = (output.status, printed(&output));
    ensure!(status.success(), "stele check cluster: {status}\n{text}");
    Ok(())
}

fn lines(views: &[View]) -> String {
    let lines: Vec<String> = views.iter().map(|view| format!("{view:?}")).collect();
    lines.join("\n")
}

async fn views(clients: &[Client]) -> Result<Vec<View>> {
    let mut views = Vec::new();
    for (number, client) in clients.iter().enumerate() {
        let view = view(client).await;
        views.push(view.with_context(|| format!("reading the state of voter {number}"))?);
    }
    Ok(views)
}

async fn view(client: &Client) -> Result<View> {
    // A linearizable call waits until the member has applied all committed entries. Use
    // `MemberList` for this, because an alarm can make a range request fail.
    let list = MemberListRequest { linearizable: true };
    let members = client.insist(list).await?.members;
    // Ask for revision 0 (the latest), so that etcd does not return a cached hash (MNT-23). This
    // works only if no client has compacted to revision 0.
    let hash = client.insist(HashKvRequest { revision: 0 }).await?;
    let leases = client.insist(LeaseLeasesRequest {}).await?.leases;
    let alarms = client.insist(AlarmRequest::default()).await?.alarms;
    let auth = client.insist(AuthStatusRequest {}).await?;
    let mut view = View {
        // etcd 3.5 has no hash_revision.
        revision: match hash.hash_revision {
            0 => hash.header.context("HashKV has no header")?.revision,
            revision => revision,
        },
        compact_revision: hash.compact_revision,
        hash: hash.hash,
        leases: leases.iter().map(|lease| lease.id).collect(),
        alarms: alarms.iter().map(|it| (it.member_id, it.alarm)).collect(),
        members,
        is_auth_enabled: auth.enabled,
        auth_revision: auth.auth_revision,
        users: Vec::new(),
        roles: Vec::new(),
    };
    view.leases.sort_unstable();
    view.alarms.sort_unstable();
    // A name that is not UTF-8 cannot be sent to stele. Only `stele check cluster` compares such
    // a user or role.
    let is_text = |name: &String| !name.contains(char::REPLACEMENT_CHARACTER);
    for name in names(client, AuthUserListRequest {}).await?.filter(is_text) {
        let roles = names(client, AuthUserGetRequest { name: name.clone() }).await?;
        view.users.push((name, roles.collect()));
    }
    for role in names(client, AuthRoleListRequest {}).await?.filter(is_text) {
        let request = AuthRoleGetRequest { role: role.clone() };
        let mut permissions = client.insist(request).await?.perm;
        // Ignore the permissions of the role `root`. Since etcd 3.6, the response has one fixed
        // permission instead of the stored ones (AUT-21).
        if role == ROOT {
            permissions.clear();
        }
        view.roles.push((role, permissions));
    }
    Ok(view)
}

/// Sends a request whose response is a list of names. etcd 3.5 and 3.6 send any bytes as a name.
async fn names<R: Rpc>(client: &Client, request: R) -> Result<impl Iterator<Item = String>> {
    let names = client
        .insist_as::<R, RawNames>(request)
        .await?
        .names
        .into_iter();
    Ok(names.map(|name| String::from_utf8_lossy(&name).into_owned()))
}

#[derive(Message)]
struct RawNames {
    #[prost(bytes = "vec", repeated, tag = "2")]
    names: Vec<Vec<u8>>,
}
