//! The list of the difficult clients.
//!
//! Each does a fixed amount of work, and checks its own answers. Some bring a further ordinary
//! client: the one that they are most likely to harm.

mod bursts;
mod expiry;
mod lagging;
mod lists;
mod reconnects;

use anyhow::Result;
use futures_util::future::LocalBoxFuture;

use super::scene::Scene;

pub struct Neighbour {
    pub name: &'static str,
    /// At least twice the data with its history, by docs/operate/sizing.md.
    pub quota_mib: u64,
    pub run: fn(&Scene) -> LocalBoxFuture<'_, Result<()>>,
}

macro_rules! neighbour {
    ($file:ident::$function:ident, $quota_mib:expr) => {
        Neighbour {
            name: stringify!($function),
            quota_mib: $quota_mib,
            run: |scene| Box::pin($file::$function(scene)),
        }
    };
}

pub const NEIGHBOURS: &[Neighbour] = &[
    neighbour!(lagging::slow_watcher, lagging::QUOTA_MIB),
    neighbour!(lagging::paused_watcher, lagging::QUOTA_MIB),
    neighbour!(bursts::stale_watchers, 128),
    neighbour!(bursts::large_deletions, 128),
    neighbour!(lists::sorted_lists, 128),
    neighbour!(lists::large_replies, 128),
    neighbour!(reconnects::mass_reconnect, 128),
    neighbour!(reconnects::mass_resume, 512),
    neighbour!(expiry::mass_expiry, 128),
];
