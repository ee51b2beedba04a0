//! Runs one member on a fresh directory: a node inside this process, our binary, or etcd. All
//! three take the same flags.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use stele::proto::client::etcdserverpb::RangeRequest;
use stele::proto::client::etcdserverpb::kv_client::KvClient;
use tempfile::TempDir;
use tonic::Code;
use tonic::transport::{Channel, Endpoint};

use crate::certified;
use crate::in_process::Node;
use crate::ports::{Port, free_port};

/// A start or stop that takes longer has failed.
const TIME_LIMIT: Duration = Duration::from_secs(120);

#[derive(Clone, Debug)]
pub(crate) enum Program {
    InProcess,
    Child(PathBuf),
    Etcd(PathBuf),
}

enum Running {
    Stopped,
    Node(Node),
    Process(Child),
}

pub(crate) struct Member {
    program: Program,
    name: String,
    port: Port,
    /// The TLS port, used if the script's flags name a certificate.
    tls_port: Port,
    peer_port: Port,
    running: Running,
    dir: TempDir,
}

impl Member {
    /// Reserves a directory and ports, but does not start the member.
    pub(crate) fn create(program: &Program, name: &str) -> Result<Member, String> {
        Ok(Member {
            program: program.clone(),
            name: name.to_owned(),
            port: free_port(),
            tls_port: free_port(),
            peer_port: free_port(),
            running: Running::Stopped,
            dir: tempfile::tempdir().map_err(|error| error.to_string())?,
        })
    }

    /// The member's entry in `--initial-cluster`.
    pub(crate) fn introduction(&self) -> String {
        format!("{}=http://127.0.0.1:{}", self.name, self.peer_port)
    }

    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// A new channel, which connects on first use.
    pub(crate) fn channel(&self) -> Channel {
        endpoint(&self.address()).connect_lazy()
    }

    /// A new TLS channel with a certificate from `tests/data/tls`.
    pub(crate) fn certified_channel(&self, certificate: &str) -> Channel {
        let address = format!("127.0.0.1:{}", self.tls_port);
        let connector = certified::connector(address.clone(), certificate);
        endpoint(&address).connect_with_connector_lazy(connector)
    }

    /// The warnings and errors that our binary has logged.
    pub(crate) fn complaints(&self) -> Vec<String> {
        if !matches!(self.program, Program::Child(_)) {
            return Vec::new();
        }
        let log = self.log();
        let is_complaint = |line: &&str| {
            !line.starts_with('{')
                || line.contains("\"level\":\"warn\"")
                || line.contains("\"level\":\"error\"")
        };
        log.lines()
            .filter(is_complaint)
            .map(str::to_owned)
            .collect()
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    /// Starts the member on its existing directory. `ready` waits until it serves.
    pub(crate) async fn run(&mut self, cluster: &str, flags: &[String]) -> Result<(), String> {
        let is_certified = flags.iter().any(|flag| flag.starts_with("--cert-file="));
        let mut arguments = self.arguments(cluster, is_certified);
        arguments.extend(flags.iter().cloned());
        self.running = match &self.program {
            Program::InProcess => Running::Node(Node::start(arguments).await?),
            Program::Child(binary) => Running::Process(spawn(binary, &arguments, self.dir.path())?),
            Program::Etcd(binary) => {
                // etcd responds the same without fsync, and a run takes a third of the time.
                arguments.push("--unsafe-no-fsync".to_owned());
                Running::Process(spawn(binary, &arguments, self.dir.path())?)
            }
        };
        Ok(())
    }

    fn arguments(&self, cluster: &str, is_certified: bool) -> Vec<String> {
        let client_url = format!("http://127.0.0.1:{}", self.port);
        let mut listen_urls = client_url.clone();
        if is_certified {
            listen_urls += &format!(",https://127.0.0.1:{}", self.tls_port);
        }
        let peer_url = format!("http://127.0.0.1:{}", self.peer_port);
        vec![
            // A slow machine must not cause warnings.
            "--warning-apply-duration=1h".to_owned(),
            "--warning-unary-request-duration=1h".to_owned(),
            format!("--name={}", self.name),
            format!("--data-dir={}", self.dir.path().join("data").display()),
            format!("--listen-client-urls={listen_urls}"),
            format!("--advertise-client-urls={client_url}"),
            format!("--listen-peer-urls={peer_url}"),
            format!("--initial-advertise-peer-urls={peer_url}"),
            format!("--initial-cluster={cluster}"),
        ]
    }

    pub(crate) async fn ready(&mut self) -> Result<(), String> {
        let deadline = Instant::now() + TIME_LIMIT;
        let probe = RangeRequest {
            key: "probe".into(),
            count_only: true,
            ..RangeRequest::default()
        };
        loop {
            let answer = KvClient::new(self.channel()).range(probe.clone()).await;
            let exited = match &mut self.running {
                Running::Process(child) => child.try_wait().map_err(|error| error.to_string())?,
                _ => None,
            };
            let error = match answer {
                Ok(_) if exited.is_none() => return Ok(()),
                // With auth enabled, a ready server refuses this anonymous call.
                Err(error) if exited.is_none() && error.code() == Code::InvalidArgument => {
                    return Ok(());
                }
                Ok(_) => "another server answers on its port".to_owned(),
                Err(error) => error.to_string(),
            };
            if exited.is_some() || Instant::now() > deadline {
                let log = self.log();
                let end: Vec<&str> = log.lines().rev().take(5).collect();
                return Err(format!(
                    "not ready ({error}), exit {exited:?}, log ends (last first):\n{}",
                    end.join("\n")
                ));
            }
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
    }

    /// Sends SIGKILL or SIGTERM to a child process.
    pub(crate) fn signal(&mut self, kill: bool) -> Result<(), String> {
        let Running::Process(child) = &mut self.running else {
            return Ok(());
        };
        if let Some(status) = child.try_wait().map_err(|error| error.to_string())? {
            return Err(format!("the server has ended by itself: {status}"));
        }
        if kill {
            return child.kill().map_err(|error| error.to_string());
        }
        let sent = Command::new("kill")
            .args(["-TERM", &child.id().to_string()])
            .status()
            .map_err(|error| error.to_string())?;
        if !sent.success() {
            return Err("kill -TERM failed".to_owned());
        }
        Ok(())
    }

    /// Waits for the process to exit after `signal`. A node inside this process stops
    /// gracefully.
    pub(crate) async fn stopped(&mut self) -> Result<(), String> {
        match std::mem::replace(&mut self.running, Running::Stopped) {
            Running::Stopped => Ok(()),
            Running::Node(node) => node.stop().await,
            Running::Process(child) => ended(child).await,
        }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        if let Running::Process(child) = &mut self.running {
            // A failure means that the process has already exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn endpoint(address: &str) -> Endpoint {
    Endpoint::from_shared(format!("http://{address}"))
        .expect("a host and port make an address")
        // HTTP/2's default window is small, so the server soon notices a client that stops
        // reading.
        .initial_stream_window_size(65_535)
}

fn spawn(binary: &Path, arguments: &[String], dir: &Path) -> Result<Child, String> {
    let log = || {
        let path = dir.join("log");
        File::options()
            .create(true)
            .append(true)
            .open(path)
            .map_err(|error| error.to_string())
    };
    let mut command = Command::new(binary);
    // The server must not inherit `ETCD_` settings from the user's environment.
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("ETCD_") {
            command.env_remove(name);
        }
    }
    command
        .args(arguments)
        .stdin(Stdio::null())
        .stdout(log()?)
        .stderr(log()?)
        .spawn()
        .map_err(|error| format!("{}: {error}", binary.display()))
}

async fn ended(mut child: Child) -> Result<(), String> {
    let deadline = Instant::now() + TIME_LIMIT;
    while child
        .try_wait()
        .map_err(|error| error.to_string())?
        .is_none()
    {
        if Instant::now() > deadline {
            return Err("the server does not end on SIGTERM".to_owned());
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}
