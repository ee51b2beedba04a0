//! An archive of a test: the settings of its writers, and the tools that read it.

use std::fs;
use std::ops::RangeBounds;
use std::path::{Path, PathBuf};

use serde_json::Value;
use stele::internals::snapshot::{self, SnapshotFile};
use stele::proto::client::etcdserverpb::HashKvRequest;
use tempfile::TempDir;

use crate::support::child::Command;
use crate::support::client::Client;
use crate::support::process::{Program, Server, Settings};
use crate::support::wait::Wait;
use crate::support::web;

pub struct Place {
    pub url: String,
    /// For servers and tools alike.
    pub variables: Vec<(&'static str, String)>,
    pub dir: TempDir,
}

/// A store's revision and its HashKV.
pub type State = (i64, u32);

impl Place {
    pub fn directory() -> Place {
        let dir = tempfile::tempdir().unwrap();
        Place {
            url: format!("file://{}/archive", dir.path().display()),
            variables: Vec::new(),
            dir,
        }
    }

    #[must_use]
    pub fn encrypted(mut self) -> Place {
        self.set_key(&"a".repeat(32));
        let path = self.path("key").display().to_string();
        self.variables.push(("ETCD_STELE_ARCHIVE_KEY_FILE", path));
        self
    }

    pub fn set_key(&self, key: &str) {
        fs::write(self.path("key"), key).unwrap();
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn settings(&self) -> Settings {
        let settings = Settings::new(Program::Stele).argument("--bcrypt-cost=4");
        let settings = settings.argument(&format!("--stele-archive={}", self.url));
        let variables = self.variables.iter();
        variables.fold(settings, |it, (name, value)| it.variable(name, value))
    }

    /// With heartbeats and checks 50 times as often. A release build ignores that.
    pub fn watchful(&self) -> Settings {
        self.settings()
            .variable("FAILPOINTS", "archive_checks_often=return")
    }

    /// Runs stele. Returns stdout, or stderr if it fails.
    pub fn stele(&self, arguments: &[&str]) -> Result<String, String> {
        let mut command = Command::new(Program::Stele.path());
        command.args(arguments).envs(self.variables.clone());
        let output = command.current_dir(&self.dir).output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        match output.status.success() {
            true => Ok(text(output.stdout)),
            false => Err(text(output.stderr)),
        }
    }

    pub fn tool(&self, name: &str, options: &[&str]) -> Result<String, String> {
        self.stele(&[&["archive", name, &self.url], options].concat())
    }

    /// The output of `archive list`, or nothing if that fails.
    pub fn lines(&self) -> Vec<Value> {
        let listed = self.tool("list", &["-w", "json"]).unwrap_or_default();
        listed.lines().map(|it| it.parse().unwrap()).collect()
    }

    /// Waits until a line can restore `revision` as its newest state, and returns that line.
    pub async fn wait_for(&self, revision: i64) -> Value {
        let wait = Wait::until("the archive has the revision").every_ms(100);
        loop {
            let lines = self.lines();
            if let Some(line) = lines.iter().rfind(|it| newest(it)["revision"] == revision) {
                return line.clone();
            }
            wait.again((revision, lines)).await;
        }
    }

    /// Restores to the file `restored.db`, and returns that file's state.
    pub fn restore(&self, options: &[&str]) -> Result<State, String> {
        let file = self.path("restored.db");
        if file.exists() {
            fs::remove_file(&file).unwrap();
        }
        let outcome = self.tool("restore", &[&["restored.db"], options].concat());
        assert_eq!(file.exists(), outcome.is_ok(), "{outcome:?}");
        outcome?;
        let file = SnapshotFile::open(&file, true).unwrap();
        Ok((file.revision(), snapshot::hash_kv(&file, 0).unwrap().hash))
    }

    pub fn restore_revision(&self, revision: i64) -> Result<State, String> {
        self.restore(&[&format!("--revision={revision}")])
    }

    /// Replaces a stopped server's data with `restored.db`.
    pub fn seed(&self, server: &mut Server) {
        server.wipe().unwrap();
        let (dir, url) = (server.data_dir(), server.peer_url());
        let options = [
            format!("--data-dir={}", dir.display()),
            format!("--initial-cluster=test={url}"),
            format!("--initial-advertise-peer-urls={url}"),
            "--bump-revision=0".to_owned(),
        ];
        let mut arguments = vec!["snapshot", "restore", "restored.db", "--name=test"];
        arguments.extend(options.iter().map(String::as_str));
        self.stele(&arguments).unwrap();
    }

    /// The files of an archive in a directory, sorted by name.
    pub fn objects(&self) -> Vec<PathBuf> {
        let mut files = files_below(&self.path("archive"));
        files.sort();
        files
    }

    /// The complete objects in the folders with this name, such as `log`.
    pub fn objects_in(&self, folder: &str) -> Vec<PathBuf> {
        let mut files = self.objects();
        files.retain(|it| {
            it.parent().unwrap().ends_with(folder) && !it.to_str().unwrap().contains('#')
        });
        files
    }

    /// Takes the directory away, as a lost volume does, or brings it back.
    pub fn set_away(&self, is_away: bool) {
        let (dir, away) = (self.path("archive"), self.path("away"));
        match is_away {
            true => fs::rename(dir, away).unwrap(),
            false => fs::rename(away, dir).unwrap(),
        }
    }
}

/// Gives a stopped server an empty store, and turns its archive on only at a second start. A founder
/// would wait beside an archive that has data or cannot be read.
pub async fn start_empty(server: &mut Server) {
    server.wipe().unwrap();
    let arguments = &mut server.settings_mut().arguments;
    arguments.push("--stele-archive=".into());
    server.restart().await;
    server.stop().await;
    server.settings_mut().arguments.pop();
    server.restart().await;
}

fn files_below(dir: &Path) -> Vec<PathBuf> {
    // A folder may expire meanwhile.
    let paths = fs::read_dir(dir)
        .into_iter()
        .flatten()
        .map(|it| it.unwrap().path());
    let files = |path: PathBuf| match path.is_dir() {
        true => files_below(&path),
        false => vec![path],
    };
    paths.flat_map(files).collect()
}

/// The revision and the time of the newest state that a listed line can restore.
pub fn newest(line: &Value) -> &Value {
    let last = line["restores"].as_array().and_then(|it| it.last());
    last.map_or(&Value::Null, |stretch| &stretch["to"])
}

pub async fn state(client: &Client) -> State {
    let response = client.must(HashKvRequest { revision: 0 }).await;
    (response.header.unwrap().revision, response.hash)
}

pub async fn metric(server: &Server, name: &str) -> f64 {
    web::metric(&server.address(), name).await.unwrap()
}

pub async fn wait_for_log(server: &Server, words: &str) {
    let wait = Wait::until("the log has the words");
    while !fs::read_to_string(server.log_path())
        .unwrap()
        .contains(words)
    {
        wait.again((words, server.log_tail())).await;
    }
}

pub async fn age(server: &Server) -> f64 {
    metric(server, "stele_archive_age_seconds").await
}

pub async fn wait_for_age(server: &Server, seconds: impl RangeBounds<f64>) {
    let wait = Wait::until("the age is in the range").every_ms(100);
    while let age = age(server).await
        && !seconds.contains(&age)
    {
        wait.again((age, server.log_tail())).await;
    }
}
