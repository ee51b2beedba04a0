//! `snapshot restore`: creates the data directory for a member of a new cluster. The source is a
//! snapshot file, an archive, or a data directory that may be damaged.
//!
//! A restore bumps the revision and marks it compacted by default. Otherwise the new cluster would
//! give out revisions that clients have already seen, and a stale compare could succeed.
//!
//! Bitnami's variables can also make a server restore at startup ([`before_first_start`]).

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::thread;

use clap::Args;
use tracing::info;

use super::archive::{ArchiveKeyOption, ArchiveMoment, on_replay_thread};
use super::failure::{EXIT_BAD_ARGS, EXIT_ERROR, Failure, check_exists};
use super::is_called;
use super::progress::ProgressBar;
use super::scratch::{Cleaner, Leftover, is_unused_scratch_dir};
use super::snapshot_path::SnapshotPath;
use crate::archive::{Catalog, SCRATCH_PREFIX, SeenRevisions, USUAL_BUMP, has_writer, is_archive};
use crate::config::{self, Action, Bootstrap, Config, FirstStart};
use crate::formats::entries::ENTRY_STACK_BYTES;
use crate::formats::salvage;
use crate::formats::snapshot::{self, Founding, SnapshotFile};
use crate::limits::tasks;
use crate::node::doubt_of_snapshot;
use crate::state::storage::data_dir::{DirContent, LockedDir, NewDataDir, remove_dir};

/// This limit leaves half of the revision range for the restored cluster's future writes.
const MAX_BUMPED_REVISION: i64 = i64::MAX / 2;

#[derive(Debug, Args)]
pub(super) struct RestoreOptions {
    #[command(flatten)]
    path: SnapshotPath,
    /// Path of the data directory, which must be missing or empty [default: NAME.etcd]
    #[arg(long, value_hint = clap::ValueHint::AnyPath)]
    data_dir: Option<OsString>,
    /// Ignored, for compatibility with etcdutl: the server creates the log
    #[arg(long, hide = true)]
    wal_dir: Option<OsString>,
    /// Ignored, for compatibility with etcdutl
    #[arg(long, hide = true)]
    initial_memory_map_size: Option<u64>,
    /// Name of this member
    #[arg(long, default_value = "default")]
    name: String,
    /// All members of the new cluster: name=url,...
    #[arg(long, default_value = "default=http://localhost:2380")]
    initial_cluster: String,
    /// Token from which the new cluster derives its cluster ID and member IDs
    #[arg(long, default_value = "etcd-cluster")]
    initial_cluster_token: String,
    /// Comma-separated URLs at which the other members reach this member
    #[arg(long, default_value = "http://localhost:2380")]
    initial_advertise_peer_urls: String,
    /// Accept a file without a checksum, such as etcd's member/snap/db. After a crash of
    /// etcd that file lacks the last acknowledged writes. For a data directory, accept the listed
    /// losses
    #[arg(long)]
    skip_hash_check: bool,
    /// The --wal-dir of the member whose data directory is restored, if it had one
    #[arg(long, value_name = "DIR")]
    source_wal_dir: Option<PathBuf>,
    /// Raise the revision by this much and drop the history, so that no revision is used twice. 0
    /// keeps the revision and the history. From an archive, a single member is raised further if
    /// clients may have seen more [default: 1000000000, or 0 when called as etcdutl]
    #[arg(long, value_parser = clap::value_parser!(i64).range(0..))]
    bump_revision: Option<i64>,
    /// Mark all history as compacted, so that clients reload their caches. A bump implies this,
    /// except when called as etcdutl
    #[arg(long)]
    mark_compacted: bool,
    #[command(flatten, next_help_heading = "From an archive")]
    moment: ArchiveMoment,
    #[command(flatten)]
    key: ArchiveKeyOption,
}

impl RestoreOptions {
    pub(super) fn run(&self) -> Result<String, Failure> {
        let bump = self.bump()?;
        let path = match &self.path.files[..] {
            [url] if is_archive(url) => url,
            _ => self.path.existing("snapshot restore")?,
        };
        // Parse these as server options, so that the restore computes the same ids as a server.
        let mut args = vec![
            format!("--name={}", self.name),
            format!("--initial-cluster={}", self.initial_cluster),
            format!("--initial-cluster-token={}", self.initial_cluster_token),
            format!(
                "--initial-advertise-peer-urls={}",
                self.initial_advertise_peer_urls
            ),
        ];
        // As in etcdutl, an empty value means the default.
        match self.data_dir.as_ref().filter(|dir| !dir.is_empty()) {
            Some(dir) => args.push(format!("--data-dir={}", dir.display())),
            None => args.push(format!("--data-dir={}.etcd", self.name)),
        }
        let Action::Serve(config) = config::read(args, [])? else {
            unreachable!("options of a server were given");
        };
        let FirstStart::New(bootstrap) = config.initial.start(&config.name)? else {
            unreachable!("a new cluster is the default");
        };
        // Check the directory first, because the file may take long to read.
        let dir = &config.data_dir;
        remove_interrupted_replays(dir)?;
        if !NewDataDir::is_free(dir).unwrap_or(false) {
            let text = format!("data-dir {dir:?} not empty or could not be read");
            return Err(Failure::new(EXIT_ERROR, text));
        }

        // The store of a killed restore must not count when the room is checked.
        NewDataDir::discard_unfinished(dir)?;
        let _cleaner = Cleaner::start(Leftover::Restore, dir);
        let unfit = |options: &str, source: &str| {
            Err(Failure::new(
                EXIT_BAD_ARGS,
                format!("{options}, but {source}"),
            ))
        };
        let wants_dir = "--source-wal-dir needs a data directory";
        let file = match (is_archive(path), self.source_wal_dir.is_some()) {
            (true, true) => return unfit(wants_dir, "the source is an archive"),
            (true, false) => {
                return on_replay_thread(async || self.replay(path, dir, bootstrap, bump).await);
            }
            _ if self.moment.is_given() => {
                return unfit(
                    "--revision, --time and --line need an archive",
                    &format!("{path:?} is none"),
                );
            }
            _ if path.is_dir() => self.salvage(path, dir)?,
            (_, true) => return unfit(wants_dir, &format!("{path:?} is a file")),
            _ => SnapshotFile::open(path, !self.skip_hash_check)?,
        };
        let has_default_bump = bump > 0 && self.bump_revision.is_none();
        let bootstrap = apart_from_etcdutl(bootstrap, &file, has_default_bump)?;
        Self::create(&file, dir, bootstrap, bump)
    }

    /// The bump that the options ask for. The default is the same on every machine, because the
    /// members of a cluster are restored separately.
    fn bump(&self) -> Result<i64, Failure> {
        if is_called("etcdutl") {
            let bump = self.bump_revision.unwrap_or(0);
            if (bump > 0) != self.mark_compacted {
                let text = "--mark-compacted required if --revision-bump > 0";
                return Err(Failure::new(EXIT_BAD_ARGS, text));
            }
            return Ok(bump);
        }

        let bump = self.bump_revision.unwrap_or(USUAL_BUMP);
        if bump == 0 && self.mark_compacted {
            let text = "--bump-revision 0 keeps the history, but --mark-compacted drops it; leave \
                        out one of them";
            return Err(Failure::new(EXIT_BAD_ARGS, text));
        }
        Ok(bump)
    }

    async fn replay(
        &self,
        url: &Path,
        dir: &Path,
        mut bootstrap: Bootstrap,
        bump: i64,
    ) -> Result<String, Failure> {
        let catalog = self.key.read(&url.to_string_lossy()).await?;
        let absolute = std::path::absolute(dir)?;
        let nearest = absolute
            .ancestors()
            .find(|it| it.exists())
            .unwrap_or(&absolute);
        let (scratch, snapshot, moment) = self.moment.restore(&catalog, nearest).await?;
        eprintln!("read the archive up to {moment}");
        // The open file outlives its name, and the data directory is empty again.
        let file = SnapshotFile::open(snapshot.path(), true)?;
        drop((snapshot, scratch));
        // "10m ago" is another state on each machine. Such members must refuse each other.
        if bootstrap.members.len() > 1 {
            bootstrap.identity.cluster_id ^= moment.index;
            // So must members with different bumps. The high bits keep this apart from the index.
            bootstrap.identity.cluster_id ^= (bump as u64).reverse_bits();
        }
        let bump = self.bump_for(&file, &catalog, &bootstrap, bump).await?;
        Self::create(&file, dir, bootstrap, bump)
    }

    /// Compares `bump` with the revisions that clients may have seen, and returns the bump
    /// to use. With 0, the caller wants the exact state with its history. Several members
    /// are restored at different times and must agree, so they get exactly the given bump.
    async fn bump_for(
        &self,
        file: &SnapshotFile,
        catalog: &Catalog,
        bootstrap: &Bootstrap,
        bump: i64,
    ) -> Result<i64, Failure> {
        check_bump(file, bump)?;
        let revision = file.revision_bumped_by(bump);
        let is_alone = bootstrap.members.len() == 1;

        // The other members may already run and archive. Their line must not stop the last one.
        let id = bootstrap.identity.cluster_id;
        let mut earlier = Vec::from_iter(&catalog.lines);
        let mut is_bump_chosen = self.bump_revision.is_some();
        if !is_alone && bump > 0 && earlier.iter().any(|line| line.cluster_id() == id) {
            eprintln!("cluster {id:x} has run before; checking whether it still runs");
            if has_writer(catalog, id).await? {
                eprintln!(
                    "Warning: cluster {id:x} still runs; unless it waits for this member, stop it, \
                     and restore all members with a new --initial-cluster-token"
                );
                earlier.retain(|line| line.cluster_id() != id);
                is_bump_chosen = true;
            } else {
                eprintln!("it has stopped; if it lacks only this member, start the others first");
            }
        }
        let highest = SeenRevisions::highest_of(earlier).max(file.revision());
        let seen = SeenRevisions::now(highest, self.moment.line(&catalog.lines)?);
        if revision > seen.possible {
            return Ok(bump);
        }
        let problem = format!(
            "revision {revision} is too low, because clients may have seen {}",
            seen.possible
        );
        if bump > 0 && is_alone {
            eprintln!("{problem}; raising it to {}", seen.safe_revision());
            return Ok(file.bump_to(seen.safe_revision()));
        }
        let text = format!(
            "{problem}; to serve them, restore every member with --bump-revision {} --mark-compacted",
            seen.advised_bump(file.revision())
        );
        // An operator may know that the lost cluster wrote less than it could have. The default does not.
        if bump > 0 && (revision <= seen.archived || !is_bump_chosen) {
            return Err(Failure::new(EXIT_ERROR, text));
        }
        eprintln!("Warning: {text}");
        Ok(bump)
    }

    fn create(
        file: &SnapshotFile,
        dir: &Path,
        bootstrap: Bootstrap,
        bump: i64,
    ) -> Result<String, Failure> {
        check_bump(file, bump)?;
        snapshot::check_room_to_load(dir, file)?;
        let mut progress = ProgressBar::new();
        let founding = founding(bootstrap, bump);
        let restored = snapshot::restore(file, dir, &founding, |part| {
            progress.show(part, || format!("of {} changes", file.changes()));
        })?;
        drop(progress);
        eprintln!(
            "restored {} keys at revision {} to {}, added member {:x} to cluster {:x}",
            restored.keys,
            restored.revision,
            dir.display(),
            founding.identity.member_id,
            founding.identity.cluster_id,
        );
        Ok(String::new())
    }

    /// Makes a snapshot of the data directory `source`, and prints what it lacks.
    fn salvage(&self, source: &Path, target: &Path) -> Result<SnapshotFile, Failure> {
        let (wal_dir, absolute) = (self.source_wal_dir.as_deref(), std::path::absolute(target)?);
        if absolute
            .ancestors()
            .any(|it| it.ends_with("..") && !it.exists())
        {
            let text =
                format!("data-dir {target:?} leads through a missing folder; leave out `..`");
            return Err(Failure::new(EXIT_BAD_ARGS, text));
        }
        let existing = absolute.ancestors().find_map(|it| it.canonicalize().ok());
        for dir in wal_dir.into_iter().chain([source]) {
            check_exists(dir)?;
            if existing
                .as_ref()
                .unwrap_or(&absolute)
                .starts_with(dir.canonicalize()?)
            {
                let text = format!(
                    "data-dir {target:?} is inside {dir:?}, which must stay unchanged; pass \
                     another --data-dir"
                );
                return Err(Failure::new(EXIT_BAD_ARGS, text));
            }
        }
        let warn = |text: &str| eprintln!("Warning: {text}");
        let outcome = thread::scope(|scope| {
            let thread = thread::Builder::new().stack_size(ENTRY_STACK_BYTES);
            let work = thread.spawn_scoped(scope, || salvage::run(source, wal_dir, target, warn));
            work.map(thread::ScopedJoinHandle::join)
        })?;
        let salvaged = outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        let (source, revision) = (source.display(), salvaged.file.revision());
        if salvaged.losses.is_empty() {
            eprintln!("read {source} up to revision {revision}: nothing is lost");
            return Ok(salvaged.file);
        }
        eprintln!("{}", salvaged.losses.join("\n"));
        if !self.skip_hash_check {
            let text = format!(
                "{source} can be restored at revision {revision}, but only with the losses above; \
                 pass --skip-hash-check to accept them, or restore a snapshot or the directory of \
                 another member"
            );
            return Err(Failure::new(EXIT_ERROR, text));
        }
        Ok(salvaged.file)
    }
}

/// Restores the configured initial snapshot, unless this member has data or joins an existing
/// cluster. After an error the directory is unchanged.
pub(super) fn before_first_start(config: &Config) -> Result<(), Failure> {
    let Some(path) = &config.initial_snapshot else {
        return Ok(());
    };
    if !NewDataDir::is_free(&config.data_dir)?
        && DirContent::of(&config.data_dir)? != DirContent::Empty
    {
        return Ok(());
    }
    let FirstStart::New(bootstrap) = config.initial.start(&config.name)? else {
        return Ok(());
    };
    let file = SnapshotFile::open(path, true)?;
    check_bump(&file, USUAL_BUMP)?;
    let bootstrap = apart_from_etcdutl(bootstrap, &file, true)?;
    check_archive_is_not_newer(config, &bootstrap)?;
    let founding = founding(bootstrap, USUAL_BUMP);
    let restored = snapshot::restore(&file, &config.data_dir, &founding, |_| {})?;
    let snapshot::Restored { revision, keys } = restored;
    info!(file = %path.display(), keys, revision, "restored a snapshot");
    Ok(())
}

/// The variable usually stays set, so a lost volume would bring back the data of the first start.
fn check_archive_is_not_newer(config: &Config, bootstrap: &Bootstrap) -> Result<(), Failure> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build()?;
    let text = match tasks::block_on(&runtime, doubt_of_snapshot(config, bootstrap)) {
        Ok(None) => return Ok(()),
        Ok(Some(reason)) => format!(
            "the file of ETCD_START_FROM_SNAPSHOT may be old, and the archive is restored only \
             without that variable: {reason}"
        ),
        Err(error) => error.to_string(),
    };
    Err(Failure::new(EXIT_ERROR, text))
}

/// A founder that has waited for its archive leaves such a folder, and so does a killed restore.
fn remove_interrupted_replays(dir: &Path) -> Result<(), Failure> {
    // The caller reports a directory that cannot be read.
    for entry in dir.read_dir().into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with(SCRATCH_PREFIX) || is_unused_scratch_dir(&entry.path()) {
            let _lock = LockedDir::new(dir)?;
            remove_dir(&entry.path())?;
        }
    }
    Ok(())
}

fn check_bump(file: &SnapshotFile, bump: i64) -> Result<(), Failure> {
    if bump > MAX_BUMPED_REVISION.saturating_sub(file.revision()).max(0) {
        let text =
            format!("--bump-revision {bump} would raise the revision above {MAX_BUMPED_REVISION}");
        return Err(Failure::new(EXIT_BAD_ARGS, text));
    }
    Ok(())
}

/// Changes the cluster id if etcdutl would restore another state with the same options. Its member has
/// no history id, so only the cluster id can keep it out.
fn apart_from_etcdutl(
    mut bootstrap: Bootstrap,
    file: &SnapshotFile,
    has_default_bump: bool,
) -> Result<Bootstrap, Failure> {
    if bootstrap.members.len() == 1 {
        return Ok(bootstrap);
    }

    // That member would give each write another revision. So would one that 0.7.0 has restored.
    if has_default_bump {
        bootstrap.identity.cluster_id ^= u64::from_be_bytes(*b"\0\0bumped");
    }
    // etcdutl leaves the quotas out, so its member would accept writes that the others refuse.
    if !snapshot::quotas(file)?.is_empty() {
        bootstrap.identity.cluster_id ^= u64::from_be_bytes(*b"\0\0quotas");
    }
    Ok(bootstrap)
}

fn founding(bootstrap: Bootstrap, raise_revision_by: i64) -> Founding {
    Founding {
        identity: bootstrap.identity,
        members: bootstrap.members,
        raise_revision_by,
    }
}
