//! Finds a member at one of its URLs, for all commands that ask each member of a cluster.
//!
//! An address is no identity. Members may advertise a common URL, such as that of a Kubernetes Service
//! or 0.0.0.0, and the next connection to it may lead to another member. So every connection first asks
//! for the status, and is used only if that has the member's id.

use std::time::Duration;

use tokio::time::timeout;

use super::error::CallError;
use super::metrics_page::MetricsPage;
use super::{CALL_TIMEOUT, ClientOptions, Connector, Link};
use crate::cli::print::printable;
use crate::net::Url;
use crate::proto::client::etcdserverpb::maintenance_client::MaintenanceClient;
use crate::proto::client::etcdserverpb::{Member, StatusRequest, StatusResponse};

/// Limit on a question that a healthy member answers at once.
pub(super) const ANSWER_LIMIT: Duration = Duration::from_secs(10);

/// A member, and the URL at which it has answered.
pub(super) struct FoundMember<'a> {
    client: &'a ClientOptions,
    pub(super) connector: Connector,
    pub(super) member: &'a Member,
    pub(super) url: Url,
    /// Its latest answer.
    pub(super) status: StatusResponse,
}

impl<'a> FoundMember<'a> {
    /// Tries the member's client URLs, and then `--endpoints`: behind a tunnel, or if all members
    /// advertise 0.0.0.0, only those work. The error is that of the first of its own URLs.
    pub(super) async fn find(
        client: &'a ClientOptions,
        connector: &Connector,
        member: &'a Member,
        all: &[Member],
    ) -> Result<FoundMember<'a>, CallError> {
        // A URL that several members advertise is the last choice. The next connection to it may
        // lead to another member.
        let advertised = member.client_ur_ls.iter();
        let mut candidates = Vec::from_iter(advertised.chain(client.named_endpoints()));
        candidates.sort_by_key(|url| advertisers(url, all) > 1);

        let mut first_error = member.client_ur_ls.is_empty().then(CallError::not_started);
        for text in candidates {
            match FoundMember::at(client, connector, member, text).await {
                Ok(found) => return Ok(found),
                Err(error) if member.client_ur_ls.contains(text) => {
                    first_error.get_or_insert(error);
                }
                Err(_) => {}
            }
        }
        Err(first_error.expect("a member has a URL, or has not started"))
    }

    async fn at(
        client: &'a ClientOptions,
        connector: &Connector,
        member: &'a Member,
        endpoint: &str,
    ) -> Result<FoundMember<'a>, CallError> {
        let url = client.url(endpoint)?;
        let ask = async |link| status_of(member, link, &url).await;
        let status = client.call_member(connector, &url, ask).await?;
        Ok(FoundMember {
            client,
            connector: connector.clone(),
            member,
            url,
            status,
        })
    }

    /// Runs `work` on a new connection to the member, and once more if the member lags.
    pub(super) async fn call<T>(
        &self,
        work: impl AsyncFn(Link) -> Result<T, CallError>,
    ) -> Result<T, CallError> {
        let checked = async |link: Link| {
            status_of(self.member, link.clone(), &self.url).await?;
            work(link).await
        };
        self.client
            .call_member(&self.connector, &self.url, checked)
            .await
    }

    pub(super) async fn refresh_status(&mut self) -> Result<(), CallError> {
        let ask = async |link| status_of(self.member, link, &self.url).await;
        let asking = self.client.call_member(&self.connector, &self.url, ask);
        self.status = asking.await?;
        Ok(())
    }

    /// Names the member, and the data that it did not give.
    pub(super) fn failed(&self, data: &str, error: CallError) -> CallError {
        error.context(format!("no {data} of member {}", member_name(self.member)))
    }

    /// The member's metrics. `None` if its URL serves none, or those of another member.
    pub(super) async fn metrics(&self) -> Option<MetricsPage> {
        let fetching = MetricsPage::fetch(&self.connector, &self.url);
        let page = timeout(CALL_TIMEOUT, fetching).await.ok()??;
        page.is_of(self.member.id).then_some(page)
    }
}

/// A member's id and name, for a message.
pub(super) fn member_name(member: &Member) -> String {
    format!("{:x} ({})", member.id, printable(member.name.as_bytes()))
}

fn advertisers(url: &String, all: &[Member]) -> usize {
    let advertising = all.iter().filter(|each| each.client_ur_ls.contains(url));
    advertising.count()
}

/// Fails unless `link` leads to `member`.
async fn status_of(member: &Member, link: Link, url: &Url) -> Result<StatusResponse, CallError> {
    let mut maintenance = MaintenanceClient::new(link);
    let status = answer(ANSWER_LIMIT, maintenance.status(StatusRequest {})).await?;

    let id = status.header.unwrap_or_default().member_id;
    if id != member.id {
        return Err(CallError::other(format!(
            "another member answers at {url}, with the id {id:x}; correct --advertise-client-urls, \
             or pass every member's own URL in --endpoints"
        )));
    }
    Ok(status)
}

/// Waits for a call's response, for `limit` at most.
pub(super) async fn answer<T>(
    limit: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, CallError> {
    let response = timeout(limit, call).await;
    let response = response.map_err(|_| CallError::other("no answer"))?;
    Ok(response?.into_inner())
}
