//! Asks the endpoints, all at the same time, for the facts of the terminal's table.
//!
//! Only `Status` must succeed. The other answers refine a row, and a healthy member may refuse
//! them: a learner lists no members, etcd has no `Capacity`, and a port may serve no `/metrics`.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;
use tonic::Code;

use crate::cli::client::error::CallError;
use crate::cli::client::member::FoundMember;
use crate::cli::client::metrics_page::MetricsPage;
use crate::cli::client::{CALL_TIMEOUT, ClientOptions, Connector, Link};
use crate::proto::client::etcdserverpb::cluster_client::ClusterClient;
use crate::proto::client::etcdserverpb::maintenance_client::MaintenanceClient;
use crate::proto::client::etcdserverpb::{
    Member, MemberListRequest, StatusRequest, StatusResponse,
};
use crate::proto::client::space::CapacityRequest;
use crate::proto::client::space::space_client::SpaceClient;

/// One endpoint, and its answers.
pub(super) struct Sighting {
    pub(super) endpoint: String,
    /// Missing if no member list has this endpoint or its id.
    pub(super) member: Option<Member>,
    pub(super) reading: Reading,
}

pub(super) enum Reading {
    Answered(Vitals),
    Failed(CallError),
    /// The member has been added, but has not published its client URLs.
    NotStarted,
}

pub(super) struct Vitals {
    pub(super) status: StatusResponse,
    /// The program and its version, as far as they are known.
    pub(super) server: String,
    pub(super) used_bytes: u64,
    pub(super) limit_bytes: Option<u64>,
    pub(super) members: Vec<Member>,
    pub(super) page: MetricsPage,
}

impl Sighting {
    pub(super) fn vitals(&self) -> Option<&Vitals> {
        match &self.reading {
            Reading::Answered(vitals) => Some(vitals),
            _ => None,
        }
    }

    pub(super) fn id(&self) -> Option<u64> {
        let header = self.vitals().and_then(|it| it.status.header);
        let listed = self.member.as_ref().map(|it| it.id);
        header.map(|it| it.member_id).or(listed)
    }
}

/// Asks the endpoints that the user has named.
pub(super) async fn of_endpoints(client: &ClientOptions) -> Vec<Sighting> {
    let asking = client.named_endpoints().map(|it| sight(client, it));
    let mut sightings = join_all(asking).await;
    let answers = sightings.iter().filter_map(Sighting::vitals);
    let members = Vec::from_iter(answers.flat_map(|it| it.members.clone()));
    for sighting in &mut sightings {
        let url = client.url(&sighting.endpoint);
        let member = members.iter().find(|member| match sighting.id() {
            Some(id) => member.id == id,
            None => member.client_ur_ls.iter().any(|it| client.url(it) == url),
        });
        sighting.member = member.cloned();
    }
    sightings
}

/// Asks each member of the cluster. Fails only if there is no member list.
pub(super) async fn of_cluster(client: &ClientOptions) -> Result<Vec<Sighting>, CallError> {
    let client = with_timeout(client);
    // All share one token: a learner refuses logins, and each login is an entry that looks like lag.
    let list = async |link, login: &Connector| Ok((members(link).await?, login.clone()));
    let (mut members, login) = client.within_timeout(list).await?;
    members.sort_by(|a, b| a.name.cmp(&b.name));

    let asking = members.iter().map(async |member| Sighting {
        endpoint: String::new(),
        member: Some(member.clone()),
        reading: read_member(&client, &login, member, &members).await,
    });
    Ok(join_all(asking).await)
}

async fn read_member(
    client: &ClientOptions,
    login: &Connector,
    member: &Member,
    all: &[Member],
) -> Reading {
    if member.client_ur_ls.is_empty() {
        return Reading::NotStarted;
    }

    let asking = async {
        let found = FoundMember::find(client, login, member, all).await?;
        let ask = async |link| vitals(link, found.metrics(), patience(client)).await;
        found.call(ask).await
    };
    let outcome = client.limited(asking).await;
    outcome.map_or_else(Reading::Failed, Reading::Answered)
}

/// This list needs no quorum, because it is not linearizable.
pub(super) async fn members(link: Link) -> Result<Vec<Member>, CallError> {
    let request = MemberListRequest::default();
    let list = ClusterClient::new(link).member_list(request).await?;
    Ok(list.into_inner().members)
}

fn with_timeout(client: &ClientOptions) -> ClientOptions {
    ClientOptions {
        command_timeout: client.command_timeout.or(Some(CALL_TIMEOUT)),
        ..client.clone()
    }
}

/// Leaves most of the command's time to the login and the status.
fn patience(client: &ClientOptions) -> Duration {
    client.command_timeout.unwrap_or(CALL_TIMEOUT) / 4
}

async fn sight(client: &ClientOptions, endpoint: &str) -> Sighting {
    let client = ClientOptions {
        endpoints: vec![endpoint.to_owned()],
        ..with_timeout(client)
    };
    let asking = async {
        let url = client.url(endpoint)?;
        let ask = async |link, login: &Connector| {
            vitals(link, MetricsPage::fetch(login, &url), patience(&client)).await
        };
        client.connected(ask).await
    };
    let outcome = client.limited(asking).await;
    Sighting {
        endpoint: endpoint.to_owned(),
        member: None,
        reading: outcome.map_or_else(Reading::Failed, Reading::Answered),
    }
}

/// `patience` limits the wait for the answers that a row can do without.
async fn vitals(
    link: Link,
    page: impl Future<Output = Option<MetricsPage>>,
    patience: Duration,
) -> Result<Vitals, CallError> {
    let mut maintenance = MaintenanceClient::new(link.clone());
    let status = maintenance.status(StatusRequest {}).await?.into_inner();
    let mut space = SpaceClient::new(link.clone());
    let (members, capacity, page) = tokio::join!(
        timeout(patience, members(link)),
        timeout(patience, space.capacity(CapacityRequest::default())),
        timeout(patience, page),
    );
    let page = page.ok().flatten().unwrap_or_default();
    let version = page
        .after("stele_version{version=\"")
        .and_then(|rest| rest.split('"').next());
    let server = match (version, &capacity) {
        (Some(version), _) => format!("stele {version}"),
        (_, Ok(Ok(_))) => "stele".to_owned(),
        (_, Ok(Err(refusal))) if refusal.code() == Code::Unimplemented => {
            format!("etcd {}", status.version)
        }
        _ => format!("API {}", status.version),
    };
    let (used_bytes, limit_bytes) = match capacity {
        Ok(Ok(capacity)) => (
            capacity.get_ref().used_bytes,
            capacity.get_ref().limit_bytes,
        ),
        // `Status` has no quota before etcd 3.6.
        _ if status.db_size_quota == 0 => {
            let quota = page.after("etcd_server_quota_backend_bytes ");
            let quota = quota.and_then(|it| it.parse::<f64>().ok());
            (status.db_size, quota.map(|it| it as i64))
        }
        _ => (status.db_size, Some(status.db_size_quota)),
    };
    Ok(Vitals {
        status,
        server,
        used_bytes: used_bytes.unsigned_abs(),
        // A negative quota is no limit.
        limit_bytes: limit_bytes.and_then(|it| it.try_into().ok()),
        members: members.ok().and_then(Result::ok).unwrap_or_default(),
        page,
    })
}
