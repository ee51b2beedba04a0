//! `lease`: grants, revokes, shows, lists and renews leases, with etcdctl's output and exit codes.
//!
//! A grant or a revoke is sent once. Only renewals are repeated after an error.

mod keep_alive;
mod output;

use clap::{Args, Subcommand};

use super::{ClientOptions, Link};
use crate::cli::failure::{EXIT_BAD_CONNECTION, Failure};
use crate::proto::client::etcdserverpb::lease_client::LeaseClient;
use crate::proto::client::etcdserverpb::{
    LeaseGrantRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
};

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum LeaseTool {
    /// Creates a lease, and prints its ID for `put --lease`
    Grant {
        /// The time to live, in seconds
        #[arg(value_name = "TTL", value_parser = parse_ttl)]
        ttl_seconds: i64,
        #[command(flatten)]
        client: ClientOptions,
    },
    /// Ends a lease, and deletes its keys
    Revoke(LeaseOptions),
    /// Prints the remaining time of a lease
    #[command(name = "timetolive")]
    TimeToLive {
        /// Also print the attached keys
        #[arg(long)]
        keys: bool,
        #[command(flatten)]
        lease: LeaseOptions,
    },
    /// Prints the IDs of all leases
    List(ClientOptions),
    /// Renews a lease until it ends or the command is stopped
    KeepAlive {
        /// Renew the lease once, and exit
        #[arg(long)]
        once: bool,
        #[command(flatten)]
        lease: LeaseOptions,
    },
}

#[derive(Debug, Args)]
pub(in crate::cli) struct LeaseOptions {
    /// The lease's ID, in hex
    #[arg(value_parser = parse_lease)]
    id: i64,
    #[command(flatten)]
    client: ClientOptions,
}

impl LeaseTool {
    pub(in crate::cli) fn run(self, is_json: bool) -> Result<String, Failure> {
        match self {
            LeaseTool::Grant {
                ttl_seconds,
                client,
            } => {
                let request = LeaseGrantRequest {
                    ttl: ttl_seconds,
                    id: 0,
                };
                let grant = async |link| Ok(lease_client(link).lease_grant(request).await?);
                let response = client.call(grant)?;
                Ok(output::granted(response.get_ref(), is_json))
            }
            LeaseTool::Revoke(lease) => {
                let request = LeaseRevokeRequest { id: lease.id };
                let revoke = async |link| Ok(lease_client(link).lease_revoke(request).await?);
                let response = lease.client.call(revoke)?;
                Ok(output::revoked(lease.id, response.get_ref(), is_json))
            }
            LeaseTool::TimeToLive { keys, lease } => {
                let request = LeaseTimeToLiveRequest { id: lease.id, keys };
                let ask = async |link| Ok(lease_client(link).lease_time_to_live(request).await?);
                let response = lease.client.call(ask).map_err(bad_connection)?;
                Ok(output::time_to_live(response.get_ref(), keys, is_json))
            }
            LeaseTool::List(client) => {
                let request = LeaseLeasesRequest {};
                let list = async |link| Ok(lease_client(link).lease_leases(request).await?);
                let response = client.call(list).map_err(bad_connection)?;
                Ok(output::list(response.get_ref(), is_json))
            }
            LeaseTool::KeepAlive { once: true, lease } => {
                keep_alive::once(&lease.client, lease.id, is_json).map_err(bad_connection)
            }
            LeaseTool::KeepAlive { once: false, lease } => {
                keep_alive::until_ended(&lease.client, lease.id, is_json).map_err(bad_connection)
            }
        }
    }
}

pub(super) fn parse_lease(text: &str) -> Result<i64, &'static str> {
    let id = i64::from_str_radix(text.trim(), 16);
    id.map_err(|_| "expected an ID in hex, as `stele lease grant` prints it")
}

fn parse_ttl(text: &str) -> Result<i64, &'static str> {
    let seconds = text.trim().parse();
    seconds.map_err(|_| "expected whole seconds without a unit, such as 60")
}

fn lease_client(link: Link) -> LeaseClient<Link> {
    LeaseClient::new(link).max_decoding_message_size(usize::MAX)
}

fn bad_connection(failure: Failure) -> Failure {
    Failure::new(EXIT_BAD_CONNECTION, failure.text)
}
