//! The three members under test, their memory cap, and the store that all cases share.
//!
//! Cases may read [`LARGE`] and [`SMALL`], but must leave their values as they are. They write below
//! [`SCRATCH`], which is emptied after each measurement.

use anyhow::{Context as _, Error, Result, ensure};
use stele::proto::client::authpb::Permission;
use stele::proto::client::authpb::permission::Type;
use stele::proto::client::etcdserverpb::{
    AuthDisableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest, CompactionRequest, HashKvRequest,
};

use crate::cases::Form;
use crate::keys::Keys;
use crate::requests::{delete_prefix, put_marker};
use crate::support::cgroup::Cgroup;
use crate::support::client::{Client, PASSWORD, ROOT};
use crate::support::cluster::Cluster;
use crate::support::process::{Program, Server, Settings};
use crate::support::requests::get_request;
use crate::support::wait::PATIENCE;
use crate::watchdog::Watchdog;

const CAP_BYTES: usize = 256 << 20;

/// The budget for one response under this cap, by docs/reference/limits.md.
const BUDGET_BYTES: usize = CAP_BYTES / 4;

/// Values that are stored apart from their keys. Together they exceed the cap.
pub const LARGE: Keys = Keys::new("large/", 400, 1_000_000);

/// Values that are stored with their keys. Together they exceed the budget for one response.
pub const SMALL: Keys = Keys::new("small/", 160_000, 900);

const _: () = assert!(LARGE.bytes() > CAP_BYTES && SMALL.bytes() > BUDGET_BYTES);
const _: () = assert!(LARGE.bytes() + SMALL.bytes() >= 2 * CAP_BYTES);

pub const SCRATCH: &str = "scratch/";

/// The name of a read-only user with access to all keys. Cases that use it must enable auth.
pub const READER: &str = "reader";

/// The fields drop in this order, so the watchdog never sees the members' end, and the cgroups
/// are empty when they are removed.
pub struct Members {
    /// `None` only during a restart.
    watchdog: Option<Watchdog>,
    cluster: Cluster,
    _cgroups: Vec<Cgroup>,
    program: Program,
}

impl Members {
    /// Starts a new cluster, and fills its store.
    pub async fn start(program: Program, form: Form) -> Result<Members> {
        let mut cgroups = Vec::new();
        if let Some(parent) = std::env::var_os("STELE_SCALE_CGROUP") {
            ensure!(program == Program::Stele, "etcd runs without a cap");
            cgroups.resize_with(3, || Cgroup::below(parent.as_ref(), CAP_BYTES));
        }
        // The cases write more history than the default quota holds.
        let mut settings = Settings::new(program)
            .argument("--quota-backend-bytes=8000000000")
            .argument("--bcrypt-cost=4");
        if form == Form::Short {
            // CI's machine is busy. This also raises the request timeout to 15 s.
            settings = settings.argument("--election-timeout=5000");
        }
        if program == Program::Stele && cgroups.is_empty() {
            settings = settings.argument(&format!("--stele-memory-bytes={CAP_BYTES}"));
        }
        let enter_cgroup = |number: usize, server: &mut Server| {
            if let Some(cgroup) = cgroups.get(number) {
                let settings = server.settings_mut();
                *settings = settings.clone().launcher(&cgroup.launcher());
            }
        };
        let cluster = Cluster::start_with(&[program; 3], settings, enter_cgroup).await;
        let mut members = Members {
            watchdog: None,
            cluster,
            _cgroups: cgroups,
            program,
        };
        members.start_watchdog()?;
        let filled = members.fill().await;
        members.watchdog().check()?;
        filled?;
        Ok(members)
    }

    /// A new connection to the member that gets the requests. It may be the leader or not.
    pub fn client(&self) -> Client {
        self.servers()[0].client()
    }

    pub fn servers(&self) -> &[Server] {
        &self.cluster.servers
    }

    pub fn process_ids(&self) -> Vec<u32> {
        let id = |server: &Server| server.process_id().expect("the member was started");
        self.servers().iter().map(id).collect()
    }

    pub fn watchdog(&self) -> &Watchdog {
        self.watchdog.as_ref().expect("the members run")
    }

    /// Whether a response that needs this much memory must be refused. etcd has no such budget.
    pub fn is_over_budget(&self, bytes: usize) -> bool {
        self.program == Program::Stele && bytes > BUDGET_BYTES
    }

    /// Waits until every member has applied all committed entries.
    pub async fn wait_until_applied(&self) -> Result<()> {
        for server in self.servers() {
            let root = server.client().log_in(ROOT).await?;
            root.insist(get_request("applied")).await?;
        }
        Ok(())
    }

    /// Turns auth off, and removes the scratch keys and all history.
    pub async fn clean_up(&self) -> Result<()> {
        let root = self.client().log_in(ROOT).await?;
        if root.token.is_some() {
            root.call(AuthDisableRequest {}).await?;
        }
        let client = self.client();
        // The put makes sure that there is a new revision to compact to.
        client.call(put_marker()).await?;
        let deletion = client.call(delete_prefix(SCRATCH)).await?;
        let compaction = CompactionRequest {
            revision: deletion.header.context("no header")?.revision,
            physical: true,
        };
        client.call(compaction).await?;
        Ok(())
    }

    /// Kills all members with SIGKILL, and starts them again under the cap.
    pub async fn restart(&mut self) -> Result<()> {
        self.watchdog().check()?;
        self.watchdog = None;
        self.cluster.kill_all();
        self.cluster.servers.iter_mut().for_each(Server::spawn);
        self.start_watchdog()?;
        for server in &mut self.cluster.servers {
            let watchdog = self.watchdog.as_ref().expect("it was just started");
            let ready = tokio::select! {
                ready = server.wait_until_ready() => ready,
                () = watchdog.first_death() => Ok(()),
            };
            watchdog.check()?;
            ready.map_err(Error::msg)?;
        }
        Ok(())
    }

    pub async fn compare_hashes(&self) -> Result<()> {
        self.wait_until_applied().await?;
        let mut hashes = Vec::new();
        for server in self.servers() {
            let client = server.client().timeout(PATIENCE);
            let answer = client.call(HashKvRequest { revision: 0 }).await?;
            hashes.push((answer.hash_revision, answer.compact_revision, answer.hash));
        }
        let are_equal = hashes.iter().all(|hash| *hash == hashes[0]);
        ensure!(are_equal, "the revisions or hashes differ: {hashes:?}");
        for keys in [LARGE, SMALL] {
            let count = self.client().call(keys.count_request()).await?.count;
            ensure!(
                count == keys.count as i64,
                "{count} keys of {keys:?} remain"
            );
        }
        Ok(())
    }

    /// Copies the members' logs to a folder that outlives the test, and names it.
    pub fn keep_logs(&self) -> String {
        match self.cluster.keep_logs() {
            Ok(folder) => folder.display().to_string(),
            Err(error) => format!("not kept: {error}"),
        }
    }

    fn start_watchdog(&mut self) -> Result<()> {
        let cap_bytes = match self.program {
            Program::Etcd => usize::MAX,
            _ => CAP_BYTES,
        };
        self.watchdog = Some(Watchdog::start(&self.process_ids(), cap_bytes)?);
        Ok(())
    }

    async fn fill(&self) -> Result<()> {
        let client = self.client();
        add_user(&client, ROOT).await?;
        add_user(&client, READER).await?;
        let read_all = Permission {
            perm_type: Type::Read.into(),
            key: "\0".into(),
            range_end: "\0".into(),
        };
        let grant = AuthRoleGrantPermissionRequest {
            name: READER.to_owned(),
            perm: Some(read_all),
        };
        client.call(grant).await?;
        SMALL.write(&client).await?;
        LARGE.write(&client).await?;
        Ok(())
    }
}

/// Adds a user with a role of the same name.
async fn add_user(client: &Client, name: &str) -> Result<()> {
    let user = AuthUserAddRequest {
        name: name.to_owned(),
        password: PASSWORD.to_owned(),
        ..AuthUserAddRequest::default()
    };
    client.call(user).await?;
    let role = AuthRoleAddRequest {
        name: name.to_owned(),
    };
    client.call(role).await?;
    let grant = AuthUserGrantRoleRequest {
        user: name.to_owned(),
        role: name.to_owned(),
    };
    client.call(grant).await?;
    Ok(())
}
